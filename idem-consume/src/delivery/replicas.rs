//! What a delivery needs to know about the other processes of its service.

use std::collections::BTreeMap;

use futures_util::future::BoxFuture;
use idem::Received;

use crate::delivery::state::Standing;

/// What the process has last read about its replicas. It may act on that only while it [is known](Self::is_known).
pub(crate) trait Replicas: Send + Sync {
    /// Whether the last report to the database is recent enough to act on, and meets `need`.
    fn is_known(&self, need: Need) -> bool;

    /// Completes once [`is_known`](Self::is_known) holds.
    fn until_known(&self, need: Need) -> BoxFuture<'_, ()>;

    /// Why the last report failed, if it did.
    fn last_error(&self) -> Option<String>;

    /// Whether an operator has paused this handler by its name.
    fn has_paused(&self, handler: &str) -> bool;

    /// The handlers of this process and of all live replicas, each with whether it is running, paused or lagging.
    fn handlers(&self) -> BTreeMap<String, Standing>;

    /// Whether a route of this process leads the message to this handler.
    fn is_routed_to(&self, message: &Received, handler: &str) -> bool;

    /// A number that rises whenever the process learns of a version with other routes.
    fn generation(&self) -> u64;

    /// The handlers to which another version routes this message, and this version does not.
    fn recipients(&self, message: &Received) -> Vec<Recipient>;

    /// Whether this version can read the message, and has no handler for it.
    fn has_no_route(&self, message: &Received) -> bool;

    /// Who should deliver a copy that has waited for this handler.
    fn turn_of_copy(&self, message: &Received, handler: &str) -> Turn;
}

/// What a delivery waits to know.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    /// The routes of the other versions.
    Routes,
    /// That no operator has paused the whole consumer.
    Unpaused,
}

/// A handler that has to get a message, and will not get it from this process.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Recipient {
    /// The handler's `consumer`.
    pub(crate) handler: String,
    /// How the other version finds a message's type, if it does so differently from this version. In that case only the
    /// other version can tell whether the message is for the handler.
    pub(crate) offered_to: Option<String>,
    pub(crate) has_inbox: bool,
}

/// Which version of the service should deliver a copy from the inbox, or replay a dead letter.
#[derive(PartialEq, Eq)]
pub(crate) enum Turn {
    Ours,
    Theirs,
    /// Another version stored the message because it could not tell whether the message is for the handler, and it is
    /// not.
    Nobodys,
}
