//! The interface through which a delivery stores its message in the database, so that a handler can get it later.

use std::time::SystemTime;

use futures_util::future::BoxFuture;
use idem::Received;
use idem::inbox::FirstCopy;

use crate::delivery::state::Wait;

/// Keeps messages in the database for handlers that get them later. A message becomes either a *copy*, which is a row
/// in the inbox table for one handler, or a dead letter that is marked for replay.
pub(crate) trait Store: Send + Sync {
    /// Stores the message for its handler. After an error, it may or may not have been stored.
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

    /// Stops fetching this handler's rows from the inbox for a while. Otherwise this process could keep taking a row
    /// away from the version of the service that has to deliver it.
    fn leave_to_others(&self, handler: &str);
}

/// A message on its way into the [`Store`].
pub(crate) struct Parcel<'a> {
    /// The handler's `consumer`.
    pub(crate) handler: &'a str,
    pub(crate) message: &'a Received,
    pub(crate) sent: SystemTime,
    /// The key that orders the message.
    pub(crate) key: Option<&'a [u8]>,
    pub(crate) purpose: Purpose<'a>,
}

/// Why a message is stored.
#[derive(Debug)]
pub(crate) enum Purpose<'a> {
    /// This consumer retries the handler later, from a row in the inbox. Storing fails if the message is too large or
    /// the inbox is full.
    Wait {
        wait: Wait,
        /// The handler's last error, unless it was not called.
        error: Option<&'a str>,
    },
    /// The handler is paused, or only another running version of the service has it. The message is stored in the inbox
    /// if the handler has one and the message fits, and otherwise as a dead letter that is marked for replay.
    HandOver {
        has_inbox: bool,
        /// How the other version finds a message's type, if only that version can tell whether the message is for the
        /// handler.
        offered_to: Option<&'a str>,
    },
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
    pub(crate) caller: &'static str,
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
