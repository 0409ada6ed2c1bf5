//! What a queue's attributes mean for the doctor.

use idem::duration::write;

use super::topology::{RETENTION, Topology};
use crate::doctor::RedeliveryInfo;
use crate::error::Error;

/// A queue that is yet to be declared is judged by the attributes that it will get.
pub(super) async fn examine(topology: &Topology) -> Result<RedeliveryInfo, Error> {
    let (retention, receives) = if topology.declares && topology.look_up(&topology.name, None).await?.is_none() {
        (RETENTION, Some(topology.max_receive_count))
    } else {
        let info = topology.info(&topology.find().await?).await?;
        (info.retention, info.redrive.map(|redrive| redrive.receives))
    };
    Ok(RedeliveryInfo {
        holds_early_versions: true,
        redelivery: Some(retention),
        expiry: Some(retention),
        because: format!("a `MessageRetentionPeriod` of {}", write(retention)),
        delivery_limit: receives.map(|receives| receives.saturating_sub(1)),
        ..RedeliveryInfo::default()
    })
}
