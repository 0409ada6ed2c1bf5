//! The validated claims of a delivery.

use std::borrow::Cow;

use crate::backend::claims::{ClaimKey, ClaimOptions};
use crate::backend::options::{self, InFlight, Isolation};
use crate::backend::transactions::Wait;
use crate::backend::transactions::kept_sessions::NextClaim;
use crate::error::Error;
#[cfg(feature = "outbox")]
use crate::event::pending::{Origin, Pending};
use crate::message::consumer::{self, InvalidConsumer};
use crate::message::fingerprint::{CompareStored, Digest};
use crate::message::key::{EncodedKey, Identity, InvalidKey, Key};
use crate::message::time::day::{Day, InvalidTime};
use crate::message::value::InvalidValue;
use crate::message::version::{ClaimedVersion, InvalidVersion};

/// The most claims of one message: its key in both tables, and its business key.
pub(crate) const MOST_CLAIMS: usize = 3;

/// What is claimed in one transaction.
#[derive(Clone, Copy)]
pub enum Request<'a> {
    Message(&'a MessageRequest<'a>),
    Batch(&'a BatchRequest<'a>),
}

impl<'a> Request<'a> {
    /// How long to wait for another delivery of the same message. The messages of a failed batch are retried one by
    /// one, and share one timeout: once one of them has used it up, the remaining messages do not wait at all.
    pub(crate) fn in_flight(self) -> InFlight {
        if options::hurries() {
            return InFlight::Fail;
        }

        match self {
            Self::Message(request) => request.in_flight,
            Self::Batch(request) => request.in_flight,
        }
    }

    pub(crate) fn isolation(self) -> Option<Isolation> {
        match self {
            Self::Message(request) => request.isolation,
            Self::Batch(request) => request.isolation,
        }
    }

    pub(crate) fn consumer(self) -> &'a str {
        match self {
            Self::Message(request) => request.consumer,
            Self::Batch(request) => request.consumer,
        }
    }

    pub(crate) fn len(self) -> usize {
        match self {
            Self::Message(_) => 1,
            Self::Batch(request) => request.messages.len(),
        }
    }

    /// Whether this is the simplest kind of request: one message with one key, without `time`, `version` or
    /// `fingerprint`, and with the default `in_flight`.
    pub(crate) fn is_plain(self) -> bool {
        self.in_flight() == InFlight::Wait
            && matches!(self, Self::Message(request) if request.key.is_some() != request.business_key.is_some()
            && request.day.is_none() && request.version.is_none() && request.fingerprint.is_none())
    }

    /// Returns an owned copy of the claim, which another delivery can send along with its COMMIT. Returns `None` unless
    /// the request [is plain](Self::is_plain).
    pub(crate) fn next_claim(self) -> Option<NextClaim> {
        match self {
            Self::Message(request) if self.is_plain() => Some(NextClaim {
                consumer: request.consumer.to_owned(),
                key: request
                    .key
                    .as_ref()
                    .or(request.business_key.as_ref())?
                    .as_str()
                    .to_owned(),
                isolation: request.isolation,
            }),
            _ => None,
        }
    }

    /// A readable name for the message, or `None` for a batch.
    pub(crate) fn message_name(self) -> Option<&'a str> {
        match self {
            Self::Message(request) => Some(request.name()),
            Self::Batch(_) => None,
        }
    }

    /// A readable name for the message or the batch.
    pub(crate) fn name(self) -> Cow<'a, str> {
        match self {
            Self::Message(request) => request.name().into(),
            Self::Batch(request) => {
                let first = request.messages.first();
                let first = first.map_or("", |message| message.key.as_str());
                match request.messages.len() {
                    0 | 1 => first.into(),
                    more => format!("{first} and {} more", more - 1).into(),
                }
            }
        }
    }

    /// The keys of the message, or of the fresh messages of a batch, in readable form.
    pub(crate) fn names(self, fresh: &[bool]) -> Vec<&'a str> {
        match self {
            Self::Message(request) => vec![request.name()],
            Self::Batch(request) => {
                let messages = request.messages.iter().zip(fresh);
                messages
                    .filter(|(_, is_fresh)| **is_fresh)
                    .map(|(message, _)| message.key.as_str())
                    .collect()
            }
        }
    }

    /// Creates an empty buffer for the events that the handler publishes. It holds the keys from which their ids are
    /// derived: the message's, or those of the batch's messages for which `fresh` is true. It is boxed to keep futures
    /// small.
    #[cfg(feature = "outbox")]
    pub(crate) fn pending(self, fresh: &[bool], route: crate::backend::route::Route) -> Box<Pending> {
        Box::new(Pending::new(
            route,
            match self {
                Self::Message(request) => Origin::Message {
                    action: request.identity().key.to_owned(),
                    version: request.identity().version,
                    name: request.name().to_owned(),
                },
                Self::Batch(request) => {
                    let keys = request
                        .messages
                        .iter()
                        .map(|entry| entry.key.as_str().to_owned())
                        .zip(0..);
                    Origin::Batch(keys.filter(|(_, index)| fresh.get(*index) == Some(&true)).collect())
                }
            },
        ))
    }

    /// The business key in its stored form. A business key names the action, whichever message requests it.
    pub(crate) fn business_key(self) -> Option<&'a str> {
        match self {
            Self::Message(request) => request.business_key.as_ref().map(EncodedKey::as_str),
            Self::Batch(_) => None,
        }
    }

    /// Returns the claims under which the body's value can be stored. There are none for a version, whose row is shared
    /// by all messages of its key, or for a batch, which has one value for all of its messages.
    pub(crate) fn keys_with_value(self) -> Vec<ClaimKey<'a>> {
        match self {
            Self::Message(request) if request.version.is_none() => request.places(),
            Self::Message(_) | Self::Batch(_) => Vec::new(),
        }
    }

    pub(crate) fn options(self, persistent: bool, joins: bool) -> ClaimOptions<'a> {
        ClaimOptions {
            consumer: self.consumer(),
            in_flight: self.in_flight(),
            persistent,
            joins,
            is_batch: matches!(self, Self::Batch(_)),
        }
    }

    pub(crate) fn wait(self) -> Wait {
        Wait {
            in_flight: self.in_flight(),
            claims: self.len(),
        }
    }
}

/// The claims of one message.
#[derive(Debug, Clone)]
pub struct MessageRequest<'a> {
    pub(crate) consumer: &'a str,
    /// The message's key. Missing only if there is a business key.
    pub(crate) key: Option<EncodedKey>,
    pub(crate) business_key: Option<EncodedKey>,
    pub(crate) fingerprint: Option<Digest>,
    /// Compares the content with the earlier delivery's stored value. Takes precedence over the fingerprint.
    pub(crate) comparison: Option<&'a dyn CompareStored>,
    pub(crate) version: Option<ClaimedVersion>,
    /// The day of the message, if its claim goes into the table that is partitioned by day.
    pub(crate) day: Option<Day>,
    /// Whether a claim with a `day` is also inserted into the unpartitioned table, as a migration between the two
    /// tables needs.
    pub(crate) from_plain: bool,
    /// Whether a duplicate asks for the stored value.
    pub(crate) replays: bool,
    /// Whether the message may have become a dead letter. If so, a duplicate reads its claim to find out.
    pub(crate) has_letters: bool,
    pub(crate) in_flight: InFlight,
    pub(crate) isolation: Option<Isolation>,
}

impl<'a> MessageRequest<'a> {
    pub(crate) fn new(consumer: &'a str, key: Option<EncodedKey>) -> Result<Self, Invalid> {
        consumer::check(consumer)?;
        Ok(Self {
            consumer,
            key,
            business_key: None,
            fingerprint: None,
            comparison: None,
            version: None,
            day: None,
            from_plain: false,
            replays: false,
            has_letters: false,
            in_flight: InFlight::Wait,
            isolation: None,
        })
    }

    /// A request for the message with this key, without other arguments.
    pub(crate) fn for_key(consumer: &'a str, key: &impl Key) -> Result<Self, Invalid> {
        Self::new(consumer, Some(EncodedKey::new(key)?))
    }

    /// The keys to claim, in the order in which every delivery claims them, so that no two deliveries deadlock.
    pub(crate) fn places(&self) -> Vec<ClaimKey<'_>> {
        let own = self.key.as_ref().map(EncodedKey::as_str);
        let claim_key = |key, day| ClaimKey { day, key };
        let mut keys: Vec<ClaimKey<'_>> = Vec::with_capacity(MOST_CLAIMS);
        if self.day.is_none() || self.from_plain {
            keys.extend(own.map(|key| claim_key(key, None)));
        }
        if self.day.is_some() {
            keys.extend(own.map(|key| claim_key(key, self.day)));
        }
        let business_key = self.business_key.as_ref();
        keys.extend(business_key.map(|key| claim_key(key.as_str(), None)));
        keys.sort_unstable();
        keys
    }

    pub(crate) fn identity(&self) -> Identity<'_> {
        let key = self.business_key.as_ref().or(self.key.as_ref());
        Identity {
            consumer: self.consumer,
            key: key.map_or("", EncodedKey::as_str),
            version: self.version.map(|version| version.number),
        }
    }

    /// Returns the key if it identifies this message alone. With a version, the key names an aggregate instead.
    pub(crate) fn id(&self) -> Option<&str> {
        if self.version.is_some() {
            return None;
        }
        self.key.as_ref().map(EncodedKey::as_str)
    }

    /// A readable name for the message.
    pub(crate) fn name(&self) -> &str {
        match (&self.key, &self.business_key) {
            (Some(key), _) => key.as_str(),
            (None, Some(key)) => key.unmarked(),
            (None, None) => "",
        }
    }

    /// Rejects invalid combinations, which the attribute reports at compile time.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let wrong = if self.from_plain && self.day.is_none() {
            "`from_plain` needs a `time`: it is for claims that move to the table by days"
        } else if self.has_letters && self.day.is_some() {
            "the claim of a dead letter must outlive its day, so a message with a `time` cannot be given up; use `put_without_key`"
        } else if self.version.is_none() {
            return Ok(());
        } else if self.has_letters && self.identity().version == Some(i64::MIN) {
            "the lowest 64-bit version is reserved where messages can be given up"
        } else if self.day.is_some() {
            "the row of a version is shared by all messages of its key, so it cannot have a `time`"
        } else if self.business_key.is_some() {
            "a version has one key, the aggregate's, so it cannot have a business key"
        } else if self.fingerprint.is_some() {
            "the row of a version is shared by all messages of its key, so it cannot store a fingerprint"
        } else if self.replays {
            "the row of a version is shared by all messages of its key, so it cannot store a value"
        } else {
            return Ok(());
        };
        Err(Error::Combination(wrong))
    }
}

/// The claims of a batch.
#[derive(Debug, Clone)]
pub struct BatchRequest<'a> {
    pub(crate) consumer: &'a str,
    /// The messages, in their order in the batch.
    pub(crate) messages: Vec<BatchEntry>,
    /// Whether a message may be a dead letter. Such a duplicate fails the batch, so that it is delivered by itself.
    pub(crate) has_letters: bool,
    /// Whether claims with a day are also inserted into the unpartitioned table.
    pub(crate) from_plain: bool,
    pub(crate) in_flight: InFlight,
    pub(crate) isolation: Option<Isolation>,
}

impl<'a> BatchRequest<'a> {
    /// The error of a batch under `attempts` in which one message needs a delivery of its own.
    pub(crate) const NEEDS_SPLIT: Error = Error::Combination(
        "a message of this batch has failed before, may have crashed a process, or is a dead letter, so it has to be delivered by itself; call the handler through `idem::batch`",
    );

    pub(crate) fn identities(&self) -> impl Iterator<Item = Identity<'_>> {
        self.messages.iter().map(|message| Identity {
            consumer: self.consumer,
            key: message.key.as_str(),
            version: None,
        })
    }

    /// The request of the only message, if there is exactly one.
    pub(crate) fn single(&self) -> Option<MessageRequest<'a>> {
        let [message] = &self.messages[..] else {
            return None;
        };
        Some(MessageRequest {
            fingerprint: message.fingerprint,
            day: message.day,
            from_plain: self.from_plain,
            has_letters: self.has_letters,
            in_flight: self.in_flight,
            isolation: self.isolation,
            ..MessageRequest::new(self.consumer, Some(message.key.clone())).ok()?
        })
    }
}

/// A message of a batch.
#[derive(Debug, Clone)]
pub(crate) struct BatchEntry {
    pub(crate) key: EncodedKey,
    pub(crate) fingerprint: Option<Digest>,
    pub(crate) day: Option<Day>,
}

impl BatchEntry {
    /// Converts a message to a batch entry. Returns `None` if the message has a business key, a version or a day.
    pub(crate) fn from_message(message: &MessageRequest<'_>) -> Option<Self> {
        let is_plain = message.business_key.is_none() && message.version.is_none() && message.day.is_none();
        if !is_plain {
            return None;
        }

        Some(Self {
            key: message.key.clone()?,
            fingerprint: message.fingerprint,
            day: None,
        })
    }
}

/// Why a request is invalid. Unlike [`Error`] it is `Clone`, which a delivery that runs again needs.
#[derive(Debug, Clone)]
pub(crate) enum Invalid {
    Key(InvalidKey),
    Consumer(InvalidConsumer),
    Version(InvalidVersion),
    Value(InvalidValue),
    Time(InvalidTime),
    Combination(&'static str),
}

impl From<Invalid> for Error {
    fn from(invalid: Invalid) -> Self {
        match invalid {
            Invalid::Key(error) => Error::InvalidKey(error),
            Invalid::Consumer(error) => Error::InvalidConsumer(error),
            Invalid::Version(error) => Error::InvalidVersion(error),
            Invalid::Value(error) => Error::InvalidValue(error),
            Invalid::Time(error) => Error::InvalidTime(error),
            Invalid::Combination(text) => Error::Combination(text),
        }
    }
}

macro_rules! from {
    ($($error:ident $variant:ident)*) => {$(
        impl From<$error> for Invalid {
            fn from(error: $error) -> Self {
                Self::$variant(error)
            }
        }
    )*};
}

from! {
    InvalidKey Key
    InvalidConsumer Consumer
    InvalidVersion Version
    InvalidValue Value
    InvalidTime Time
}
