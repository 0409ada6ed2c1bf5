//! An effect's row in `idem_effects` as operators see it, and how it is read.

use std::fmt;
use std::time::SystemTime;

use crate::backend::ledger::{UNDONE, is_replaced, name_of};
use crate::backend::query::Row;
use crate::features::effects::key::EffectKey;
use crate::features::effects::record::Content;
use crate::message::tombstone::time_of;

/// One effect of one message, as the [`Ledger`](crate::effects::Ledger) has it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// The idempotency key. Each key that the effect has had is an entry of its own.
    pub key: EffectKey,
    /// The consumer.
    pub consumer: String,
    /// The message's key in its stored form, or its business key after a `|`.
    pub message: String,
    /// The effect's name.
    pub effect: String,
    /// What is known about the effect.
    pub status: Status,
    /// The request as JSON.
    pub request: String,
    /// The result as JSON, if one is stored.
    pub result: Option<String>,
    /// The last call's error, or why its result could not be stored.
    pub error: Option<String>,
    /// When the effect first started, by the database's clock.
    pub first_at: SystemTime,
    /// Whether a newer key has taken the place of this one.
    pub is_replaced: bool,
    /// Whether the call is known to be for an HTTP request. No broker redelivers those; only the client can repeat
    /// them.
    pub is_for_request: bool,
    /// Whether the call was rejected, declined or undone, whatever has become of its message.
    pub(crate) is_declined: bool,
}

impl Entry {
    /// Whether the effect has happened and was [undone](crate::effects::Ledger::settle_undone).
    #[must_use]
    pub fn is_undone(&self) -> bool {
        matches!(self.status, Status::NotDone | Status::Replaced) && self.error.as_deref() == Some(UNDONE)
    }

    /// The columns that [`read`](Self::read) expects. The query selects the row's status after them.
    pub(crate) const COLUMNS: &str =
        "effect_key, consumer, message_id, effect, request, result, error, first_at, fingerprint, state";

    pub(crate) fn read(row: &dyn Row) -> sqlx::Result<Self> {
        let key = EffectKey::read(row, 0)?;
        let effect = row.text(3)?;
        let status = row.text(10)?;
        Ok(Self {
            key,
            consumer: row.text(1)?,
            message: row.text(2)?,
            effect: name_of(&effect).to_owned(),
            status: Status::named(&status),
            request: row.text(4)?,
            result: row.optional_text(5)?,
            error: row.optional_text(6)?,
            first_at: time_of(row.number(7)?),
            is_replaced: is_replaced(&effect),
            is_for_request: !Content::read(row.optional_text(8)?.as_deref()).origin.is_empty(),
            is_declined: matches!(&*row.text(9)?, "rejected" | "declined"),
        })
    }
}

/// What is known about an [`Entry`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Status {
    /// A worker is calling the provider, or has just got its result.
    InFlight,
    /// A call got no answer. The next delivery repeats it with the same key. If none comes within two minutes of its timeout, it
    /// needs attention.
    Unanswered,
    /// The effect may have happened, and cannot safely be called again. Only `find`, a webhook or an operator can tell.
    Uncertain,
    /// The effect may have happened, and cannot be called again, because the provider may have forgotten the key.
    TooOld,
    /// The effect has happened, but its message has not been processed, or it happened under a key that was replaced.
    Stranded,
    /// The effect was rejected, declined or undone. The next delivery calls again.
    NotDone,
    /// The effect's message has been processed.
    Applied,
    /// The effect got a new key, because the call under this key did nothing or was undone.
    Replaced,
}

impl Status {
    const ALL: [Self; 8] = [
        Self::InFlight,
        Self::Unanswered,
        Self::Uncertain,
        Self::TooOld,
        Self::Stranded,
        Self::NotDone,
        Self::Applied,
        Self::Replaced,
    ];

    /// Whether an effect with this status has happened, or may have, without being applied.
    #[must_use]
    pub fn is_unsettled(self) -> bool {
        !matches!(self, Self::NotDone | Self::Applied | Self::Replaced)
    }

    /// Parses a status. A name that this release does not know counts as uncertain.
    pub(crate) fn named(name: &str) -> Self {
        let status = Self::ALL.into_iter().find(|known| known.name() == name);
        status.unwrap_or(Self::Uncertain)
    }

    fn name(self) -> &'static str {
        match self {
            Self::InFlight => "in_flight",
            Self::Unanswered => "unanswered",
            Self::Uncertain => "uncertain",
            Self::TooOld => "too_old",
            Self::Stranded => "stranded",
            Self::NotDone => "not_done",
            Self::Applied => "applied",
            Self::Replaced => "replaced",
        }
    }
}

/// The variant's name in snake case.
impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}
