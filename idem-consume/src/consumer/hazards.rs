//! Warns about ids, orders, envelopes and handlers that can silently lose messages or apply them twice, without any
//! dead letter.

use std::error::Error as StdError;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use idem::internal::decode;
use idem::internal::{is_nil_uuid, split_sender};
use sqlx::error::DatabaseError;

use crate::brokers::Broker;
use crate::health::finding::Finding;
use crate::message::id::{Headers, Id};
use crate::message::order::Order;
use crate::message::reader::{OpenEnvelope, Reader};

/// Each envelope, and the fields by which it is recognised.
const ENVELOPES: [(&str, [&str; 2]); 3] = [
    ("CloudEvents", CLOUD_EVENT),
    ("Sns", ["/TopicArn", "/Message"]),
    ("MassTransit", ["/messageType/0", "/message"]),
];
const CLOUD_EVENT: [&str; 2] = ["/specversion", "/source"];

const SWITCH: &str = "use `Id::Envelope` in a service. If messages have already been processed, keep the current `Id`, \
    and add `switch_id(Id::Envelope, TIME)`";

/// Returns a warning if the consumer's `Id` is unsafe with its order or its envelope. This needs no message.
pub(crate) fn check_settings(consumer: &str, reader: &Reader) -> Option<Finding> {
    let id = reader.newest_id();
    if id.is_cloud_events_header() {
        return Some(without_source(consumer, id));
    }

    let (fault, remedy) = match (id, &reader.order) {
        (Id::Position, _) if reader.envelope.is_some() => (
            "differs between copies of the same envelope, so a duplicate is not recognised and takes effect again",
            SWITCH,
        ),
        (Id::Field(name), Order::Field(other)) | (Id::Header(name), Order::Header(other)) if name == other => (
            "is both the id and the ordering key. A handler whose key is the id therefore skips all but the first \
             message with each ordering key",
            "use an id that differs between messages. That is not needed if each handler has another key or a \
             `version`",
        ),
        _ => return None,
    };
    Some(id_warning(consumer, id, fault, remedy))
}

/// The warning about an `Id` that reads the attribute `id` of CloudEvents.
pub(crate) fn without_source(consumer: &str, id: &Id) -> Finding {
    let fault = "reads the `id` of a CloudEvent, which is only unique within its `source`; if two sources use one id, \
                 the second event is lost";
    id_warning(consumer, id, fault, SWITCH)
}

fn id_warning(consumer: &str, id: &Id, fault: &str, remedy: &str) -> Finding {
    Finding::warning("id", format!("`Id::{id:?}` of `{consumer}` {fault}"), remedy)
}

/// Returns a warning if a message's id is the nil UUID. Unlike `null`, it may be a real id, so its duplicates are no error.
pub(crate) fn nil_id(consumer: &str, topic: &[u8], id: &str) -> Option<Finding> {
    let (sender, _) = split_sender(str::from_utf8(topic).unwrap_or_default());
    if !is_nil_uuid(sender, id) {
        return None;
    }
    let what =
        format!("a message of `{consumer}` has the id `{id}`; all further ones with that id count as duplicates");
    let remedy = "have the producer give each message its own id, and send these again";
    Some(Finding::warning("id", what, remedy))
}

/// Returns a warning if the consumer switches its `Id` at a certain time, but this envelope has no time to compare.
pub(crate) fn undated(consumer: &str, reader: &Reader, opened: Option<&OpenEnvelope>) -> Option<Finding> {
    if reader.switch.is_none() || opened?.time.is_some() {
        return None;
    }

    let what = format!(
        "an envelope from the source `{consumer}` has no valid time, so its message still gets the old id despite \
         `switch_id`"
    );
    let remedy = "change the producer to put a time on each new message, in RFC 3339 format";
    Some(Finding::warning("id", what, remedy))
}

/// Returns a warning if a message lacks the field or header that the consumer orders by. `lane` is the message's
/// ordering key, which is empty in that case.
pub(crate) fn unordered(consumer: &str, order: &Order, lane: Option<&[u8]>) -> Option<Finding> {
    if !lane?.is_empty() {
        return None;
    }
    let remedy = match order {
        Order::Field(_) | Order::Header(_) => {
            "correct the name in `Order`, or change the producer to always send that value. If such messages need no \
             order, use `Order::with`, and return `Ok(None)` for them"
        }
        Order::With(_) => {
            "check why the closure has failed or returned an empty key, and return `Ok(None)` for a message that needs \
             no order"
        }
        Order::Any | Order::Key | Order::EventKey => return None,
    };

    let what = format!(
        "`Order::{order:?}` finds no value in a message from the source `{consumer}`. All such messages run one at a \
         time, and may overtake the others"
    );
    Some(Finding::warning("order", what, remedy))
}

/// Finds a consumer that has an order on a queue which cannot keep it among several processes.
pub(crate) fn unordered_queue(consumer: &str, id: &Id, order: &Order, broker: &dyn Broker) -> Option<Finding> {
    if *order == Order::Any {
        return None;
    }
    let alternative = broker.ordered_alternative()?;
    let what = format!(
        "the source `{consumer}` is meant to keep the order for each ordering key, but the queue `{}` only keeps it \
         within one process. Replicas, deploys and reconnections can reorder its messages",
        broker.capabilities().queue
    );
    let remedy = format!("{alternative}. {}", without_order(consumer, id));
    Some(Finding::warning("order", what, &remedy))
}

/// Says how to turn a consumer's order off, and keep its name.
pub(crate) fn without_order(consumer: &str, id: &Id) -> String {
    format!(
        "If the order does not matter, use `Consumer::new({consumer:?}, queue, Id::{id:?}).order(Order::Any)`, with `broker_with` in \
         place of `broker`"
    )
}

/// Returns a warning if this message shows that `id` reads an ambiguous value. This parses the payload several times,
/// so call it only for a sample of the messages.
pub(crate) fn check_payload(
    consumer: &str,
    id: &Id,
    payload: &[u8],
    headers: &Headers,
    opened: Option<&OpenEnvelope>,
) -> Option<Finding> {
    // A CloudEvent's `id` is unique only together with its `source`, so warn if it is used alone.
    let inner = opened.map_or(payload, |opened| opened.payload(payload));
    if *id == Id::Field("/id") && (has_all(payload, CLOUD_EVENT) || has_all(inner, CLOUD_EVENT)) {
        return Some(without_source(consumer, id));
    }

    // Skip the remaining check for an `Id::With` closure. The check reads the id from the message inside the envelope
    // too, and a closure that was written for the envelope alone could panic at that.
    if matches!(id, Id::With(_)) {
        return None;
    }

    // Warn if the id can be read both from the envelope and from the message inside, with different results.
    let inner_id = opened?.inside(id, payload, headers).ok()?;
    let outer_id = id.value(payload, headers).ok()?;
    if inner_id == outer_id {
        return None;
    }

    let fault = "finds one value outside the envelope and another inside. The one outside is used as the id";
    let remedy = "if the inner value is the one that identifies the message, add `switch_id(Id::inside(…), TIME)`";
    Some(id_warning(consumer, id, fault, remedy))
}

/// Returns a warning if the payload looks like a known envelope, for routes that expect none. This parses the payload
/// several times, so call it only for a sample of the messages.
pub(crate) fn unopened(consumer: &str, payload: &[u8]) -> Option<Finding> {
    let (name, _) = ENVELOPES.iter().find(|(_, fields)| has_all(payload, *fields))?;
    let what = format!(
        "a message of `{consumer}` is in an envelope that is not opened; a type whose fields are all optional decodes \
         from it without an error, and without its data"
    );
    let remedy = format!("call `envelope(Envelope::{name})` on the routes, unless the handlers expect the envelope");
    Some(Finding::warning("envelope", what, &remedy))
}

/// Returns a warning if a handler's error shows that its transaction ended before its body did.
pub(crate) fn lost_transaction(handler: &str, error: &(dyn StdError + 'static)) -> Option<Finding> {
    const READ_ONLY_TRANSACTION: &str = "25006";
    let is_lost = match idem::Error::find(error) {
        Some(error) => matches!(
            error,
            idem::Error::TransactionLost(_) | idem::Error::ClaimCommitted { .. }
        ),
        // Take a "read-only transaction" error as a sign that the transaction has ended. The handler's own transaction
        // cannot be read-only, since it wrote the claim. On MySQL, idem provokes this error for writes outside that
        // transaction: for DDL, which has committed implicitly by then, and for any later write.
        None => std::iter::successors(Some(error), |error| (*error).source())
            .filter_map(|cause| cause.downcast_ref::<Box<dyn DatabaseError>>()?.code())
            .any(|code| code == READ_ONLY_TRANSACTION),
    };
    if !is_lost {
        return None;
    }

    let what = format!(
        "the transaction of `{handler}` seems to have ended while the handler was still running. If the handler or a \
         stored procedure ended it, later writes may be missing, or a message may be applied twice"
    );
    let remedy = "check what the handler wrote to the database. Remove any COMMIT, ROLLBACK or nested `begin()` from \
        it, and on MySQL and MariaDB also any DDL, such as TRUNCATE, and any START TRANSACTION or COMMIT in the \
        procedures that it calls. Return database errors with `?`";
    Some(Finding::warning("transaction", what, remedy))
}

/// Whether the JSON payload has a value at each of these pointers.
fn has_all(payload: &[u8], pointers: [&str; 2]) -> bool {
    pointers
        .iter()
        .all(|pointer| matches!(decode::field(payload, &[], pointer), Ok(Some(_))))
}

/// Selects a consumer's first 32 messages, for checks that are too slow to run on every message.
#[derive(Default)]
pub(crate) struct Sample(AtomicUsize);

impl Sample {
    const SIZE: usize = 32;

    /// Counts a message, and returns whether it belongs to the sample.
    pub(crate) fn takes_next(&self) -> bool {
        self.0.load(Relaxed) < Self::SIZE && self.0.fetch_add(1, Relaxed) < Self::SIZE
    }
}
