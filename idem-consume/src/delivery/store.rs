//! The one interface through which a delivery stores its message for a handler.

use std::time::SystemTime;

use futures_util::future::BoxFuture;
use idem::Received;
use idem::inbox::FirstCopy;

use crate::delivery::state::Wait;

/// Where a service keeps messages for their handlers: as copies in the inbox, or as dead letters that are marked for replay.
pub(crate) trait Store: Send + Sync {
    /// Stores the message for its handler. After an error, it may or may not have been stored.
    fn put<'a>(&'a self, parcel: Parcel<'a>) -> BoxFuture<'a, Result<(), String>>;

    /// Returns each handler's oldest copy with this key, in the order of `handlers`.
    fn first_copies<'a>(
        &'a self,
        key: &'a [u8],
        handlers: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<Option<FirstCopy>>, String>>;

    /// Returns whether any of one handler's copies of a key blocks the caller, as `search` defines it.
    fn finds<'a>(&'a self, search: Search<'a>) -> BoxFuture<'a, Result<bool, String>>;

    /// Arranges for a lane to be checked again once the copy at this position is settled. If the lane's first copy has
    /// changed by then, the key's copies that wait for another handler become due.
    fn watch(&self, position: i64, watch: Watch);

    /// Stops fetching the handler's copies for a while. Otherwise this process could keep taking a copy away from the
    /// version that has to deliver it.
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
    /// This consumer calls the handler later. The message becomes a copy, unless it is too large or the inbox is full.
    Wait {
        wait: Wait,
        /// The handler's last error, unless it was not called.
        error: Option<&'a str>,
    },
    /// Another version has the handler, or it is paused. The message becomes a copy if the handler has an inbox and the
    /// message fits into it, and otherwise a marked dead letter.
    HandOver {
        has_inbox: bool,
        /// How the other version finds a message's type, if only that version can tell whether the message is for the
        /// handler.
        offered_to: Option<&'a str>,
    },
}

/// A search through one handler's copies of a key, for a copy that another handler's call has to wait for.
pub(crate) struct Search<'a> {
    pub(crate) key: &'a [u8],
    /// The handler whose copies are read.
    pub(crate) lane_of: &'a str,
    /// The position of its first copy.
    pub(crate) first: i64,
    /// The position of the caller's own copy, if it has one. Later copies do not count.
    pub(crate) before: Option<i64>,
    /// The handler that may have to wait.
    pub(crate) caller: &'static str,
    /// Returns whether the caller has to wait for this copy. For one caller, the answer depends only on the message.
    pub(crate) is_in_the_way: &'a (dyn Fn(&Received) -> bool + Sync),
}

/// A snapshot of a lane (one handler's copies of one key), to find out later whether its first copy has changed.
pub(crate) struct Watch {
    pub(crate) key: Vec<u8>,
    /// The handler whose lane it is.
    pub(crate) lane_of: String,
    pub(crate) first: FirstCopy,
    /// All handlers that may have copies of the key.
    pub(crate) handlers: Vec<String>,
}
