//! Acknowledges a Kafka record by marking it as done, so that its partition's offset can be committed past it. Also
//! copies records to the topic for dead letters.

use std::sync::atomic::Ordering::{Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::thread::Thread;

use futures_util::future::BoxFuture;
use idem_connect::kafka::Context;
use parking_lot::{Mutex, MutexGuard};
use rdkafka::error::RDKafkaErrorCode;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord};

use super::connection::REQUEST_TIMEOUT;
use super::offsets::Window;
use crate::brokers::budget::Budget;
use crate::brokers::{Letter, Settle};
use crate::error::Error;
use crate::health::status::Status;
use crate::message::origin;

/// What all partitions of a session share.
pub(super) struct Common {
    /// How many records of a partition may start beyond its committed offset.
    pub(super) ahead: usize,
    pub(super) budget: Budget,
    pub(super) status: Arc<Status>,
    /// The producer and the topic for copies of dead letters, if the user asked for them.
    pub(super) dead_letters: Option<(FutureProducer<Context>, String)>,
    /// The bytes of all records that wait or are unsettled.
    pub(super) held_bytes: AtomicUsize,
    /// Set when a commit or a settled record may have made room for more records. The polling thread then checks all
    /// partitions, and clears the flag.
    pub(super) has_new_room: AtomicBool,
    pub(super) poller: OnceLock<Thread>,
    pub(super) committer: OnceLock<Thread>,
}

impl Common {
    pub(super) fn wake_poller(&self) {
        if let Some(poller) = self.poller.get() {
            poller.unpark();
        }
    }

    /// Tells the polling thread that partitions may be able to start more records, or to resume.
    pub(super) fn announce_room(&self) {
        self.has_new_room.store(true, Release);
        self.wake_poller();
    }
}

/// The state that an assigned partition shares with the deliveries of its records.
pub(super) struct Assignment {
    pub(super) common: Arc<Common>,
    pub(super) window: Mutex<Window>,
    pub(super) is_revoked: AtomicBool,
    pub(super) is_paused: AtomicBool,
    /// The total size of the records that were handed to the consumer loop and are not settled.
    pub(super) started_bytes: AtomicUsize,
}

impl Assignment {
    pub(super) fn window(&self) -> MutexGuard<'_, Window> {
        self.window.lock()
    }

    /// Whether this many finished records justify a commit before the regular one. The threshold is half of `ahead`,
    /// the limit on a partition's uncommitted records, so the other half keeps the handlers busy during the commit.
    pub(super) fn is_worth_a_commit(&self, records: usize) -> bool {
        records >= self.common.ahead.div_ceil(2)
    }
}

/// Acknowledges one Kafka record, by marking it as done in its partition's list of uncommitted records. The next offset
/// commit tells the broker.
pub(super) struct AckHandle {
    pub(super) assignment: Arc<Assignment>,
    pub(super) number: u64,
    pub(super) size: usize,
    pub(super) key: Option<Vec<u8>>,
}

impl Drop for AckHandle {
    fn drop(&mut self) {
        self.assignment.started_bytes.fetch_sub(self.size, Relaxed);
        self.assignment.common.held_bytes.fetch_sub(self.size, Relaxed);
        if self.assignment.is_paused.load(Relaxed) {
            self.assignment.common.announce_room();
        }
    }
}

impl Settle for AckHandle {
    fn acknowledge(&self) -> BoxFuture<'_, bool> {
        Box::pin(async {
            let prefix = self.assignment.window().finish(self.number);
            if self.assignment.is_worth_a_commit(prefix)
                && let Some(committer) = self.assignment.common.committer.get()
            {
                committer.unpark();
            }
            !self.assignment.is_revoked.load(Relaxed)
        })
    }

    fn forward<'a>(&'a self, letter: Letter<'a>) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(produce(&self.assignment.common, self.key.as_deref(), letter))
    }
}

/// Copies a dead letter to its topic. `Ok` means that the record's offset may be committed.
async fn produce(common: &Common, key: Option<&[u8]>, letter: Letter<'_>) -> Result<(), Error> {
    // Without a topic for dead letters, succeed only if the letter is stored in the database.
    let Some((producer, topic)) = &common.dead_letters else {
        let error = "a dead letter is too large for the table, so it blocks its partition. Call `copy_dead_letters` \
            with a topic that can take it";
        return letter.require_stored(error);
    };

    // Keep the record's own headers, and add one with the reason.
    let own = letter.received.headers().iter();
    let own = own.map(|(name, value)| (name.as_str(), value.as_slice()));
    let mut headers = OwnedHeaders::new();
    for (key, value) in own.chain([(Letter::REASON, letter.reason.as_bytes())]) {
        let value = Some(value);
        headers = headers.insert(Header { key, value });
    }

    let mut record = FutureRecord::to(topic).headers(headers);
    record.key = key;

    // A Kafka tombstone has no payload at all, which differs from an empty one.
    if !origin::is_tombstone(letter.received) {
        record = record.payload(letter.received.payload());
    }

    let sent = producer.send(record, REQUEST_TIMEOUT).await.map_err(|(error, _)| error);
    let Err(error) = sent else { return Ok(()) };
    let is_too_large = error.rdkafka_error_code() == Some(RDKafkaErrorCode::MessageSizeTooLarge);
    let error = Error::cannot(format!("produce to the topic `{topic}`"))(error);
    if !(is_too_large && letter.is_stored) {
        return Err(error);
    }
    // The dead letter is too large for the dead-letter topic, but it is stored in the database. Report the error and
    // succeed, because retrying would block the partition forever.
    common.status.report(&error);
    Ok(())
}
