//! The publisher for Amazon SQS.

mod batches;

use std::collections::{BTreeMap, HashMap};
use std::error::Error;
use std::fmt;

use aws_sdk_sqs::Client;
use aws_sdk_sqs::error::ProvideErrorMetadata;
use aws_sdk_sqs::types::{MessageAttributeValue, SendMessageBatchRequestEntry};
use idem::outbox::{Outgoing, PublishError, Publisher};
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

use self::batches::Batches;
use crate::headers;

/// The most attributes that SQS allows on a message:
/// <https://docs.aws.amazon.com/AWSSimpleQueueService/latest/SQSDeveloperGuide/quotas-messages.html>
const MOST_ATTRIBUTES: usize = 10;
const LONGEST_GROUP: usize = 128;

/// The attribute that carries, as a JSON object, the headers that cannot have their own attribute.
const PACKED: &str = "idem-headers";

const FIFO: &str = ".fifo";

/// The error codes that count as a refusal, because they concern only one request or one queue. Denied access is an
/// outage instead, since it usually fails all events.
const REFUSALS: [&str; 8] = [
    "BatchRequestTooLong",
    "AWS.SimpleQueueService.BatchRequestTooLong",
    "QueueDoesNotExist",
    "AWS.SimpleQueueService.NonExistentQueue",
    "InvalidAddress",
    "InvalidMessageContents",
    "InvalidParameterValue",
    "InvalidAttributeValue",
];

/// Sends to the SQS queue whose name or URL is the event's topic.
///
/// The event's key is the `MessageGroupId`, or a digest of the key if SQS would not accept it. A FIFO queue keeps each
/// group in order. A standard queue keeps no order, but becomes a fair queue, in which one key's backlog does not delay
/// the others. On a FIFO queue, the event's id is the `MessageDeduplicationId`, so SQS drops a repetition within five
/// minutes.
///
/// SQS only carries text, so an empty or binary payload is refused. Headers become attributes, of which a message has
/// at most ten; the rest travel as a JSON object in the attribute `idem-headers`, which `idem-consume` unpacks.
///
/// The id, name, key, content type, `traceparent` and the four required attributes of CloudEvents always have
/// attributes of their own. Those of CloudEvents have the prefix `ce-`, and `datacontenttype` is `content-type`.
///
/// Events for one queue are gathered for 5 ms, and sent up to ten to a request. The relay has one event of a key in
/// flight, so only different keys share a request. An event that fails in a batch is sent again alone.
///
/// An event is also refused if the queue does not exist, the event is too large, or its payload has control
/// characters. Allow `sqs:GetQueueUrl` and `sqs:SendMessage`: without the first, SQS may say that the queue does not
/// exist.
///
/// # Examples
///
/// In a service, pass the publisher to `Service::publish_to`. Without one, run the outbox's relay yourself:
///
/// ```no_run
/// # use idem_outbox::aws_sdk_sqs;
/// # use idem_outbox::Sqs;
/// use idem::Outbox;
///
/// async fn relay(
///     pool: &sqlx::PgPool,
///     client: &aws_sdk_sqs::Client,
///     stop: impl Future<Output = ()> + Send,
/// ) -> Result<(), idem::Error> {
///     let outbox = Outbox::new(pool);
///     outbox.migrate().await?;
///     let publisher = Sqs::new(client);
///     outbox.relay(publisher).on_error(|error| eprintln!("{error}")).run(stop).await
/// }
/// ```
///
/// # Failures
///
/// A refusal, as listed above, uses up one of the event's attempts. Any other failure, such as a lost connection or
/// wrong credentials, is an outage: it uses up no attempts, and is reported to the relay's `on_error` until it ends.
pub struct Sqs {
    client: Client,
    /// The URLs that have been looked up, by the queues' names.
    urls: Mutex<HashMap<String, String>>,
    batches: Batches,
}

impl Sqs {
    /// A publisher that uses this client. It creates no queue.
    #[must_use]
    pub fn new(client: &Client) -> Self {
        Self {
            client: client.clone(),
            urls: Mutex::default(),
            batches: Batches::default(),
        }
    }

    /// Returns the URL of the queue that `topic` names, from the cache if possible.
    async fn url(&self, topic: &str) -> Result<String, PublishError> {
        if topic.contains("://") {
            return Ok(topic.to_owned());
        }
        if let Some(url) = self.urls.lock().get(topic) {
            return Ok(url.clone());
        }
        let found = Box::pin(self.client.get_queue_url().queue_name(topic).send()).await;
        let url = found.map_err(classify)?.queue_url;
        let url = url.ok_or_else(|| PublishError::unavailable("its answer lacks the queue's URL"))?;
        self.urls.lock().insert(topic.to_owned(), url.clone());
        Ok(url)
    }
}

impl Publisher for Sqs {
    async fn publish(&self, event: &Outgoing) -> Result<(), PublishError> {
        // Convert the event, and look up the queue that its topic names.
        let entry = entry(event)?;
        let url = self.url(event.topic()).await?;

        // First try to send it in one request with the events of concurrent calls.
        match self.batches.send(&self.client, &url, &entry).await {
            Ok(true) => return Ok(()),
            // The error is not about any event's content, so sending this one alone would not help.
            Err(error) if !is_refusal(&*error) => return Err(PublishError::unavailable(error)),
            // The batch did not deliver the event, or had no other event. Send it in a request of its own, so that a
            // refusal is certainly about this event.
            Ok(false) | Err(_) => {}
        }

        let request = self.client.send_message().queue_url(url);
        let request = request
            .message_body(entry.message_body)
            .set_message_attributes(entry.message_attributes)
            .set_message_group_id(entry.message_group_id)
            .set_message_deduplication_id(entry.message_deduplication_id);
        let id = Box::pin(request.send()).await.map_err(classify)?.message_id;
        id.map(drop)
            .ok_or_else(|| PublishError::unavailable("its answer lacks the message's id"))
    }

    /// No event is refused because of another one: if it fails in a batch, it is sent again in a request of its own.
    fn isolates_refusals(&self) -> bool {
        true
    }

    fn check_settings(&self) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        match self.client.config().region() {
            Some(_) => Ok(()),
            None => Err("the client has no region; set `AWS_REGION`".into()),
        }
    }
}

fn entry(event: &Outgoing) -> Result<SendMessageBatchRequestEntry, PublishError> {
    // On a FIFO queue, the event's id is the deduplication id. It is also the group of an event without a key, since
    // such a queue requires a group.
    let is_fifo = event.topic().ends_with(FIFO);
    let fifo_id = if is_fifo { Some(event.id()) } else { None };
    let entry = SendMessageBatchRequestEntry::builder()
        .id(event.id())
        .message_body(body(event)?)
        .set_message_attributes(Some(attributes(event)?))
        .set_message_group_id(event.key().or(fifo_id).map(group))
        .set_message_deduplication_id(fifo_id.map(str::to_owned));
    entry.build().map_err(PublishError::refused)
}

/// Returns the payload as text, or refuses it if SQS would:
/// <https://docs.aws.amazon.com/AWSSimpleQueueService/latest/APIReference/API_SendMessage.html>
fn body(event: &Outgoing) -> Result<&str, PublishError> {
    let is_allowed = |char| matches!(char, '\t' | '\n' | '\r' | ' '..='\u{FFFD}' | '\u{10000}'..);
    let text = str::from_utf8(event.payload()).ok();
    text.filter(|text| !text.is_empty() && text.chars().all(is_allowed)).ok_or_else(|| {
        PublishError::refused("SQS only takes text that is not empty and has no control characters; encode the payload, for example in Base64")
    })
}

/// Converts the event's headers to message attributes. Headers that do not fit, or whose names SQS forbids, are packed
/// into one attribute.
fn attributes(event: &Outgoing) -> Result<HashMap<String, MessageAttributeValue>, PublishError> {
    let all = headers::for_sqs(event).map(|(name, value)| (name.into_owned(), value.to_owned()));
    let (mut own, mut rest): (Vec<_>, Vec<_>) = all.partition(|(name, _)| is_attribute(name));
    if own.len() > MOST_ATTRIBUTES || !rest.is_empty() {
        rest.extend(own.split_off(own.len().min(MOST_ATTRIBUTES - 1)));
        let packed = serde_json::to_string(&BTreeMap::from_iter(rest));
        own.push((PACKED.to_owned(), packed.map_err(PublishError::refused)?));
    }

    let attribute = |(name, value)| {
        let value = MessageAttributeValue::builder().data_type("String").string_value(value);
        Ok((name, value.build().map_err(PublishError::refused)?))
    };
    own.into_iter().map(attribute).collect()
}

/// Whether SQS accepts this name for a message attribute:
/// <https://docs.aws.amazon.com/AWSSimpleQueueService/latest/SQSDeveloperGuide/sqs-message-metadata.html>
fn is_attribute(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    !name.split('.').any(str::is_empty) && !name.starts_with("aws.") && !name.starts_with("amazon.")
}

/// Returns the `MessageGroupId` for a key: the key itself, or a digest if SQS would not accept it. This mapping must
/// never change, or a key's new events would overtake those in the queue.
fn group(key: &str) -> String {
    if key.len() <= LONGEST_GROUP && key.bytes().all(|byte| byte.is_ascii_graphic()) {
        return key.to_owned();
    }
    let digest = Sha256::digest(key).into_iter().take(16);
    format!("{:032x}", digest.fold(0, |bits, byte| bits << 8 | u128::from(byte)))
}

fn is_refusal(error: &impl ProvideErrorMetadata) -> bool {
    error.code().is_some_and(|code| REFUSALS.contains(&code))
}

fn classify(error: impl ProvideErrorMetadata + Error + Send + Sync + 'static) -> PublishError {
    if is_refusal(&error) {
        PublishError::refused(error)
    } else {
        PublishError::unavailable(error)
    }
}

/// Leaves out the client, which has credentials.
impl fmt::Debug for Sqs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sqs").finish_non_exhaustive()
    }
}
