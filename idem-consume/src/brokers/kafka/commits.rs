//! Commits the offsets of all partitions in one request, on a dedicated thread. librdkafka reports no result for an
//! asynchronous commit, and a synchronous commit on the polling thread would keep that from polling.

use std::thread;
use std::time::{Duration, Instant};

use rdkafka::Offset;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _, ConsumerContext};
use rdkafka::error::KafkaResult;

use super::connection::REQUEST_TIMEOUT;
use super::faults::{Operation, TOLERANCE};
use super::partition::Partition;
use super::state::MemberState;
use crate::error::{Error, describe};

/// How long a record that is done may wait for its commit.
const EVERY: Duration = Duration::from_secs(1);
/// How long early commits are suspended after a commit failed.
const AFTER_FAILURE: Duration = Duration::from_millis(500);
/// How often the offsets of idle partitions are committed again. The first time is soon after the start, because a process
/// may never run for that long.
const RENEW_EVERY: Duration = Duration::from_hours(1);
const FIRST_RENEWAL: Duration = Duration::from_secs(10);
/// A renewal holds up the regular commits, so it is skipped unless the coordinator answers at once.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(2);
const ACTION: &str = "commit an offset";
const SILENCE: &str = "cannot commit an offset: the group's coordinator is not responding";

/// Commits offsets once a second, until the consumer stops. Commits sooner if a partition has finished half of the
/// records that it may leave uncommitted.
pub(super) fn run(client: &BaseConsumer<impl ConsumerContext>, state: &MemberState) {
    let faults = &state.faults;
    let mut last_commit = Instant::now();
    let mut next_early_commit = Instant::now();
    let mut next_renewal = Instant::now() + FIRST_RENEWAL;
    while !state.stop.is_cancelled() {
        let is_urgent =
            next_early_commit <= Instant::now() && state.partitions().values().any(Partition::is_worth_a_commit);
        if !is_urgent && last_commit.elapsed() < EVERY {
            thread::park_timeout(EVERY.saturating_sub(last_commit.elapsed()));
            continue;
        }

        let _commits = state.lock_commits();

        // Set the deadline before the commit, so that one which hangs also makes the consumer unhealthy. A success
        // clears it, and a failure only replaces its reason.
        faults.set_deadline(Operation::Commit, TOLERANCE, SILENCE);
        match commit(client, state, |_| true) {
            Ok(()) => {
                faults.clear(Operation::Commit);
                if next_renewal <= Instant::now() && !state.partitions().is_empty() {
                    // Ignore a failure. Kafka keeps an offset for days, so a later renewal will do.
                    renew(client, state).ok();
                    next_renewal = Instant::now() + RENEW_EVERY;
                }
            }
            Err(error) => {
                state.common.status.report(&error);
                faults.explain(Operation::Commit, describe(&error));
                next_early_commit = Instant::now() + AFTER_FAILURE;
            }
        }
        last_commit = Instant::now();

        // Wake the polling thread, because committed records make room for more to start.
        state.common.announce_room();
    }
}

/// Sets the deadline of the next commit if a finished record waits for it. Another thread has to call this, because a
/// renewal that hangs keeps that commit from starting, and is no fault while nothing waits.
pub(super) fn set_deadline_if_due(state: &MemberState) {
    let is_due = |partition: &mut Partition| partition.committable().is_some();
    if state.partitions().values_mut().any(is_due) {
        state.faults.set_deadline(Operation::Commit, TOLERANCE, SILENCE);
    }
}

/// Commits the stored offset of each idle partition again, with its metadata. Kafka may otherwise delete it, seven days after
/// its last commit, as soon as the group has no subscriber. The caller must hold `lock_commits`.
fn renew(client: &BaseConsumer<impl ConsumerContext>, state: &MemberState) -> KafkaResult<()> {
    let mut idle = Vec::new();
    for (&number, partition) in &mut *state.partitions() {
        if partition.committable().is_none() {
            idle.push((number, Offset::Invalid));
        }
    }
    if idle.is_empty() || state.faults.is_down() {
        return Ok(());
    }

    // Commit only what the broker has returned. This member's own position may be past records that have not finished.
    let stored = client.committed_offsets(state.list(idle)?, RENEWAL_TIMEOUT)?;
    if client.assignment_lost() {
        return Ok(());
    }
    // The client leaves out the partitions that have no offset.
    client.commit(&stored, CommitMode::Sync)
}

/// Commits the finished records of the partitions for which `is_chosen` returns `true`. The caller must hold
/// `lock_commits`.
pub(super) fn commit(
    client: &BaseConsumer<impl ConsumerContext>,
    state: &MemberState,
    is_chosen: impl Fn(i32) -> bool,
) -> Result<(), Error> {
    // For each partition with something to commit: its number, how many records are finished, and the offset after
    // them.
    let mut due = Vec::new();
    for (&number, partition) in state.partitions().iter_mut().filter(|(number, _)| is_chosen(**number)) {
        due.extend(partition.committable().map(|done| (number, done)));
    }
    // Do not commit if the assignment was lost instead of revoked in a rebalance: the partitions may already have a new
    // owner.
    if due.is_empty() || client.assignment_lost() {
        return Ok(());
    }

    let offsets = due
        .iter()
        .map(|&(number, (_, offset))| (number, Offset::Offset(offset)));
    let mut list = state.list(offsets).map_err(Error::cannot(ACTION))?;

    // A group that began at the topic's end keeps a label in each commit's metadata. A commit without it would erase
    // it.
    if let Some(start) = &state.start {
        start.label(&mut list);
    }
    client.commit(&list, CommitMode::Sync).map_err(Error::cannot(ACTION))?;

    // Read the offsets back to see which were stored, because a commit of several partitions reports success if any one
    // of them succeeds.
    if due.len() > 1 {
        let asked = state.list(due.iter().map(|&(number, _)| (number, Offset::Invalid)));
        let stored = asked.and_then(|asked| client.committed_offsets(asked, REQUEST_TIMEOUT));
        list = stored.map_err(Error::cannot(ACTION))?;
    }

    // Mark the records as committed wherever the broker has the offset. The other partitions are tried again next time.
    let mut partitions = state.partitions();
    let mut result = Ok(());
    for (number, (records, offset)) in due {
        let stored = list.find_partition(&state.topic, number).map(|entry| entry.offset());
        if stored != Some(Offset::Offset(offset)) {
            let why = format!("the broker has not stored the offset of partition {number}");
            result = Err(Error::cannot(ACTION)(why));
        } else if let Some(partition) = partitions.get_mut(&number) {
            partition.committed(records, offset);
        }
    }
    result
}
