//! Receives, hides and deletes messages, ten to a request.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use aws_sdk_sqs::error::ProvideErrorMetadata as _;
use aws_sdk_sqs::types::{
    BatchResultErrorEntry, ChangeMessageVisibilityBatchRequestEntry, DeleteMessageBatchRequestEntry, Message,
    MessageAttributeValue, MessageSystemAttributeName as System,
};
use futures_util::future::join_all;

use super::backlog::{Activity, InFlight};
use super::topology::Topology;
use crate::brokers::ack_deadline::{self, Acker, Intake, Source};
use crate::brokers::{Incoming, Letter, Origin, Session, SessionOptions};
use crate::error::Error;
use crate::health::status::Status;

/// SQS refuses to hide a message for more than 12 hours after it was received. The last minute is for slow requests.
pub(super) const CEILING: Duration = Duration::from_mins(12 * 60 - 1);
const BATCH: usize = 10;
/// The header that has the `MessageGroupId`.
const GROUP: &str = "idem-group";
/// The attribute in which `idem-outbox` sends the headers that cannot have their own, as a JSON object.
const PACKED: &str = "idem-headers";

/// Finds or declares the queue, and returns a session that reads it. SQS hides each received message for `visibility`,
/// which the session keeps extending.
pub(super) async fn open(
    topology: &Topology,
    visibility: Duration,
    prefetch: Option<u16>,
    options: SessionOptions,
) -> Result<Box<dyn Session>, Error> {
    let url = if topology.declares {
        topology.declare().await?
    } else {
        topology.find().await?
    };

    // Read the queue's attributes, and report a loss if it was recreated since the last connection.
    let info = topology.watch(&url, &options.status).await?;
    let queue = QueueClient {
        url,
        dead: topology.dead(&info).await?,
        topology: topology.clone(),
        activity: Arc::default(),
        receives: info.redrive.map_or(u32::MAX, |redrive| redrive.receives),
        visibility,
        status: Arc::clone(&options.status),
    };

    // The same client both fetches and acknowledges.
    Ok(ack_deadline::open(queue.clone(), queue, prefetch, options))
}

#[derive(Clone)]
struct QueueClient {
    url: String,
    /// The URL of the queue that gets copies of dead letters, if the user asked for them.
    dead: Option<String>,
    topology: Topology,
    activity: Arc<Activity>,
    /// The redrive policy's `maxReceiveCount`, or `u32::MAX` without a policy.
    receives: u32,
    visibility: Duration,
    status: Arc<Status>,
}

struct Receipt {
    handle: Option<String>,
    /// When the message was requested. The 12 hours for which SQS can hide it began no earlier than this.
    asked: Instant,
    receives: u32,
    id: Option<String>,
    group: Option<String>,
    attributes: HashMap<String, MessageAttributeValue>,
    _in_flight: InFlight,
}

impl Source for QueueClient {
    type Acker = Self;

    /// Long-polls SQS once, and returns up to `room` messages.
    async fn fetch(&mut self, room: usize, intake: &Intake<Self>) -> Result<Vec<Incoming>, Error> {
        // Keep the long poll well below the 20 seconds that SQS allows, and shorter still while we hold messages. A
        // shutdown waits for the poll's answer before it gives messages back, and may have only two seconds for both.
        let longest = if self.activity.own() > 0 { 1 } else { 5 };
        let request = self.topology.client.receive_message().queue_url(&self.url);
        let request = request
            .set_max_number_of_messages(room.min(BATCH).try_into().ok())
            .visibility_timeout(seconds(self.visibility))
            .wait_time_seconds(seconds(self.visibility / 3).min(longest))
            .message_system_attribute_names(System::All)
            .message_attribute_names("All");

        let asked = Instant::now();
        let answer = Box::pin(request.send()).await;
        let messages = answer.map_err(Error::cannot("receive from SQS"))?.messages;
        let messages = messages.unwrap_or_default();

        // Record whether the poll was empty, and count each message as in flight. The estimate of the backlog uses
        // both.
        self.activity.note_poll(messages.is_empty());
        let receive = |message| incoming(message, &self.url, asked, self.activity.count(), intake);
        Ok(messages.into_iter().map(receive).collect())
    }
}

/// Converts a message for the consumer loop, and registers it with the heartbeat.
fn incoming(
    message: Message,
    url: &str,
    asked: Instant,
    in_flight: InFlight,
    intake: &Intake<QueueClient>,
) -> Incoming {
    let mut system = message.attributes.unwrap_or_default();
    let receives = system.get(&System::ApproximateReceiveCount);
    let receives = receives.and_then(|count| count.parse::<u32>().ok());
    let sent = system.get(&System::SentTimestamp).and_then(|time| time.parse().ok());
    let sent = sent.and_then(|millis| UNIX_EPOCH.checked_add(Duration::from_millis(millis)));
    let group = system.remove(&System::MessageGroupId);

    let attributes = message.message_attributes.unwrap_or_default();
    let bytes = |value: &MessageAttributeValue| match value.binary_value() {
        Some(bytes) => bytes.as_ref().to_vec(),
        None => value.string_value().unwrap_or_default().into(),
    };
    let headers = attributes.iter().map(|(name, value)| (name.clone(), bytes(value)));

    // `idem-outbox` packs the headers that cannot have their own attribute into one JSON object. Unpack them.
    let packed = attributes.get(PACKED).map_or_default(bytes);
    let packed: HashMap<String, String> = serde_json::from_slice(&packed).unwrap_or_default();
    let headers = headers.chain(packed.into_iter().map(|(name, value)| (name, value.into())));
    let headers = headers.chain(group.clone().map(|group| (GROUP.to_owned(), group.into())));
    let headers: Vec<_> = headers.collect();
    let payload: Vec<u8> = message.body.unwrap_or_default().into();

    let receipt = Receipt {
        handle: message.receipt_handle,
        asked,
        receives: receives.unwrap_or(1),
        id: message.message_id.clone(),
        group: group.clone(),
        attributes,
        _in_flight: in_flight,
    };
    Incoming {
        reservation: intake.options().budget.reserve(&payload, &headers),
        payload,
        headers,
        producer_id: None,
        origin: Origin::new(url.rsplit('/').next().unwrap_or(url), sent),
        position: message.message_id,
        key: Some(group.unwrap_or_default().into()),
        attempt: receives.unwrap_or(1),
        is_redelivered: receives != Some(1),
        sent: sent.unwrap_or_else(SystemTime::now),
        cancelled: intake.cancellation(&receipt),
        handle: intake.track(receipt),
    }
}

impl Acker for QueueClient {
    type Receipt = Receipt;

    fn ack_deadline(&self) -> Duration {
        self.visibility
    }

    async fn backlog(&self) -> Result<u64, Error> {
        let info = self.topology.watch(&self.url, &self.status).await?;
        let is_fifo = self.topology.is_fifo();
        Ok(self.activity.backlog(is_fifo, info.visible, info.in_flight))
    }

    /// Deletes these messages from the queue, in batches. Fails only if a whole request does.
    async fn acknowledge(&self, receipts: &[Arc<Receipt>]) -> Result<(), Error> {
        const ACTION: &str = "delete messages from SQS";
        let entries = receipts.iter().enumerate().map(|(number, receipt)| {
            let entry = DeleteMessageBatchRequestEntry::builder().id(number.to_string());
            entry.set_receipt_handle(receipt.handle.clone()).build()
        });
        let entries: Vec<_> = entries.collect::<Result<_, _>>().map_err(Error::cannot(ACTION))?;

        let requests = entries.chunks(BATCH).map(|entries| {
            let request = self.topology.client.delete_message_batch().queue_url(&self.url);
            request.set_entries(Some(entries.to_vec())).send()
        });
        let answers = complete_all(requests.collect()).await.map_err(Error::cannot(ACTION))?;

        // SQS can refuse single entries of a batch. Those messages will be delivered again, so only count and report
        // them.
        let failed: Vec<_> = answers.into_iter().flat_map(|answer| answer.failed).collect();
        for _ in &failed {
            self.status.lose_acknowledgement();
        }
        self.report(ACTION, &failed);
        Ok(())
    }

    async fn extend(&self, receipts: &[Arc<Receipt>]) -> Result<(), Error> {
        self.nack(receipts, self.visibility).await.map(drop)
    }

    /// Returns `false` on the last receive that the redrive policy allows. If we gave the message back then, SQS would
    /// move it to its own dead-letter queue, and idem would store no dead letter.
    fn can_postpone(&self, receipt: &Receipt, _: Duration) -> bool {
        receipt.receives < self.receives
    }

    /// Makes these messages visible again after the delay `after`. Returns `false` if SQS refused that for any of them.
    async fn nack(&self, receipts: &[Arc<Receipt>], after: Duration) -> Result<bool, Error> {
        const ACTION: &str = "change the visibility of messages";
        let entries = receipts.iter().enumerate().filter_map(|(number, receipt)| {
            // Skip a message that was received about 12 hours ago, because SQS cannot keep a message invisible for
            // longer.
            let left = CEILING.checked_sub(receipt.asked.elapsed())?;
            let entry = ChangeMessageVisibilityBatchRequestEntry::builder().id(number.to_string());
            let entry = entry.set_receipt_handle(receipt.handle.clone());
            Some(entry.visibility_timeout(seconds(after.min(left))).build())
        });
        let entries: Vec<_> = entries.collect::<Result<_, _>>().map_err(Error::cannot(ACTION))?;

        let requests = entries.chunks(BATCH).map(|entries| {
            let request = self.topology.client.change_message_visibility_batch();
            request.queue_url(&self.url).set_entries(Some(entries.to_vec())).send()
        });
        let answers = complete_all(requests.collect()).await.map_err(Error::cannot(ACTION))?;
        let failed: Vec<_> = answers.into_iter().flat_map(|answer| answer.failed).collect();
        self.report(ACTION, &failed);
        Ok(failed.is_empty())
    }

    /// Sends a copy of a dead letter to the dead-letter queue. Without such a queue, succeeds only if the letter is
    /// stored in the database.
    async fn forward(&self, receipt: &Receipt, letter: Letter<'_>) -> Result<(), Error> {
        const ACTION: &str = "send a dead letter to SQS";
        let Some(dead) = &self.dead else {
            return letter.without_route("copy_dead_letters()");
        };

        // A FIFO queue needs a deduplication id. Use the original's message id, so that a retry adds no second copy.
        let deduplication_id = if self.topology.is_fifo() {
            receipt.id.clone()
        } else {
            None
        };
        let copy = self.topology.client.send_message().queue_url(dead);
        let copy = copy
            .message_body(String::from_utf8_lossy(letter.received.payload()))
            .set_message_attributes(Some(receipt.attributes.clone()))
            .set_message_group_id(receipt.group.clone())
            .set_message_deduplication_id(deduplication_id);
        let reason = MessageAttributeValue::builder().data_type("String");
        let reason = reason.string_value(letter.reason).build();
        let reason = reason.map_err(Error::cannot(ACTION))?;

        // Send the dead letter with its reason as an attribute and, if that fails, without. The reason may give the
        // message too many attributes, too many bytes, or characters that SQS refuses.
        let explained = copy.clone().message_attributes(Letter::REASON, reason);
        if Box::pin(explained.send()).await.is_ok() {
            return Ok(());
        }
        let Err(refusal) = Box::pin(copy.send()).await else {
            return Ok(());
        };
        // SQS has no code of its own for this.
        let is_too_large = refusal
            .message()
            .is_some_and(|text| text.contains("must be shorter than"));
        let error = Error::cannot(ACTION)(refusal);
        if !(is_too_large && letter.is_stored) {
            return Err(error);
        }
        // The table has the dead letter. Report the error and succeed, because retrying would block a FIFO group forever.
        self.status.report(&error);
        Ok(())
    }
}

impl QueueClient {
    /// Reports the entries that have failed. SQS answers a batch with success even if all of them have.
    fn report(&self, action: &str, failed: &[BatchResultErrorEntry]) {
        if let Some(first) = failed.first() {
            let why = format!("SQS has refused {} of them with `{}`", failed.len(), first.code);
            self.status.report(&Error::cannot(action)(why));
        }
    }
}

/// Waits for every request, even after one has failed. Dropping the others would leave their messages hidden, or let an
/// extension that is still on its way overtake the release of its messages.
async fn complete_all<T, E>(requests: Vec<impl Future<Output = Result<T, E>>>) -> Result<Vec<T>, E> {
    join_all(requests).await.into_iter().collect()
}

/// Converts to whole seconds, rounding up so that no delay is cut short.
fn seconds(time: Duration) -> i32 {
    time.as_millis().div_ceil(1000).try_into().unwrap_or(i32::MAX)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn when_one_request_fails_the_concurrent_requests_still_complete() {
        let completed = &Cell::new(0);
        let requests = (0..3).map(|batch| async move {
            tokio::time::sleep(Duration::from_secs(batch)).await;
            completed.set(completed.get() + 1);
            if batch == 0 { Err("refused") } else { Ok(()) }
        });
        assert_eq!(super::complete_all(requests.collect()).await, Err("refused"));
        assert_eq!(completed.get(), 3);
    }
}
