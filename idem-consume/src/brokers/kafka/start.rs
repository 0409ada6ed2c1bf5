//! Makes a new consumer group start at the end of its topic, without ever skipping to the end again later.
//!
//! With `auto.offset.reset = latest`, the client would go to the end whenever a partition has no offset, and so skip
//! what was produced to a quiet partition during a restart, or to a new one. Instead, the first member commits the ends
//! of all partitions, and the client is told `earliest`.
//!
//! Each commit's metadata also records how many partitions the topic had at that time. A partition without an offset is
//! then one of two kinds. If it was added later, it is read from its beginning. If an earlier release or another client
//! just never committed it, it starts at its end. It also does if its offset has expired, which is reported as a loss.

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _, ConsumerContext};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::{Offset, TopicPartitionList};

use super::connection::REQUEST_TIMEOUT;
use crate::error::Error;
use crate::health::status::Status;

/// The prefix of the metadata that we commit with each offset. It is followed by the number of partitions that the
/// topic had when the group started.
const LABEL: &str = "idem-initial-partitions=";

/// Where the partitions ended when the consumer first connected. It is kept across failed sessions, until the group's
/// starting offsets are committed.
pub(super) type Ends = Arc<Mutex<Option<EndOffsets>>>;

#[derive(Debug, Clone, Default)]
pub(super) struct EndOffsets {
    by_partition: Vec<i64>,
    /// Whether the consumer has tried to commit them.
    were_sent: bool,
}

/// Commits the starting offsets of a group that begins at the end of its topic.
pub(super) struct Start {
    topic: String,
    ends: Ends,
    /// How many partitions the topic had when the group started. Set once all of those partitions are known to have a
    /// committed offset.
    initial_partitions: OnceLock<i32>,
}

/// What the committed offsets say about the partitions that existed when the consumer group started.
struct Offsets {
    initial_partitions: i32,
    /// The initial partitions that have no offset.
    missing: Vec<i32>,
    /// Whether a member has committed the group's starting offsets, so that those partitions have had one.
    has_started: bool,
}

impl Start {
    pub(super) fn new(topic: String, ends: Ends) -> Self {
        Self {
            topic,
            ends,
            initial_partitions: OnceLock::new(),
        }
    }

    /// Fetches the end offsets, unless they are known or no longer needed. The probe calls this before the member has
    /// joined, because joining can take many seconds.
    pub(super) fn note_ends(&self, client: &BaseConsumer<impl ConsumerContext>) -> KafkaResult<()> {
        let mut ends = self.ends.lock();
        if ends.is_none() && self.initial_partitions.get().is_none() {
            *ends = Some(EndOffsets {
                by_partition: self.ask_for_ends(client)?,
                were_sent: false,
            });
        }
        Ok(())
    }

    /// Commits the end offset for each initial partition that has no offset yet. The member must not read records
    /// before this succeeds.
    pub(super) fn commit(&self, client: &BaseConsumer<impl ConsumerContext>, status: &Status) -> Result<(), Error> {
        const ACTION: &str = "commit the offsets at which the group starts";
        if self.initial_partitions.get().is_some() {
            return Ok(());
        }
        let offsets = self.commit_missing(client, status).map_err(Error::cannot(ACTION))?;
        if let Some(number) = offsets.missing.first() {
            let why = format!("the broker has not stored the offset of partition {number}");
            return Err(Error::cannot(ACTION)(why));
        }
        self.initial_partitions.get_or_init(|| offsets.initial_partitions);
        self.ends.lock().take();
        Ok(())
    }

    /// Adds the initial number of partitions to a regular commit's metadata. A commit without that label would erase
    /// it.
    pub(super) fn label(&self, list: &mut TopicPartitionList) {
        if let Some(&partitions) = self.initial_partitions.get() {
            set_label(list, partitions);
        }
    }

    /// For a group that starts at the topic's end, commits the end offset of each partition that has no offset yet.
    /// Returns which partitions still have none afterwards, and how many the topic had when the group started.
    fn commit_missing(&self, client: &BaseConsumer<impl ConsumerContext>, status: &Status) -> KafkaResult<Offsets> {
        let offsets = self.read_offsets(client, self.count_partitions(client)?)?;
        if offsets.missing.is_empty() {
            return Ok(offsets);
        }
        // Fetch the end offsets first, and then read the committed offsets again. Two members may start together, and
        // this one may overwrite the other's commit. In this order, our end offsets were fetched before that commit, so
        // overwriting it skips no record.
        self.note_ends(client)?;
        let ends = self.ends.lock().clone().unwrap_or_default();
        let partitions = i32::try_from(ends.by_partition.len()).unwrap_or(i32::MAX);
        let offsets = self.read_offsets(client, partitions)?;
        if offsets.missing.is_empty() {
            return Ok(offsets);
        }

        // Report missing offsets only before the first attempt. After it, they are those that the broker did not store.
        if offsets.has_started && !ends.were_sent {
            self.report_expiry(&offsets.missing, status);
        }
        if let Some(ends) = &mut *self.ends.lock() {
            ends.were_sent = true;
        }

        let mut list = TopicPartitionList::new();
        for (number, end) in (0..).zip(ends.by_partition) {
            if offsets.missing.contains(&number) {
                list.add_partition_offset(&self.topic, number, Offset::Offset(end))?;
            }
        }

        // Record the number of partitions in the commit's metadata, so that one which is added later can be recognized,
        // and read from its beginning.
        set_label(&mut list, offsets.initial_partitions);
        client.commit(&list, CommitMode::Sync)?;
        // Read the offsets back, because a commit of several partitions succeeds if any of them does.
        self.read_offsets(client, partitions)
    }

    fn report_expiry(&self, partitions: &[i32], status: &Status) {
        let partitions: Vec<String> = partitions.iter().map(|number| format!("partition {number}")).collect();
        status.report_loss(format!(
            "Kafka no longer has the group's offset for {} of the topic `{}`, so `auto.offset.reset = latest` skips \
             any unread records. Send those again from the producers, or move the group's offset back",
            partitions.join(", "),
            self.topic
        ));
    }

    fn read_offsets(&self, client: &BaseConsumer<impl ConsumerContext>, partitions: i32) -> KafkaResult<Offsets> {
        let committed = client.committed_offsets(self.list(partitions), REQUEST_TIMEOUT)?;
        let mut initial_partitions = partitions;
        let mut missing = Vec::new();
        let mut has_started = false;
        for entry in committed.elements() {
            entry.error()?;
            if !matches!(entry.offset(), Offset::Offset(_)) {
                missing.push(entry.partition());
            } else if let Some(Ok(labelled)) = entry.metadata().strip_prefix(LABEL).map(str::parse::<i32>) {
                initial_partitions = initial_partitions.min(labelled);
                has_started = true;
            }
        }
        missing.retain(|number| *number < initial_partitions);
        Ok(Offsets {
            initial_partitions,
            missing,
            has_started,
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

    /// Returns the topic's number of partitions. Zero is an error, because it would make every partition look newly
    /// added.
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
}

fn set_label(list: &mut TopicPartitionList, partitions: i32) {
    let label = format!("{LABEL}{partitions}");
    for mut entry in list.elements() {
        entry.set_metadata(&label);
    }
}
