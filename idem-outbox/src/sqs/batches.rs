//! Gathers the messages of concurrent calls into batches, since the quotas of a FIFO queue count requests.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use aws_sdk_sqs::Client;
use aws_sdk_sqs::error::SdkError;
use aws_sdk_sqs::operation::send_message_batch::{SendMessageBatchError, SendMessageBatchOutput};
use aws_sdk_sqs::types::SendMessageBatchRequestEntry as Entry;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared, WeakShared};
use parking_lot::Mutex;
use tokio::time::sleep;

const MOST_ENTRIES: usize = 10;
/// The most bytes in a batch. SQS takes 1 MiB today, but its emulators may still have this earlier limit.
const MOST_BYTES: usize = 256 << 10;

/// How long a batch waits for more messages. Batches that are not full then make at most 200 requests a second, of the
/// 300 that a FIFO queue allows.
const LINGER: Duration = Duration::from_millis(5);

/// The result of a batch's request. `None` if the batch had only one message, which its caller then sends by itself.
type Answer = Option<Result<Arc<SendMessageBatchOutput>, Arc<SdkError<SendMessageBatchError>>>>;
type Request = BoxFuture<'static, Answer>;

/// The newest batch of each queue, by its URL.
#[derive(Default)]
pub(super) struct Batches(Mutex<HashMap<String, Batch>>);

/// One batch of messages for a queue. No task is spawned for it: its callers poll the shared request, which is
/// cancelled when all of them are dropped.
struct Batch {
    /// The messages gathered so far. `None` once the request has started, after which no message can join.
    entries: Arc<Mutex<Option<Vec<Entry>>>>,
    request: Option<WeakShared<Request>>,
}

impl Batches {
    /// Sends the message in a batch. Returns `Ok(false)` if SQS did not confirm this entry or no other message joined
    /// the batch, and an error if the whole request failed.
    pub(super) async fn send(
        &self,
        client: &Client,
        url: &str,
        entry: &Entry,
    ) -> Result<bool, Arc<SdkError<SendMessageBatchError>>> {
        let (id, request) = self.join(client, url, entry);
        match request.await {
            None => Ok(false),
            Some(Ok(answer)) => Ok(answer.successful.iter().any(|confirmed| confirmed.id == id)),
            Some(Err(error)) => Err(error),
        }
    }

    /// Adds the entry to the queue's open batch, or starts a new batch. Returns the entry's id within the batch, and
    /// the future that sends the batch, which all its callers share. That future yields `None` without sending anything
    /// if no second entry has joined, and the caller then sends its entry alone.
    fn join(&self, client: &Client, url: &str, entry: &Entry) -> (String, Shared<Request>) {
        let mut batches = self.0.lock();
        let mut entry = entry.clone();

        // Join the newest batch if a caller still waits for it, it has not been sent (`entries` is `Some`), and it has
        // room.
        if let Some(batch) = batches.get(url)
            && let Some(request) = batch.request.as_ref().and_then(WeakShared::upgrade)
            && let Some(entries) = &mut *batch.entries.lock()
            && entries.len() < MOST_ENTRIES
            && entries.iter().chain([&entry]).map(size).sum::<usize>() <= MOST_BYTES
        {
            let id = entries.len().to_string();
            entry.id.clone_from(&id);
            entries.push(entry);
            return (id, request);
        }

        // There is no open batch with room, so start one.
        let id = "0".to_owned();
        entry.id.clone_from(&id);
        let entries = Arc::new(Mutex::new(Some(vec![entry])));
        let gathered = Arc::clone(&entries);
        let builder = client.send_message_batch().queue_url(url);
        let request = async move {
            // Wait a moment for more entries. Taking them closes the batch.
            sleep(LINGER).await;
            let entries = gathered.lock().take().filter(|entries| entries.len() > 1)?;
            let answer = Box::pin(builder.set_entries(Some(entries)).send()).await;
            Some(answer.map(Arc::new).map_err(Arc::new))
        };

        // Store only a weak reference, so that the request is cancelled if all its callers are dropped.
        let shared = request.boxed().shared();
        let request = shared.downgrade();
        batches.insert(url.to_owned(), Batch { entries, request });
        (id, shared)
    }
}

/// The bytes that SQS counts: the body, and the name, type and value of each attribute.
fn size(entry: &Entry) -> usize {
    let attributes = entry.message_attributes.iter().flatten();
    let sizes =
        attributes.map(|(name, value)| name.len() + value.data_type.len() + value.string_value().map_or(0, str::len));
    entry.message_body.len() + sizes.sum::<usize>()
}
