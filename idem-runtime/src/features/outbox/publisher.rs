//! The trait through which a relay hands events to a broker, and its errors.

use std::error::Error as StdError;
use std::sync::Arc;

use futures_util::future::join;

use crate::features::outbox::outgoing::Outgoing;

/// Hands events to a broker. [`idem-outbox`](https://docs.rs/idem-outbox) has publishers for five of them.
///
/// ```
/// # extern crate idem_runtime as idem;
/// use idem::outbox::{Outgoing, PublishError, Publisher};
///
/// struct Console;
///
/// impl Publisher for Console {
///     async fn publish(&self, event: &Outgoing) -> Result<(), PublishError> {
///         let text = str::from_utf8(event.payload()).map_err(PublishError::refused)?;
///         println!("{} {} {text}", event.id(), event.topic());
///         Ok(())
///     }
/// }
/// ```
pub trait Publisher: Send + Sync {
    /// Sends one event with its id and headers. Return `Ok` only once the broker has confirmed that it has stored the
    /// event: the relay then deletes it.
    ///
    /// The relay makes many calls at once, but one at a time among the events that keep a key's order. The relay may
    /// drop a call half-way. A panic is an outage, unless it recurs after another event of the same topic was
    /// confirmed: then it is a refusal.
    ///
    /// A relay tries a refused event alone only among its own calls. If several relays share a publisher that sends
    /// batches, the publisher has to isolate refusals itself. A publisher that wraps another should pass on its
    /// [`isolates_refusals`](Self::isolates_refusals).
    fn publish(&self, event: &Outgoing) -> impl Future<Output = Result<(), PublishError>> + Send;

    /// Whether no event is ever refused because of another one, as happens when a broker refuses a whole batch or closes
    /// a shared channel. Default: `false`, so the relay holds its other calls back and tries a refused event alone
    /// before it counts an attempt.
    fn isolates_refusals(&self) -> bool {
        false
    }

    /// Whether confirmed events only live in this process, as in a broker for tests. A service then warns at its start.
    /// A publisher that wraps another should pass this on. Default: `false`.
    fn is_in_memory(&self) -> bool {
        false
    }

    /// Fails if the publisher can never work, as far as it can tell without contacting a server. A relay or a service
    /// then refuses to start. A publisher that wraps another should pass this on. Default: `Ok`.
    ///
    /// # Errors
    ///
    /// What is wrong with the settings, and how to correct them.
    fn check_settings(&self) -> Result<(), Box<dyn StdError + Send + Sync>> {
        Ok(())
    }

    /// The name of the inbox that gets some of the events.
    #[doc(hidden)]
    fn inbox(&self) -> Option<&str> {
        None
    }

    /// Whether the inbox with this name gets the events with this topic.
    #[doc(hidden)]
    fn feeds(&self, inbox: &str, _topic: &str) -> bool {
        self.inbox() == Some(inbox)
    }
}

impl<P: Publisher> Publisher for &P {
    fn publish(&self, event: &Outgoing) -> impl Future<Output = Result<(), PublishError>> + Send {
        P::publish(self, event)
    }

    fn isolates_refusals(&self) -> bool {
        P::isolates_refusals(self)
    }

    fn is_in_memory(&self) -> bool {
        P::is_in_memory(self)
    }

    fn check_settings(&self) -> Result<(), Box<dyn StdError + Send + Sync>> {
        P::check_settings(self)
    }

    fn inbox(&self) -> Option<&str> {
        P::inbox(self)
    }

    fn feeds(&self, inbox: &str, topic: &str) -> bool {
        P::feeds(self, inbox, topic)
    }
}

impl<P: Publisher> Publisher for Arc<P> {
    fn publish(&self, event: &Outgoing) -> impl Future<Output = Result<(), PublishError>> + Send {
        P::publish(self, event)
    }

    fn isolates_refusals(&self) -> bool {
        P::isolates_refusals(self)
    }

    fn is_in_memory(&self) -> bool {
        P::is_in_memory(self)
    }

    fn check_settings(&self) -> Result<(), Box<dyn StdError + Send + Sync>> {
        P::check_settings(self)
    }

    fn inbox(&self) -> Option<&str> {
        P::inbox(self)
    }

    fn feeds(&self, inbox: &str, topic: &str) -> bool {
        P::feeds(self, inbox, topic)
    }
}

/// Sends each event to both. If only one confirms it, both get it again.
impl<A: Publisher, B: Publisher> Publisher for (A, B) {
    async fn publish(&self, event: &Outgoing) -> Result<(), PublishError> {
        match join(self.0.publish(event), self.1.publish(event)).await {
            (_, refused @ Err(PublishError::Refused(_))) => refused,
            (first, second) => first.and(second),
        }
    }

    fn isolates_refusals(&self) -> bool {
        self.0.isolates_refusals() && self.1.isolates_refusals()
    }

    fn is_in_memory(&self) -> bool {
        self.0.is_in_memory() || self.1.is_in_memory()
    }

    fn check_settings(&self) -> Result<(), Box<dyn StdError + Send + Sync>> {
        self.0.check_settings()?;
        self.1.check_settings()
    }

    fn inbox(&self) -> Option<&str> {
        self.0.inbox().or(self.1.inbox())
    }

    fn feeds(&self, inbox: &str, topic: &str) -> bool {
        self.0.feeds(inbox, topic) || self.1.feeds(inbox, topic)
    }
}

/// How the text of [`PublishError::Unavailable`] begins. By this prefix, relays recognise the rows of
/// `idem_outbox_blocks` whose events were postponed because of an outage.
pub(super) const UNAVAILABLE: &str = "the broker is unavailable";

/// Why a broker has not confirmed an event.
#[derive(Debug, thiserror::Error)]
pub enum PublishError {
    /// This event, or its topic, is at fault: it is too large, or nothing takes it. A refusal counts as an attempt. The
    /// event's key waits, and other keys go on.
    #[error("the broker refused the event: {0}")]
    Refused(#[source] Box<dyn StdError + Send + Sync>),

    /// The broker cannot be reached, or has not answered. The relay tries again for as long as the event is young
    /// enough, and counts no attempt.
    #[error("{}: {}", UNAVAILABLE, .0)]
    Unavailable(#[source] Box<dyn StdError + Send + Sync>),
}

impl PublishError {
    /// [`Refused`](Self::Refused), from an error or a text.
    pub fn refused(error: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        Self::Refused(error.into())
    }

    /// [`Unavailable`](Self::Unavailable), from an error or a text.
    pub fn unavailable(error: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        Self::Unavailable(error.into())
    }
}
