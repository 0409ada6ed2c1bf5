//! The one interface through which a delivery stores its message for a handler.

use std::time::SystemTime;

use futures_util::future::BoxFuture;
use idem::Received;

use crate::delivery::state::Wait;

/// Where a service keeps messages for their handlers: as copies in the inbox, or as dead letters that are marked for replay.
pub(crate) trait Store: Send + Sync {
    /// Stores the message for its handler. After an error, it may or may not have been stored.
    fn put<'a>(&'a self, parcel: Parcel<'a>) -> BoxFuture<'a, Result<(), String>>;

    /// Those of the handlers for which the inbox has a copy with this key.
    fn handlers_with_copies<'a>(
        &'a self,
        key: &'a [u8],
        handlers: &'a [&'static str],
    ) -> BoxFuture<'a, Result<Vec<&'static str>, String>>;

    /// Takes none of the handler's copies for a while. Otherwise this process could keep taking one from the version that
    /// has to deliver it.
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
        /// The other version's way of reading types, if only that version can tell whether the message is for the handler.
        offered_to: Option<&'a str>,
    },
}
