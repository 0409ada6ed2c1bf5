//! The type, payload and headers of a routed message, after its envelope is removed.

use std::any::Any;
use std::error::Error as StdError;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use idem::Received;
use idem::internal::Caller;
use idem::internal::decode::{exact_header, header};

use crate::error::Error;
use crate::inbox::resends::ResendWatch;
use crate::message::id::{Arrival, Id, IdFn, check_pointer};
use crate::message::reader::OpenEnvelope;

/// The headers that have the type of a CloudEvent in the bindings for NATS and HTTP, Kafka, and AMQP.
const CLOUD_EVENTS_TYPES: [&str; 4] = ["ce-type", "ce_type", "cloudEvents_type", "cloudEvents:type"];

/// The header with the name of an event from idem's outbox.
const EVENT_NAME: &str = "event-name";

/// A message as an [extractor](super::FromMessage) gets it. It derefs to an [`Arrival`], which has the payload, the
/// headers and what the broker says. With an [`Envelope`](super::Envelope), payload and headers are those of the message inside.
#[derive(Debug)]
pub struct Content {
    pub(super) id: Arc<str>,
    pub(super) inner: Arrival,
    pub(super) own_inbox: Option<AnyInbox>,
    pub(super) resends: Option<ResendWatch>,
    /// `None` in a batch, whose messages share their handler's `Inbox` parameter.
    pub(super) caller: Option<Caller>,
}

/// An `Inbox` without the type of its database.
pub(super) type AnyInbox = Arc<dyn Any + Send + Sync>;

impl Content {
    /// The message's id. The consumer's [`Id`] says where it is read from.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    pub(super) fn share(&self) -> Self {
        Self {
            id: Arc::clone(&self.id),
            inner: Arrival(self.inner.0.clone()),
            own_inbox: self.own_inbox.clone(),
            resends: self.resends.clone(),
            caller: self.caller.clone(),
        }
    }
}

impl Deref for Content {
    type Target = Arrival;

    fn deref(&self) -> &Arrival {
        &self.inner
    }
}

/// Where a message's type comes from, which the patterns of routes are matched against.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum RouteBy {
    /// Any of the message's names: its topic, its name in idem's outbox, its type as a CloudEvent, and the types that its
    /// envelope gives.
    #[default]
    AnyName,
    /// Only the subject, routing key or topic.
    Topic,
    /// The header with this name, which is found as for [`Id::Header`].
    Header(&'static str),
    /// A string or an integer in a JSON payload, by its pointer, such as `"/type"`.
    Field(&'static str),
    /// What a closure returns. [`RouteBy::with`] makes one.
    With(IdFn),
}

impl RouteBy {
    /// The type that this closure returns. The closure must depend on nothing but the message, and must not block. If it
    /// fails or panics, the message becomes a dead letter.
    pub fn with<F>(read: F) -> Self
    where
        F: Fn(&Arrival) -> Result<String, Box<dyn StdError + Send + Sync>> + Send + Sync + 'static,
    {
        Self::With(IdFn::new(Arc::new(read)))
    }

    fn check(&self) -> Result<(), Error> {
        match self {
            Self::Field(pointer) => check_pointer(pointer),
            _ => Ok(()),
        }
    }

    /// Returns the types of a message, which routes are matched against. With `AnyName`, these are all names that the
    /// message carries, or the empty type if it has none. Otherwise there is exactly one, and the error says why it
    /// cannot be read.
    fn types(&self, outer: &Received, opened: Option<&OpenEnvelope>) -> Result<Vec<String>, String> {
        let message = inner(outer, opened);
        let place = match self {
            Self::AnyName => {
                let mut types = opened.map_or_default(|opened| opened.types.clone());
                // If the message was a CloudEvent in an envelope and has its own type, use only that type. Ignore the
                // CloudEvents type headers of the outer broker message, which a producer may also have set.
                let own = opened.and_then(|opened| exact_header(&opened.headers, "ce-type"));
                let copies: &[&str] = if own.is_none() { &CLOUD_EVENTS_TYPES } else { &[] };
                let named = std::iter::once(&EVENT_NAME)
                    .chain(copies)
                    .filter_map(|name| message.header(name));
                let named = named.chain(own).filter_map(|name| str::from_utf8(name).ok());
                types.extend(message.topic().into_iter().chain(named).map(str::to_owned));
                types.dedup();

                // Add the empty type if there is no other.
                types.resize(types.len().max(1), String::new());
                return Ok(types);
            }
            Self::Topic => return Ok(vec![message.topic().unwrap_or_default().to_owned()]),
            Self::Header(name) => Id::Header(name),
            Self::Field(pointer) => Id::Field(pointer),
            Self::With(read) => Id::With(read.clone()),
        };

        // The type is read in the same ways as an id, so reuse that code, and correct the name in its error.
        let kind = place.value(message.payload(), message.headers());
        let kind = kind.map_err(|fault| fault.replace("Id::", "RouteBy::"));
        Ok(vec![kind.map_err(|fault| {
            format!("the message has no type: `RouteBy::{self:?}` {fault}")
        })?])
    }
}

/// How one consumer finds the types of its messages.
#[derive(Clone, Default)]
pub(super) struct TypeReader {
    pub(super) by: RouteBy,
    /// Whether the events of idem's outbox keep their names, whatever `by` says.
    keeps_event_names: bool,
}

impl TypeReader {
    pub(super) fn new(by: RouteBy) -> Self {
        Self {
            by,
            keeps_event_names: false,
        }
    }

    pub(super) fn except_for_events(by: RouteBy) -> Self {
        Self {
            keeps_event_names: by != RouteBy::AnyName,
            by,
        }
    }

    pub(super) fn check(&self) -> Result<(), Error> {
        self.by.check()
    }

    /// See [`RouteBy::types`].
    pub(super) fn types(&self, outer: &Received, opened: Option<&OpenEnvelope>) -> Result<Vec<String>, String> {
        if self.keeps_event_names && header(outer.headers(), EVENT_NAME).is_some() {
            RouteBy::AnyName.types(outer, opened)
        } else {
            self.by.types(outer, opened)
        }
    }
}

/// Replicas compare this text, and waiting messages store it, so it must not change.
impl fmt::Display for TypeReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.by)?;
        if self.keeps_event_names {
            f.write_str(" except for events")?;
        }
        Ok(())
    }
}

/// Returns the message that routes and extractors read: the one inside the envelope or, without an envelope, the one
/// that arrived.
pub(super) fn inner(outer: &Received, opened: Option<&OpenEnvelope>) -> Arrival {
    let Some(opened) = opened else {
        return Arrival(outer.clone());
    };
    let inner = Arrival::new(opened.payload(outer.payload()), &opened.headers(outer.headers()));
    Arrival(inner.0.attempt(outer.delivery_count()).inside(outer))
}
