//! Starts a group at the end of its topic, once.
//!
//! With `auto.offset.reset = latest`, the client would go to the end whenever a partition has no offset, and so skip what
//! was produced to a quiet partition during a restart, or to a new one. Instead, the first member commits the ends of all
//! partitions, and the client is told `earliest`.
//!
//! Each commit also says how many partitions the topic had then. That tells a partition that was added later, which is read
//! from its beginning, from one that has never got an offset from an earlier release or from another client.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _, ConsumerContext};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::{Offset, TopicPartitionList};

use super::connection::REQUEST_TIMEOUT;
use crate::error::Error;

/// In an offset's metadata, this precedes the number of partitions at the group's start.
const LABEL: &str = "idem-initial-partitions=";

/// The end of each partition when the consumer first connected, until the group has a start. It outlives a session that fails.
pub(super) type Ends = Arc<Mutex<Option<Vec<i64>>>>;

pub(super) struct Start {
    topic: String,
    ends: Ends,
    /// Set once each of that many partitions is known to have an offset.
    initial_partitions: OnceLock<i32>,
}

/// What the group's offsets say about its start.
struct Offsets {
    initial_partitions: i32,
    /// The initial partitions that have no offset.
    missing: Vec<i32>,
}

impl Start {
    pub(super) fn new(topic: String, ends: Ends) -> Self {
        Self {
            topic,
            ends,
            initial_partitions: OnceLock::new(),
        }
    }

    /// Remembers the ends before the member has joined, because joining can take many seconds.
    pub(super) fn note_ends(&self, client: &BaseConsumer<impl ConsumerContext>) -> KafkaResult<()> {
        let mut ends = self.ends();
        if ends.is_none() && self.initial_partitions.get().is_none() {
            *ends = Some(self.ask_for_ends(client)?);
        }
        Ok(())
    }

    /// Gives each initial partition an offset. The member must not read before this has succeeded.
    pub(super) fn commit(&self, client: &BaseConsumer<impl ConsumerContext>) -> Result<(), Error> {
        const ACTION: &str = "commit the offsets at which the group starts";
        if self.initial_partitions.get().is_some() {
            return Ok(());
        }
        let offsets = self.commit_missing(client).map_err(Error::cannot(ACTION))?;
        if let Some(number) = offsets.missing.first() {
            let why = format!("the broker has not stored the offset of partition {number}");
            return Err(Error::cannot(ACTION)(why));
        }
        self.initial_partitions.get_or_init(|| offsets.initial_partitions);
        self.ends().take();
        Ok(())
    }

    /// Adds the label to a later commit, which would otherwise erase it.
    pub(super) fn label(&self, list: &mut TopicPartitionList) {
        if let Some(&partitions) = self.initial_partitions.get() {
            set_label(list, partitions);
        }
    }

    fn commit_missing(&self, client: &BaseConsumer<impl ConsumerContext>) -> KafkaResult<Offsets> {
        let offsets = self.read_offsets(client, self.count_partitions(client)?)?;
        if offsets.missing.is_empty() {
            return Ok(offsets);
        }
        // The offsets are read again after the ends. So if two members start together, and one overwrites the other's
        // commit, it does so with ends that are older than that commit.
        self.note_ends(client)?;
        let ends = self.ends().clone().unwrap_or_default();
        let partitions = i32::try_from(ends.len()).unwrap_or(i32::MAX);
        let offsets = self.read_offsets(client, partitions)?;
        if offsets.missing.is_empty() {
            return Ok(offsets);
        }
        let mut list = TopicPartitionList::new();
        for (number, end) in (0..).zip(ends) {
            if offsets.missing.contains(&number) {
                list.add_partition_offset(&self.topic, number, Offset::Offset(end))?;
            }
        }
        set_label(&mut list, offsets.initial_partitions);
        client.commit(&list, CommitMode::Sync)?;
        // A commit of several partitions succeeds if any of them does.
        self.read_offsets(client, partitions)
    }

    fn read_offsets(&self, client: &BaseConsumer<impl ConsumerContext>, partitions: i32) -> KafkaResult<Offsets> {
        let committed = client.committed_offsets(self.list(partitions), REQUEST_TIMEOUT)?;
        let mut initial_partitions = partitions;
        let mut missing = Vec::new();
        for entry in committed.elements() {
            entry.error()?;
            if !matches!(entry.offset(), Offset::Offset(_)) {
                missing.push(entry.partition());
            } else if let Some(Ok(labelled)) = entry.metadata().strip_prefix(LABEL).map(str::parse::<i32>) {
                initial_partitions = initial_partitions.min(labelled);
            }
        }
        missing.retain(|number| *number < initial_partitions);
        Ok(Offsets {
            initial_partitions,
            missing,
        })
    }

    fn ask_for_ends(&self, client: &BaseConsumer<impl ConsumerContext>) -> KafkaResult<Vec<i64>> {
        let mut list = self.list(self.count_partitions(client)?);
        list.set_all_offsets(Offset::End)?;
        let mut ends = Vec::new();
        for entry in client.offsets_for_times(list, REQUEST_TIMEOUT)?.elements() {
            entry.error()?;
            let Offset::Offset(end) = entry.offset() else {
                return Err(KafkaError::OffsetFetch(RDKafkaErrorCode::OffsetNotAvailable));
            };
            ends.push(end);
        }
        Ok(ends)
    }

    /// Never returns zero, which would make every partition look new.
    fn count_partitions(&self, client: &BaseConsumer<impl ConsumerContext>) -> KafkaResult<i32> {
        let metadata = client.fetch_metadata(Some(&self.topic), REQUEST_TIMEOUT)?;
        let count = metadata.topics().first().map_or(0, |topic| topic.partitions().len());
        match i32::try_from(count) {
            Ok(count @ 1..) => Ok(count),
            _ => Err(KafkaError::MetadataFetch(RDKafkaErrorCode::UnknownTopicOrPartition)),
        }
    }

    fn list(&self, partitions: i32) -> TopicPartitionList {
        let mut list = TopicPartitionList::new();
        for number in 0..partitions {
            list.add_partition(&self.topic, number);
        }
        list
    }

    fn ends(&self) -> MutexGuard<'_, Option<Vec<i64>>> {
        self.ends.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn set_label(list: &mut TopicPartitionList, partitions: i32) {
    let label = format!("{LABEL}{partitions}");
    for mut entry in list.elements() {
        entry.set_metadata(&label);
    }
}
