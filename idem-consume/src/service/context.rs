//! Calls a handler with the service's state.

use std::sync::Arc;

use idem::Backend;
use idem::error::{AsError as _, Marked};

use crate::hazards;
use crate::message::Message;
use crate::reader::Reader;
use crate::service::content::{Content, inner};
use crate::service::handler::{Erased, HandlerError, Ran};
use crate::service::health::Monitor;

/// What all handlers of a service are called with.
pub(super) struct Context<S> {
    pub(super) state: S,
    pub(super) monitor: Monitor,
    /// Whether anything sends the events that handlers publish.
    pub(super) has_relay: bool,
}

impl<S> Context<S> {
    pub(super) async fn call<DB: Backend>(
        &self,
        name: &str,
        call: &Erased<DB, S>,
        reader: &Reader,
        message: &Message<DB>,
    ) -> Result<Ran, HandlerError> {
        let opening = match message.opened.clone() {
            None => reader.open(message.payload(), message.headers()),
            kept => Ok(kept),
        };
        let opened = opening.map_err(|fault| HandlerError::new(Marked::permanent(fault)))?;
        let inner = inner(message, opened.as_deref());
        let id = Arc::clone(&message.id);
        let source = message.worker();
        let delivery = call(source, &Content { id, inner }, &self.state).map_err(HandlerError::new)?;
        let result = delivery.await;
        if !self.has_relay && message.has_published() {
            self.monitor.lacks_relay();
        }
        // The retry may be a duplicate, which would leave no trace of the half-applied message.
        if let Err(error) = &result
            && let Some(finding) = hazards::lost_transaction(name, error.as_error())
        {
            self.monitor.warn(&finding);
        }
        result
    }
}
