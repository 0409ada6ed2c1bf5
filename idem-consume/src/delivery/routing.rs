//! The handlers that a message is routed to.

use std::sync::Arc;

use idem::{Backend, Received};

use crate::delivery::handler::Handler;
use crate::message::reader::Opened;

/// Finds the handlers of a message. An error makes the message a dead letter.
pub(crate) type Route<DB> =
    Box<dyn Fn(&Received, Option<&Opened>) -> Result<Vec<Arc<Target<DB>>>, String> + Send + Sync>;

/// A handler that messages are routed to.
pub(crate) struct Target<DB: Backend> {
    pub(crate) handler: Handler<DB>,
    /// The handler's registration, under which it gets its own dead letters. A consumer's closure has none.
    pub(crate) declared: Option<&'static idem::retention::Handler>,
    /// Whether a key's messages may wait in the handler's queue together.
    pub(crate) takes_followers: bool,
}

impl<DB: Backend> Target<DB> {
    pub(crate) fn consumer(&self) -> Option<&'static str> {
        self.declared.map(|declared| declared.consumer)
    }
}

/// The route that leads every message to this closure.
pub(crate) fn always<DB: Backend>(handler: Handler<DB>) -> Route<DB> {
    let target = Arc::new(Target {
        handler,
        declared: None,
        takes_followers: false,
    });
    Box::new(move |_, _| Ok(vec![Arc::clone(&target)]))
}
