//! The state that a group member's polling, commit and probe threads share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::{Mutex, MutexGuard};
use rdkafka::error::KafkaResult;
use rdkafka::{Offset, TopicPartitionList};
use tokio_util::sync::CancellationToken;

use super::acks::Common;
use super::faults::Faults;
use super::growth::Growth;
use super::partition::{Partition, Shares};
use super::start::Start;

pub(super) type Partitions = BTreeMap<i32, Partition>;

pub(super) struct MemberState {
    pub(super) topic: String,
    pub(super) common: Arc<Common>,
    pub(super) faults: Faults,
    pub(super) growth: Growth,
    /// Commits the group's starting offsets. Only set if a new group is to start at the end of the topic.
    pub(super) start: Option<Start>,
    /// Ends the member's threads.
    pub(super) stop: CancellationToken,
    partitions: Mutex<Partitions>,
    commit: Mutex<()>,
}

impl MemberState {
    pub(super) fn new(topic: String, common: Common, start: Option<Start>) -> Self {
        Self {
            topic,
            start,
            faults: Faults::new(&common.status),
            growth: Growth::default(),
            common: Arc::new(common),
            stop: CancellationToken::new(),
            partitions: Mutex::default(),
            commit: Mutex::default(),
        }
    }

    /// Locks the assigned partitions. Never wait for a broker while holding this lock.
    pub(super) fn partitions(&self) -> MutexGuard<'_, Partitions> {
        self.partitions.lock()
    }

    /// Takes the lock that keeps a commit and a revocation from running at the same time. Take it before `partitions`.
    pub(super) fn lock_commits(&self) -> MutexGuard<'_, ()> {
        self.commit.lock()
    }

    /// Divides the byte budget among these partitions, given the bytes that are now in use.
    pub(super) fn shares(&self, partitions: &Partitions) -> Shares {
        let budget = &self.common.budget;
        // Use the larger of two counts of the bytes in use, because each misses something. Only the budget's count
        // includes messages from earlier connections that are still running, and only `held_bytes` includes each
        // record's overhead.
        let held = self.common.held_bytes.load(Relaxed);
        let used = held.max(budget.limit() - budget.room());
        Shares::new(budget.limit(), partitions.len(), used)
    }

    /// Builds rdkafka's list of this topic's partitions, from pairs of a partition and an offset.
    pub(super) fn list(&self, offsets: impl IntoIterator<Item = (i32, Offset)>) -> KafkaResult<TopicPartitionList> {
        let mut list = TopicPartitionList::new();
        for (partition, offset) in offsets {
            list.add_partition(&self.topic, partition).set_offset(offset)?;
        }
        Ok(list)
    }

    /// Reports a partition whose offsets have gone back.
    pub(super) fn report_rewind(&self, partition: i32, from: i64, to: i64) {
        self.common.status.report_loss(format!(
            "partition {partition} of the topic `{}` has gone back from offset {from} to {to}. Either the topic was \
             deleted and created again, or its log was truncated. Send the unread records again from the producers",
            self.topic
        ));
    }
}
