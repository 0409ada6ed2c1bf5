//! What `call` and `find` can answer.

use std::error::Error as StdError;

use crate::error::Error;
use crate::error::mark::Marked;
use crate::error::transient::is_transient;

type Source = Box<dyn StdError + Send + Sync>;

/// A call that returned no value. Any error converts into it with `?`, and then means that the outcome is **unknown**,
/// which is always safe. Say more only if you are certain.
///
/// An unknown outcome is transient. A rejection is permanent unless its error is
/// [transient](crate::is_transient()), as in `Failed::rejected(Marked::outage("429"))`.
#[derive(Debug)]
pub struct Failed {
    pub(crate) kind: Kind,
    pub(crate) source: Source,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Unknown,
    Rejected,
    Declined,
    Indeterminate,
}

impl Failed {
    /// The provider may have acted, or may still: a timeout, a broken connection, most 5xx.
    pub fn unknown(error: impl Into<Source>) -> Self {
        Self {
            kind: Kind::Unknown,
            source: error.into(),
        }
    }

    /// This call certainly did nothing: a failed validation, 401, 429, or no connection at all. The next call has the
    /// same key, unless its request has changed and no earlier call can act any more.
    ///
    /// If your client retries by itself, an earlier try may have acted, so the outcome is unknown.
    pub fn rejected(error: impl Into<Source>) -> Self {
        Self {
            kind: Kind::Rejected,
            source: error.into(),
        }
    }

    /// The provider refused, and **has stored the refusal under the key**, so no request with that key can act any
    /// more: a declined card. The next call has a new key. A decline always counts as an attempt.
    pub fn declined(error: impl Into<Source>) -> Self {
        Self {
            kind: Kind::Declined,
            source: error.into(),
        }
    }

    /// The provider has stored an error under the key without saying whether it acted, as Stripe does with a 500.
    /// Calling again is useless; only `find`, a webhook or a person can tell.
    pub fn indeterminate(error: impl Into<Source>) -> Self {
        Self {
            kind: Kind::Indeterminate,
            source: error.into(),
        }
    }

    pub(crate) fn into_error(self, effect: &str) -> Error {
        let is_unknown = matches!(self.kind, Kind::Unknown | Kind::Indeterminate);
        let needs_mark = is_unknown && !is_transient(&*self.source);
        let source = if needs_mark {
            Marked::transient(self.source).into()
        } else {
            self.source
        };
        Error::EffectFailed {
            effect: effect.to_owned(),
            is_unknown,
            is_declined: self.kind == Kind::Declined,
            source,
        }
    }
}

impl<E: Into<Source>> From<E> for Failed {
    fn from(error: E) -> Self {
        Self::unknown(error)
    }
}

/// What a provider knows about the calls with one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Found<T> {
    /// It has acted, with this result.
    Done(T),
    /// It has not acted, and guarantees that it never will, for example because it has cancelled the key. The effect is
    /// called again with a new key.
    Never,
    /// It knows nothing. A request may still be on its way, or missing from its search. This says nothing about a
    /// request that was sent before the effect had a `find`.
    NotSeen,
}

/// The result of a search: `None` is [`NotSeen`](Found::NotSeen).
impl<T> From<Option<T>> for Found<T> {
    fn from(found: Option<T>) -> Self {
        found.map_or(Self::NotSeen, Self::Done)
    }
}
