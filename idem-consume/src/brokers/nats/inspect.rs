//! Reads the settings and the state of a stream and its durable consumer, so that `Consumer::doctor` can warn of ways
//! to lose messages.

use async_nats::jetstream::consumer;
use async_nats::jetstream::stream::{self, DiscardPolicy, RetentionPolicy, StorageType};
use idem::doctor::Severity;
use idem::internal::duration::write;

use super::gaps::{self, Gap};
use super::topology::{Topology, max_deliver};
use crate::consumer::doctor::{RedeliveryInfo, allows_handovers};
use crate::error::Error;
use crate::health::finding::Finding;

/// The lowest `MaxDeliver` for an order. Each replica that gives way uses up one delivery of the messages that it holds.
const DELIVERIES_FOR_ORDER: u32 = 10;

/// Reads the stream's and the consumer's settings for the doctor. If `declare` has yet to create one of them, this uses
/// the settings that it will get.
pub(super) async fn examine(topology: &Topology) -> Result<RedeliveryInfo, Error> {
    let (client, context) = topology.connect().await?;
    let stream = topology.stream(&context).await?;

    // `subjects` is set if the user called `declare`. Only then may the durable consumer be missing.
    let durable = if topology.subjects.is_some() {
        topology.find_durable(&context).await?
    } else {
        Some(topology.durable(&context).await?)
    };

    // Look for messages that the stream has removed before the consumer read them.
    let gap = stream.as_ref().zip(durable.as_ref());
    let gap = gap.and_then(|(stream, durable)| Gap::ahead(stream, durable));

    let is_missing = durable.is_none();
    let config = stream.map(|stream| stream.config);
    let config = config.or_else(|| topology.declared_stream(&client)).unwrap_or_default();
    let consumer = durable.map_or_else(|| topology.declared_consumer(), |durable| durable.info.config);

    let mut losses = check_settings(&config, &consumer, is_missing);
    losses.extend(topology.too_few_replicas(&client, &config));
    losses.extend(gap.map(|gap| {
        // Only warn if the number of lost messages is unknown. The consumer then has a filter, which the removed
        // messages may not have matched.
        let severity = if gap.count.is_some() {
            Severity::Error
        } else {
            Severity::Warning
        };
        Finding::past_loss(severity, gap.to_string(), gaps::REMEDY)
    }));
    let max_age = Some(config.max_age).filter(|age| !age.is_zero());
    Ok(RedeliveryInfo {
        holds_early_versions: true,
        redelivery: max_age,
        expiry: max_age,
        because: max_age.map_or_else(
            || "the stream has no `MaxAge`".to_owned(),
            |age| format!("a `MaxAge` of {}", write(age)),
        ),
        to_limit_age: Some(
            "limit the age of messages to the handler's `redelivery`. Use `Stream::max_age` if `declare` has not \
             created the stream yet, and `nats stream edit --max-age` if it exists",
        ),
        // `MaxDeliver` includes the first delivery, and this field counts only redeliveries.
        delivery_limit: max_deliver(&consumer).map(|deliveries| deliveries - 1),
        allows_handovers: allows_handovers(max_deliver(&consumer), max_age)
            && !discards(&config)
            && consumer.inactive_threshold.is_zero(),
        losses,
        with_order: Vec::from_iter(too_few_deliveries(&consumer)),
        ..RedeliveryInfo::default()
    })
}

/// Finds a `MaxDeliver` under which a replica has to run messages that it should have left to another.
fn too_few_deliveries(consumer: &consumer::Config) -> Option<Finding> {
    let limit = max_deliver(consumer)?;
    // With one pending message, the server keeps the order itself.
    if limit >= DELIVERIES_FOR_ORDER || consumer.max_ack_pending == 1 {
        return None;
    }
    let what = format!(
        "with a `MaxDeliver` of {limit}, messages can lose their order, because replicas use up deliveries when they take turns"
    );
    let remedy = format!(
        "remove the limit with `nats consumer edit --max-deliver=-1`, and remove any call of `max_deliver`; or raise both to at least \
         {DELIVERIES_FOR_ORDER}"
    );
    Some(Finding::new(Severity::Error, "order", what, &remedy))
}

/// Returns a warning for each setting that can lose messages. `is_missing` says that the durable consumer does not
/// exist yet.
fn check_settings(stream: &stream::Config, consumer: &consumer::Config, is_missing: bool) -> Vec<Finding> {
    let needs_interest = stream.retention == RetentionPolicy::Interest;
    let checks = [
        (
            discards(stream),
            "when the stream reaches its limit of messages or bytes, it drops the oldest messages, even if they are \
             unacknowledged",
            "set `Discard` to new, and also set `DiscardNewPerSubject` if there is a limit per subject; or remove all \
             limits except `MaxAge`",
        ),
        (
            stream.storage == StorageType::Memory,
            "the stream is in memory, so its messages are lost when its servers stop",
            "create it with file storage",
        ),
        (
            max_deliver(consumer).is_some(),
            "crashes and restarts count towards `MaxDeliver`, and a message that exceeds it gets no dead letter",
            "set `MaxDeliver` to -1, and give the handler `attempts`",
        ),
        (
            needs_interest && is_missing,
            "the stream's retention is Interest, so it keeps no message for this NATS consumer until the consumer exists",
            "create the NATS consumer before the producers start",
        ),
        (
            needs_interest && !consumer.inactive_threshold.is_zero(),
            "after its `InactiveThreshold`, the NATS consumer is deleted, and this Interest stream then drops its messages",
            "remove the consumer's `InactiveThreshold`",
        ),
    ];
    let found = checks.into_iter().filter(|(is_found, ..)| *is_found);
    found
        .map(|(_, what, remedy)| Finding::loss(Severity::Warning, what, remedy))
        .collect()
}

/// Whether the stream drops its oldest messages at a limit on their number or their size.
fn discards(stream: &stream::Config) -> bool {
    let is_limited = stream.max_messages > 0 || stream.max_bytes > 0;
    (is_limited && stream.discard == DiscardPolicy::Old)
        || (stream.max_messages_per_subject > 0 && !stream.discard_new_per_subject)
}
