//! Finds ids, orders, envelopes and handlers that leave no dead letter, but lose messages or apply them twice.

use std::error::Error as StdError;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use idem::decode;
use sqlx::error::DatabaseError;

use crate::consumer::doctor::Finding;
use crate::message::id::{Headers, Id, Order};
use crate::message::reader::{Opened, Reader};

/// What producers send when they forget to set an id.
const PLACEHOLDERS: [&str; 5] = [
    "null",
    "None",
    "undefined",
    "[object Object]",
    "00000000-0000-0000-0000-000000000000",
];

/// Each envelope, and the fields by which it is recognised.
const ENVELOPES: [(&str, [&str; 2]); 3] = [
    ("CloudEvents", CLOUD_EVENT),
    ("Sns", ["/TopicArn", "/Message"]),
    ("MassTransit", ["/messageType/0", "/message"]),
];
const CLOUD_EVENT: [&str; 2] = ["/specversion", "/source"];

const SWITCH: &str = "use `Id::Envelope` in a service; if messages have been processed already, keep the present `Id` \
                      and add `switch_id(Id::Envelope, TIME)`";

/// What the settings alone show.
pub(crate) fn of_settings(consumer: &str, reader: &Reader) -> Option<Finding> {
    let id = reader.newest_id();
    let (fault, remedy) = match (id, &reader.order) {
        _ if id.is_cloud_events_header() => return Some(without_source(consumer, id)),
        (Id::Position, _) if reader.envelope.is_some() => (
            "differs between copies of one envelope, so each copy takes effect",
            SWITCH,
        ),
        (Id::Field(name), Order::Field(other)) | (Id::Header(name), Order::Header(other)) if name == other => (
            "is both the id and the order, so a handler whose key is the id skips all but the first message of each sequence",
            "use an id that differs between messages, unless each handler has another key or a `version`",
        ),
        _ => return None,
    };
    Some(of_id(consumer, id, fault, remedy))
}

/// The warning about an `Id` that reads the attribute `id` of CloudEvents.
pub(crate) fn without_source(consumer: &str, id: &Id) -> Finding {
    let fault = "reads the `id` of a CloudEvent, which is only unique within its `source`; if two sources use one id, \
                 the second event is lost";
    of_id(consumer, id, fault, SWITCH)
}

fn of_id(consumer: &str, id: &Id, fault: &str, remedy: &str) -> Finding {
    Finding::warning("id", format!("`Id::{id:?}` of `{consumer}` {fault}"), remedy)
}

pub(crate) fn placeholder(consumer: &str, id: &str) -> Option<Finding> {
    PLACEHOLDERS.contains(&id).then(|| {
        let what =
            format!("a message of `{consumer}` has the id `{id}`; all further ones with that id count as duplicates");
        Finding::warning(
            "id",
            what,
            "have the producer give each message its own id, and send these again",
        )
    })
}

pub(crate) fn undated(consumer: &str, reader: &Reader, opened: Option<&Opened>) -> Option<Finding> {
    (reader.switch.is_some() && opened?.time.is_none()).then(|| {
        let what = format!("an envelope of `{consumer}` has no valid time, so it keeps the old id despite `switch_id`");
        Finding::warning(
            "id",
            what,
            "have the producer date each new message, in RFC 3339 format",
        )
    })
}

pub(crate) fn unordered(consumer: &str, order: &Order, lane: Option<&[u8]>) -> Option<Finding> {
    (matches!(order, Order::Field(_) | Order::Header(_)) && lane?.is_empty()).then(|| {
        let what = format!(
            "`Order::{order:?}` finds nothing in a message of `{consumer}`; all such messages run one at a time, and \
             may overtake the others"
        );
        Finding::warning(
            "order",
            what,
            "correct the name, or have the producer always send that value",
        )
    })
}

/// What a payload shows about the id. This parses it several times, so it is only for a sample of the messages.
pub(crate) fn of_payload(
    consumer: &str,
    id: &Id,
    payload: &[u8],
    headers: &Headers,
    opened: Option<&Opened>,
) -> Option<Finding> {
    let inner = opened.map_or(payload, |opened| opened.payload(payload));
    if *id == Id::Field("/id") && (has_all(payload, CLOUD_EVENT) || has_all(inner, CLOUD_EVENT)) {
        return Some(without_source(consumer, id));
    }
    // A closure may be written for the envelope alone, and panic at anything else.
    let opened = opened.filter(|_| !matches!(id, Id::With(_)))?;
    (opened.inside(id, payload, headers).ok()? != id.value(payload, headers).ok()?).then(|| {
        let fault = "finds one value outside the envelope and another inside, and uses the one outside";
        of_id(
            consumer,
            id,
            fault,
            "if the inner one identifies the message, add `switch_id(Id::inside(…), TIME)`",
        )
    })
}

/// The warning for a payload that is an envelope, although its routes expect none. Only for a sample, too.
pub(crate) fn unopened(consumer: &str, payload: &[u8]) -> Option<Finding> {
    let (name, _) = ENVELOPES.iter().find(|(_, fields)| has_all(payload, *fields))?;
    let what = format!(
        "a message of `{consumer}` is in an envelope that is not opened; a type whose fields are all optional decodes \
         from it without an error, and without its data"
    );
    let remedy = format!("call `envelope(Envelope::{name})` on the routes, unless the handlers expect the envelope");
    Some(Finding::warning("envelope", what, &remedy))
}

/// The warning for a handler's error which shows that its transaction ended before its body did.
pub(crate) fn lost_transaction(handler: &str, error: &(dyn StdError + 'static)) -> Option<Finding> {
    const READ_ONLY_TRANSACTION: &str = "25006";
    let is_lost = match idem::Error::find(error) {
        Some(error) => matches!(error, idem::Error::TransactionLost(_)),
        // The claim was written, so the transaction was not read-only. On MySQL, the write guard gives this error to
        // DDL, which has committed by then, and to any later write.
        None => std::iter::successors(Some(error), |error| (*error).source())
            .filter_map(|cause| cause.downcast_ref::<Box<dyn DatabaseError>>()?.code())
            .any(|code| code == READ_ONLY_TRANSACTION),
    };
    let what = format!(
        "the transaction of `{handler}` seems to have ended before its body did; if the body ended it, a message may \
         be applied in part, or twice"
    );
    let remedy = "check what the handler has written; remove any COMMIT, ROLLBACK or nested `begin()` from it, and on \
                  MySQL and MariaDB any DDL, such as TRUNCATE; return database errors with `?`";
    is_lost.then(|| Finding::warning("transaction", what, remedy))
}

fn has_all(payload: &[u8], pointers: [&str; 2]) -> bool {
    pointers
        .iter()
        .all(|pointer| matches!(decode::field(payload, &[], pointer), Ok(Some(_))))
}

/// Picks the first messages of a consumer, for the checks that would slow it down.
#[derive(Default)]
pub(crate) struct Sample(AtomicUsize);

impl Sample {
    const SIZE: usize = 32;

    pub(crate) fn takes_next(&self) -> bool {
        self.0.load(Relaxed) < Self::SIZE && self.0.fetch_add(1, Relaxed) < Self::SIZE
    }
}
