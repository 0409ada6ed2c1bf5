//! Asks the brokers for the topic and for the end offsets of the member's partitions, every few seconds. Without these
//! requests, an idle client would look the same as one whose brokers are silent or whose topic is gone.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::{Duration, Instant};

use idem_connect::kafka::Context;
use rdkafka::Offset;
use rdkafka::consumer::{BaseConsumer, Consumer as _, ConsumerContext};
use rdkafka::error::KafkaResult;

use super::commits;
use super::connection::{REQUEST_TIMEOUT, Settings};
use super::faults::{Operation, TOLERANCE};
use super::state::MemberState;
use super::topology::{has_topic, missing};
use crate::error::{Error, describe};

const EVERY: Duration = Duration::from_secs(3);
/// How long a topic must be missing before it counts as deleted. A broker may not have heard of a new topic yet, or may
/// have just started.
const GONE: Duration = Duration::from_secs(5);

/// Probes the brokers until the member stops. Fails if the topic is gone, so that a new session can declare it again.
pub(super) fn run(
    client: &BaseConsumer<impl ConsumerContext>,
    state: &MemberState,
    settings: &Settings,
    context: &Context,
) -> Result<(), Error> {
    let topic = &state.topic;
    let faults = &state.faults;
    let common = &state.common;
    // Each partition's last known end offset, to detect an end that moves back. Entries stay when a partition is
    // revoked, because that also happens while its topic is recreated.
    let mut ends = BTreeMap::new();
    let action = format!("ask Kafka for the topic `{topic}`");
    let silence = format!("cannot {action}: a broker is not responding");
    let mut was_found = false;
    let mut missing_since = None;

    while !state.stop.is_cancelled() {
        // Make the consumer unhealthy unless a probe succeeds in time. Allow extra time, because a request may queue
        // behind a fetch that the broker holds open.
        faults.set_deadline(Operation::Probe, TOLERANCE + 2 * settings.fetch_wait(), &silence);
        let found = ask(client, state, settings, &mut ends);
        let found = found.map_err(|error| context.explain(error));
        match found.map_err(Error::cannot(&action)) {
            // The topic exists.
            Ok(true) => {
                was_found = true;
                missing_since = None;
                context.note_answer();
                faults.clear(Operation::Probe);
            }
            // The topic is missing, but not for long yet. The broker may just have started, or not have heard of a new
            // topic.
            Ok(false) if missing_since.get_or_insert_with(Instant::now).elapsed() < GONE => {}
            Ok(false) => {
                if was_found {
                    let what = format!("the topic `{topic}` was deleted, with any records that were not read");
                    common.status.report_loss(what);
                }
                return Err(missing(topic));
            }
            Err(_) if state.stop.is_cancelled() => break,
            Err(error) => {
                missing_since = None;
                common.status.report(&error);
                faults.explain(Operation::Probe, describe(&error));
            }
        }

        commits::set_deadline_if_due(state);

        // Show in the health any fault that has lasted too long.
        faults.review();
        if !state.stop.is_cancelled() {
            thread::park_timeout(EVERY);
        }
    }
    Ok(())
}

/// Runs one probe, which updates the end offsets of the member's partitions. Returns whether the topic exists.
fn ask(
    client: &BaseConsumer<impl ConsumerContext>,
    state: &MemberState,
    settings: &Settings,
    ends: &mut BTreeMap<i32, i64>,
) -> KafkaResult<bool> {
    // Extend the timeout by the time for which the broker may hold a fetch, because our request queues behind the
    // pending fetch on the same connection.
    let timeout = REQUEST_TIMEOUT + settings.fetch_wait();
    let metadata = client.fetch_metadata(Some(&state.topic), timeout);
    state.faults.set_down(metadata.is_err());
    let metadata = metadata?;
    if !has_topic(&metadata)? {
        return Ok(false);
    }

    // If a new group starts at the topic's end, fetch that end now, because joining the group can take many seconds.
    if let Some(start) = &state.start {
        start.note_ends(client)?;
    }

    // Read both under the partitions' lock. With an assignment in between, the member would seem to have been given
    // nothing, and would leave an added partition to others.
    let assignment = state.partitions();
    let owned: Vec<i32> = assignment.keys().copied().collect();
    let is_joined = state.faults.is_joined();
    drop(assignment);

    // In the protocol of Kafka 4, the broker assigns new partitions by itself.
    let mut unassigned = BTreeSet::new();
    if settings.is_classic() {
        let partitions = metadata.topics().first().map_or(0, |topic| topic.partitions().len());
        let partitions = i32::try_from(partitions).unwrap_or(i32::MAX);
        let added = state.growth.note_probe(partitions, &owned, is_joined);
        unassigned.extend(added.filter(|number| !owned.contains(number)));
    }

    // Fetch the end offset of each of those partitions. `note_end` compares it with the previous one in `ends`, and
    // reports a loss if it has moved back. A new partition begins at 0, so its end is its number of records.
    let wanted = state.list(owned.iter().chain(&unassigned).map(|&number| (number, Offset::End)))?;
    let mut unread = 0;
    if wanted.count() > 0 && !state.stop.is_cancelled() {
        for end in client.offsets_for_times(wanted, timeout)?.elements() {
            end.error()?;
            match end.offset() {
                Offset::Offset(offset) if unassigned.contains(&end.partition()) => unread += offset.unsigned_abs(),
                Offset::Offset(offset) => note_end(state, ends, end.partition(), offset),
                _ => {}
            }
        }
    }
    state.growth.set_unread(unread);

    // Request a committed offset, only to check that the group's coordinator answers. Skip this under the classic
    // rebalance protocol, where joining the group already shows that, and this request would queue behind the join.
    if !settings.is_classic() {
        client.committed_offsets(state.list([(0, Offset::Invalid)])?, timeout)?;
    }
    Ok(true)
}

/// Records a partition's end offset. An end that moved back means that the log was replaced, which is reported as a
/// loss.
fn note_end(state: &MemberState, ends: &mut BTreeMap<i32, i64>, number: i32, end: i64) {
    let before = ends.insert(number, end).filter(|before| *before > end);
    if let Some(before) = before {
        state.report_rewind(number, before, end);
    }
    if let Some(partition) = state.partitions().get_mut(&number) {
        if before.is_some() {
            partition.forget_offsets();
        }
        partition.note_end(end);
    }
}
