//! Receives, hides and deletes messages, ten to a request.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use aws_sdk_sqs::Client;
use aws_sdk_sqs::types::{
    BatchResultErrorEntry, ChangeMessageVisibilityBatchRequestEntry, DeleteMessageBatchRequestEntry, Message,
    MessageAttributeValue, MessageSystemAttributeName as System,
};
use futures_util::future::try_join_all;

use super::topology::Topology;
use crate::broker::{Incoming, Letter, Session, Terms};
use crate::control::Status;
use crate::error::Error;
use crate::lease::{self, Lender, Loans, Source};

/// SQS refuses to hide a message for more than 12 hours after it was received. The last minute is for slow requests.
pub(super) const CEILING: Duration = Duration::from_mins(12 * 60 - 1);
const BATCH: usize = 10;
/// The header that has the `MessageGroupId`.
const GROUP: &str = "idem-group";
/// The attribute in which `idem-outbox` sends the headers that cannot have their own, as a JSON object.
const PACKED: &str = "idem-headers";

pub(super) async fn open(
    topology: &Topology,
    visibility: Duration,
    prefetch: Option<u16>,
    terms: Terms,
) -> Result<Box<dyn Session>, Error> {
    let url = if topology.declares {
        topology.declare().await?
    } else {
        topology.find().await?
    };
    let settings = topology.settings(&url).await?;
    let queue = Remote {
        client: topology.client.clone(),
        url,
        dead: topology.dead(&settings).await?,
        is_fifo: topology.is_fifo(),
        receives: settings.redrive.map_or(u32::MAX, |redrive| redrive.receives),
        visibility,
        status: Arc::clone(&terms.status),
    };
    Ok(lease::open(
        queue.clone(),
        queue,
        lease::window(prefetch, &terms),
        terms,
    ))
}

#[derive(Clone)]
struct Remote {
    client: Client,
    url: String,
    dead: Option<String>,
    is_fifo: bool,
    receives: u32,
    visibility: Duration,
    status: Arc<Status>,
}

struct Loan {
    handle: Option<String>,
    /// No later than SQS has started the message's 12 hours.
    asked: Instant,
    receives: u32,
    id: Option<String>,
    group: Option<String>,
    attributes: HashMap<String, MessageAttributeValue>,
}

impl Source for Remote {
    type Lender = Self;

    async fn fetch(&mut self, room: usize, loans: &Loans<Self>) -> Result<Vec<Incoming>, Error> {
        let request = self.client.receive_message().queue_url(&self.url);
        let request = request
            .set_max_number_of_messages(room.min(BATCH).try_into().ok())
            .visibility_timeout(seconds(self.visibility))
            // Not the 20 seconds that SQS allows, since a shutdown waits for the answer.
            .wait_time_seconds(seconds(self.visibility / 3).min(5))
            .message_system_attribute_names(System::All)
            .message_attribute_names("All");
        let asked = Instant::now();
        let answer = Box::pin(request.send()).await;
        let messages = answer.map_err(Error::cannot("receive from SQS"))?.messages;
        let messages = messages.into_iter().flatten();
        Ok(messages.map(|message| incoming(message, asked, loans)).collect())
    }
}

fn incoming(message: Message, asked: Instant, loans: &Loans<Remote>) -> Incoming {
    let mut system = message.attributes.unwrap_or_default();
    let receives = system.get(&System::ApproximateReceiveCount);
    let receives = receives.and_then(|count| count.parse::<u32>().ok());
    let sent = system.get(&System::SentTimestamp).and_then(|time| time.parse().ok());
    let sent = sent.and_then(|millis| UNIX_EPOCH.checked_add(Duration::from_millis(millis)));
    let (group, attributes) = (
        system.remove(&System::MessageGroupId),
        message.message_attributes.unwrap_or_default(),
    );
    let bytes = |value: &MessageAttributeValue| match value.binary_value() {
        Some(bytes) => bytes.as_ref().to_vec(),
        None => value.string_value().unwrap_or_default().into(),
    };
    let headers = attributes.iter().map(|(name, value)| (name.clone(), bytes(value)));
    let packed = attributes.get(PACKED).map(bytes).unwrap_or_default();
    let packed: HashMap<String, String> = serde_json::from_slice(&packed).unwrap_or_default();
    let headers = headers.chain(packed.into_iter().map(|(name, value)| (name, value.into())));
    let headers = headers.chain(group.clone().map(|group| (GROUP.to_owned(), group.into())));
    Incoming {
        payload: message.body.unwrap_or_default().into(),
        headers: headers.collect(),
        producer_id: None,
        position: message.message_id.clone(),
        key: Some(group.clone().unwrap_or_default().into()),
        attempt: receives.unwrap_or(1),
        is_redelivered: receives != Some(1),
        sent: sent.unwrap_or_else(SystemTime::now),
        released: loans.terms().released.clone(),
        receipt: loans.lend(Loan {
            handle: message.receipt_handle,
            asked,
            receives: receives.unwrap_or(1),
            id: message.message_id,
            group,
            attributes,
        }),
    }
}

impl Lender for Remote {
    type Loan = Loan;

    fn lease(&self) -> Duration {
        self.visibility
    }

    async fn acknowledge(&self, loans: &[Arc<Loan>]) -> Result<(), Error> {
        const ACTION: &str = "delete messages from SQS";
        let entries = loans.iter().enumerate().map(|(number, loan)| {
            let entry = DeleteMessageBatchRequestEntry::builder().id(number.to_string());
            entry.set_receipt_handle(loan.handle.clone()).build()
        });
        let entries: Vec<_> = entries.collect::<Result<_, _>>().map_err(Error::cannot(ACTION))?;
        let requests = entries.chunks(BATCH).map(|entries| {
            let request = self.client.delete_message_batch().queue_url(&self.url);
            request.set_entries(Some(entries.to_vec())).send()
        });
        let answers = try_join_all(requests).await.map_err(Error::cannot(ACTION))?;
        let failed: Vec<_> = answers.into_iter().flat_map(|answer| answer.failed).collect();
        for _ in &failed {
            self.status.lose_acknowledgement();
        }
        self.report(ACTION, &failed);
        Ok(())
    }

    async fn extend(&self, loans: &[Arc<Loan>]) -> Result<(), Error> {
        self.give_back(loans, self.visibility).await.map(drop)
    }

    /// After its last receive, the redrive policy would take the message, and the table would get no letter.
    fn can_postpone(&self, loan: &Loan, _: Duration) -> bool {
        loan.receives < self.receives
    }

    async fn give_back(&self, loans: &[Arc<Loan>], after: Duration) -> Result<bool, Error> {
        const ACTION: &str = "change the visibility of messages";
        let entries = loans.iter().enumerate().filter_map(|(number, loan)| {
            let left = CEILING.checked_sub(loan.asked.elapsed())?;
            let entry = ChangeMessageVisibilityBatchRequestEntry::builder().id(number.to_string());
            let entry = entry.set_receipt_handle(loan.handle.clone());
            Some(entry.visibility_timeout(seconds(after.min(left))).build())
        });
        let entries: Vec<_> = entries.collect::<Result<_, _>>().map_err(Error::cannot(ACTION))?;
        let requests = entries.chunks(BATCH).map(|entries| {
            let request = self.client.change_message_visibility_batch().queue_url(&self.url);
            request.set_entries(Some(entries.to_vec())).send()
        });
        let answers = try_join_all(requests).await.map_err(Error::cannot(ACTION))?;
        let failed: Vec<_> = answers.into_iter().flat_map(|answer| answer.failed).collect();
        self.report(ACTION, &failed);
        Ok(failed.is_empty())
    }

    async fn forward(&self, loan: &Loan, letter: Letter<'_>) -> Result<(), Error> {
        const ACTION: &str = "send a dead letter to SQS";
        let Some(dead) = &self.dead else {
            return letter.without_route("copy_dead_letters()");
        };
        let copy = self.client.send_message().queue_url(dead);
        let copy = copy
            .message_body(String::from_utf8_lossy(letter.received.payload()))
            .set_message_attributes(Some(loan.attributes.clone()))
            .set_message_group_id(loan.group.clone())
            .set_message_deduplication_id(loan.id.clone().filter(|_| self.is_fifo));
        let reason = MessageAttributeValue::builder().data_type("String");
        let reason = reason
            .string_value(letter.reason)
            .build()
            .map_err(Error::cannot(ACTION))?;
        // With the reason, the copy may have too many attributes, too many bytes, or characters that SQS refuses.
        let explained = copy.clone().message_attributes(Letter::REASON, reason);
        if Box::pin(explained.send()).await.is_err() {
            Box::pin(copy.send()).await.map_err(Error::cannot(ACTION))?;
        }
        Ok(())
    }
}

impl Remote {
    /// A batch is answered with success even if each of its entries has failed.
    fn report(&self, action: &str, failed: &[BatchResultErrorEntry]) {
        if let Some(first) = failed.first() {
            let why = format!("SQS has refused {} of them with `{}`", failed.len(), first.code);
            self.status.report(&Error::cannot(action)(why));
        }
    }
}

/// Rounded up, so that no delay is cut short.
fn seconds(time: Duration) -> i32 {
    time.as_millis().div_ceil(1000).try_into().unwrap_or(i32::MAX)
}
