//! The interface through which a delivery stores its message in the database, so that a handler can get it later.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use futures_util::future::BoxFuture;
use idem::Received;
use idem::failures::ID_HEADER;
use idem::internal::decode::exact_header;
use idem::internal::{EndedCall, FirstCopy};

use crate::delivery::replicas::Recipient;
use crate::delivery::result::LaggingCall;
use crate::delivery::state::Wait;

/// Keeps messages in the database for handlers that get them later. A message becomes either a *copy*, which is a row
/// in the inbox table for one handler, or a dead letter that is marked for replay.
pub(crate) trait Store: Send + Sync {
    /// Stores the message for its handlers, in one transaction. After an error, it may or may not have been stored.
    fn put<'a>(&'a self, parcel: Parcel<'a>) -> BoxFuture<'a, Result<(), String>>;

    /// Whether the inbox takes the copy of a message that only waits because its handler is busy.
    fn has_room_for_backlog(&self) -> bool;

    /// Returns each handler's oldest waiting inbox row with this ordering key, in the order of `handlers`.
    fn first_copies<'a>(
        &'a self,
        key: &'a [u8],
        handlers: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<Option<FirstCopy>>, String>>;

    /// Searches the messages with one ordering key that wait in the inbox for one handler. Returns whether another
    /// handler, `search.caller`, has to wait for any of them.
    fn finds<'a>(&'a self, search: Search<'a>) -> BoxFuture<'a, Result<bool, String>>;

    /// Returns the first few messages with this ordering key that the inbox has accepted and not yet acknowledged. This
    /// only serves a warning, so it may return none instead.
    fn next_messages<'a>(&'a self, _key: &'a [u8]) -> BoxFuture<'a, Vec<Received>> {
        Box::pin(async { Vec::new() })
    }

    /// Registers a check that runs once the inbox row at `position` has been updated or deleted. `watch` names one
    /// handler's queue of rows for one key. If the first row of that queue has changed by then, the key's rows that
    /// were waiting for that handler become due.
    fn watch(&self, position: i64, watch: Watch);

    /// Stops fetching this handler's rows from the inbox for a few seconds, beginning `after` this time. Otherwise this
    /// process could keep taking a row away from a process that can deliver it.
    fn leave_to_others(&self, handler: &str, after: Duration);
}

/// Keeps a finished message. After an error, it may or may not have been stored.
pub(crate) type Keep = Arc<dyn Fn(Finished<'_>) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// A message that is about to be acknowledged, or a dead letter whose replay has succeeded.
pub(crate) struct Finished<'a> {
    pub(crate) message: &'a Received,
    /// The key that orders the message.
    pub(crate) key: Option<&'a [u8]>,
    pub(crate) is_ignored: bool,
    /// `None` for a payload that an operator has corrected.
    pub(crate) sent: Option<SystemTime>,
    pub(crate) arrived: Instant,
    pub(crate) calls: Vec<EndedCall>,
}

/// A message on its way into the [`Store`].
pub(crate) struct Parcel<'a> {
    pub(crate) message: &'a Received,
    pub(crate) sent: SystemTime,
    /// The key that orders the message.
    pub(crate) key: Option<&'a [u8]>,
    pub(crate) purpose: Purpose<'a>,
}

/// Why a message is stored.
pub(crate) enum Purpose<'a> {
    /// This consumer calls these handlers later, from rows in the inbox, whose ids are in this order. Storing fails if the
    /// message is too large or the inbox is full.
    Wait(Vec<NewCopy>),
    /// A lagging handler's call is running. Its row is leased to this process, and is delivered together with the call.
    Running { call: LaggingCall, attempt: u32 },
    /// The handler is paused, or only another running version of the service has it. The message is stored in the inbox
    /// if the handler has one and the message fits, and otherwise as a dead letter that is marked for replay.
    HandOver(&'a Recipient),
}

/// One handler's reason to wait in the inbox.
#[derive(Debug)]
pub(crate) struct NewCopy {
    /// The handler's `consumer`.
    pub(crate) handler: &'static str,
    pub(crate) wait: Wait,
    /// The handler's last error, unless it was not called.
    pub(crate) error: Option<String>,
}

impl Parcel<'_> {
    /// The key under which the message's copies are stored.
    pub(crate) fn lane_key(&self) -> Cow<'_, [u8]> {
        match self.key {
            Some(key) => Cow::Borrowed(key),
            None => Cow::Owned(key_of_message(self.message)),
        }
    }
}

/// Returns a key for a message that has no ordering key, by which its copies find each other. It has the beginning of the
/// payload too, so that different messages with the same id do not wait for each other.
pub(crate) fn key_of_message(message: &Received) -> Vec<u8> {
    let id = exact_header(message.headers(), ID_HEADER).unwrap_or_default();
    let payload = message.payload();
    [b"\0message\0", id, b"\0", &payload[..payload.len().min(1024)]].concat()
}

/// A search through the messages with one ordering key that wait in the inbox for one handler. It looks for a message
/// that another handler must not overtake.
pub(crate) struct Search<'a> {
    pub(crate) key: &'a [u8],
    /// The handler whose inbox rows are read.
    pub(crate) lane_of: &'a str,
    /// The id of that handler's first row with this key.
    pub(crate) first: i64,
    /// The row id of the caller's own message, if that comes from the inbox. Later rows do not count.
    pub(crate) before: Option<i64>,
    /// The handler that may have to wait.
    pub(crate) caller: &'a str,
    /// Returns whether the caller has to wait for this message. For one caller, the answer depends only on the message.
    pub(crate) is_in_the_way: &'a (dyn Fn(&Received) -> bool + Sync),
}

/// A snapshot of one handler's queue of inbox rows for one ordering key, to find out later whether its first row has
/// changed.
pub(crate) struct Watch {
    pub(crate) key: Vec<u8>,
    /// The handler whose queue this is.
    pub(crate) lane_of: String,
    pub(crate) first: FirstCopy,
    /// All handlers for which messages with this key may wait in the inbox.
    pub(crate) handlers: Vec<String>,
}
