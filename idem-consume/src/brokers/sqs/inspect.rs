//! Reads a queue's attributes, so that `Consumer::doctor` can warn of settings that lose or repeat messages.

use idem::internal::duration::write;

use super::topology::{RETENTION, Topology};
use crate::consumer::doctor::{RedeliveryInfo, allows_handovers};
use crate::error::Error;
use crate::health::finding::Finding;

/// Reads the queue's retention and redrive policy for the doctor. If `declare` has yet to create the queue, this uses
/// the attributes that it will get.
pub(super) async fn examine(topology: &Topology) -> Result<RedeliveryInfo, Error> {
    let declared = topology.max_receive_count;
    let (retention, receives) = if topology.declares && topology.look_up(&topology.name, None).await?.is_none() {
        (RETENTION, Some(declared))
    } else {
        let info = topology.info(&topology.find().await?).await?;
        (info.retention, info.redrive.map(|redrive| redrive.receives))
    };

    let mut losses = Vec::new();
    if topology.declares && receives != Some(declared) {
        let found = receives.map_or_else(|| "no redrive policy".to_owned(), |receives| receives.to_string());
        let what = format!(
            "`declare` asks for a `maxReceiveCount` of {declared}, but the queue `{}` exists and has {found}",
            topology.name
        );
        let remedy = "change the queue's redrive policy; or pass its count to `max_receive_count`, or remove `declare`";
        losses.push(Finding::warning("broker", what, remedy));
    }

    Ok(RedeliveryInfo {
        holds_early_versions: true,
        redelivery: Some(retention),
        expiry: Some(retention),
        because: format!("a `MessageRetentionPeriod` of {}", write(retention)),
        delivery_limit: receives.map(|receives| receives.saturating_sub(1)),
        allows_handovers: allows_handovers(receives, Some(retention)),
        losses,
        ..RedeliveryInfo::default()
    })
}
