//! Reads a topic's configuration, so that `Consumer::doctor` can warn of settings that lose or repeat messages.

use std::time::Duration;

use rdkafka::admin::ResourceSpecifier;
use rdkafka::metadata::Metadata;

use super::connection::{Layout, Settings};
use super::topology::{Admin, missing, on_a_thread, options};
use crate::consumer::doctor::{RedeliveryInfo, allows_handovers};
use crate::error::Error;
use crate::health::finding::Finding;

pub(super) async fn examine(settings: &Settings) -> Result<RedeliveryInfo, Error> {
    let mut info = on_a_thread(settings, describe).await?;
    // Kafka counts no deliveries.
    info.allows_handovers = allows_handovers(None, info.redelivery);
    Ok(info)
}

async fn describe(admin: &Admin) -> Result<RedeliveryInfo, Error> {
    let topic = &admin.settings.topic;
    let Some(metadata) = admin.find(topic, false)? else {
        admin.settings.declared.ok_or_else(|| missing(topic))?;
        let what =
            format!("the topic `{topic}` does not exist yet, and will be created with the broker's own retention");
        let unknown = RedeliveryInfo::unknown(what, "check again once the consumer has started");
        return Ok(RedeliveryInfo {
            is_undeclared: true,
            ..unknown
        });
    };
    let mut info = retention(admin).await?;
    info.losses.extend(difference(&admin.settings, &metadata));
    Ok(info)
}

/// Returns a warning if the topic's partitions or replicas differ from what `declare` asks for.
fn difference(settings: &Settings, metadata: &Metadata) -> Option<Finding> {
    let declared = settings.declared?;
    let existing = metadata.topics().first()?.partitions();
    let fewest_replicas = existing.iter().map(|partition| partition.replicas().len()).min()?;
    let found = Layout {
        partitions: existing.len().try_into().ok()?,
        replicas: fewest_replicas.try_into().ok()?,
    };
    if found == declared {
        return None;
    }

    let Layout { partitions, replicas } = declared;
    let what = format!(
        "`declare` asks for {partitions} partitions with {replicas} replicas, but the topic `{}` exists and has {} \
         with {}",
        settings.topic, found.partitions, found.replicas
    );
    let remedy = "pass the topic's numbers to `declare`, or change the topic. Before you add partitions, let the \
        consumers catch up, because ordering keys then move to other partitions";
    Some(Finding::warning("broker", what, remedy))
}

/// Reads the topic's retention, which bounds how long a record can be delivered again.
async fn retention(admin: &Admin) -> Result<RedeliveryInfo, Error> {
    let topic = &admin.settings.topic;
    let Some(client) = admin.client()? else {
        return Ok(RedeliveryInfo::unknown(
            format!("with `oauth`, the client cannot read the retention of the topic `{topic}`"),
            "check by hand that the handlers keep their claims for longer than the topic's `retention.ms` plus \
             `segment.ms`",
        ));
    };
    let resource = ResourceSpecifier::Topic(topic);
    let described = client.describe_configs([&resource], &options()).await;
    let described = described.map_err(Error::cannot(format!("describe the topic `{topic}`")))?;

    let value = |name| described.last()?.as_ref().ok()?.get(name)?.value.as_deref();
    let millis = |name| value(name)?.parse::<i64>().ok();
    let known = |redelivery, because: String| RedeliveryInfo {
        redelivery,
        because,
        to_limit_age: Some("give the topic a `retention.ms`, and a `cleanup.policy` with `delete`"),
        ..RedeliveryInfo::default()
    };

    if value("cleanup.policy").is_some_and(|policy| !policy.contains("delete")) {
        return Ok(known(None, "the topic is compacted".to_owned()));
    }

    // A record can outlive `retention.ms` by `segment.ms`, because a segment is only deleted when its newest record has
    // expired.
    let segment = millis("segment.ms").unwrap_or(7 * 24 * 3_600_000);
    Ok(match millis("retention.ms") {
        Some(..0) => known(None, "`retention.ms` has no limit".to_owned()),
        Some(retention) => known(
            Some(Duration::from_millis(retention.saturating_add(segment).unsigned_abs())),
            format!("`retention.ms` = {retention}, plus `segment.ms` = {segment}"),
        ),
        None => RedeliveryInfo::unknown(
            format!("the broker does not report `retention.ms` of the topic `{topic}`"),
            "set it on the topic, and allow this client to describe the topic's configuration",
        ),
    })
}
