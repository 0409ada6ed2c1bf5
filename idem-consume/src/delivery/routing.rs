//! The handlers that a message is routed to.

use std::sync::Arc;
use std::time::Duration;

use idem::{Backend, Received};

use crate::delivery::entrance::HandlerEntrance;
use crate::delivery::handler::HandlerFn;
use crate::delivery::workload::Workload;
use crate::message::reader::OpenEnvelope;

/// Finds the handlers of a message, in the order in which they are called. An error makes the message a dead letter.
pub(crate) type Route<DB> =
    Box<dyn Fn(&Received, Option<&OpenEnvelope>) -> Result<Vec<Arc<Target<DB>>>, String> + Send + Sync>;

/// Returns the indexes of a message's handlers, in the order of the routes that match it. `first_matches` has, for each
/// handler, the number of its first such route.
pub(crate) fn in_order_of_routes(first_matches: impl Iterator<Item = Option<usize>>) -> Vec<usize> {
    let matching = first_matches
        .enumerate()
        .filter_map(|(index, route)| Some((route?, index)));
    let mut matching: Vec<(usize, usize)> = matching.collect();
    matching.sort_unstable();
    matching.into_iter().map(|(_, index)| index).collect()
}

/// A handler that messages are routed to.
#[allow(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Target<DB: Backend> {
    pub(crate) handler: HandlerFn<DB>,
    /// What `#[idempotent]` registered for the handler, including the name under which its dead letters are stored.
    /// `None` for the closure of `Consumer::run`.
    pub(crate) declared: Option<&'static idem::retention::Handler>,
    /// A routed handler's timeout: its own, or else that of its consumer or its service.
    pub(crate) timeout: Option<Duration>,
    /// Where the handler's calls wait to start. `None` for a closure, which uses the consumer's own entrance.
    pub(crate) entrance: Option<Arc<HandlerEntrance>>,
    /// Whether the consumer has other handlers, whose messages this one's could hold up.
    pub(crate) has_rivals: bool,
    /// Whether the handler has rivals, and none of them waits for it.
    pub(crate) is_lagging: bool,
    /// Whether several messages of one key may wait in the handler's queue together, to share a transaction.
    pub(crate) takes_followers: bool,
    /// Whether the next message may start once this handler's commit starts. It may not if a closure or a hook has more
    /// to do after the commit, or if that message's timeout would run while it waits for the connection.
    pub(crate) releases_at_commit: bool,
}

impl<DB: Backend> Target<DB> {
    pub(super) fn name_unless_lagging(&self) -> Option<&'static str> {
        if self.is_lagging {
            None
        } else {
            Some(self.declared?.name)
        }
    }

    pub(crate) fn consumer(&self) -> Option<&'static str> {
        self.declared.map(|declared| declared.consumer)
    }

    pub(crate) fn workload(&self) -> Option<&Workload> {
        self.entrance.as_ref()?.workload.as_deref()
    }
}

/// Returns a route that sends every message to this handler.
pub(crate) fn always<DB: Backend>(handler: HandlerFn<DB>) -> Route<DB> {
    let target = Arc::new(Target {
        handler,
        declared: None,
        timeout: None,
        entrance: None,
        has_rivals: false,
        is_lagging: false,
        takes_followers: false,
        releases_at_commit: false,
    });
    Box::new(move |_, _| Ok(vec![Arc::clone(&target)]))
}
