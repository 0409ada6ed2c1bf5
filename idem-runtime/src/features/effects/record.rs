//! An effect's row in `idem_effects`, the table that records each call to another system.

use std::time::Duration;

use sha2::{Digest as _, Sha256};

use crate::backend::ledger::{CLIENT, UNDONE};
use crate::backend::letters::span;
use crate::backend::query::Row;
use crate::features::effects::effect::Json;
use crate::features::effects::key::EffectKey;
use crate::protocol::failpoints;

/// The amount by which each change raises the row's fencing token if the effect has a `find`, the user's lookup of a
/// call at the provider. Other deliveries, and earlier releases, add 1. So the token is a multiple of this only if
/// every request under the idempotency key was sent with a `find`.
pub(crate) const WITH_FIND: i64 = 1 << 32;

/// The text in the column `error` that marks a skip: `read` returned no request, so the key was never sent.
pub(crate) const SKIPPED: &str = "it was skipped";

/// What `idem_effects` knows about the requests that were sent under one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LedgerState {
    /// A request may have acted, or may still.
    Started,
    /// A request may have acted, and the provider answers this key with a stored error.
    Spoiled,
    /// Every request with this key was answered, and none acted.
    Rejected,
    /// No request with this key has acted, or ever will.
    Declined,
    /// A request acted.
    Done,
}

impl LedgerState {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Started => "started",
            Self::Spoiled => "spoiled",
            Self::Rejected => "rejected",
            Self::Declined => "declined",
            Self::Done => "done",
        }
    }

    pub(crate) fn may_have_acted(self) -> bool {
        !matches!(self, Self::Rejected | Self::Declined)
    }
}

/// An effect's row in `idem_effects`, as a delivery reads it.
pub(crate) struct Record {
    pub(crate) state: LedgerState,
    pub(crate) key: EffectKey,
    /// How often the effect needed a new key.
    pub(crate) generation: i64,
    /// The delivery that holds the lease, or 0.
    pub(crate) owner: i64,
    /// The fencing token, by which a delivery notices that another one changed the row.
    pub(crate) token: i64,
    pub(crate) request: String,
    /// The call's result as JSON or, if there is none, the text of the column `error`.
    pub(crate) result: Json,
    pub(crate) content: Content,
    /// How long ago the idempotency key was first sent, which is when the provider began to remember it.
    pub(crate) age: Duration,
    /// The `age` up to which the idempotency key may be sent again. It is the shortest time, less its safety margin,
    /// for which any delivery declared that the provider remembers keys. `None` if the provider was declared without
    /// keys when this key was first sent.
    pub(crate) max_age: Option<Duration>,
    /// When the lease ends or ended, in milliseconds on the database's clock.
    ends_at: i64,
    now: i64,
}

/// Another row of the same message, whose call may have acted.
pub(crate) struct OtherRow {
    pub(crate) message: String,
    pub(crate) effect: String,
    pub(crate) key: EffectKey,
}

/// The columns in which rows of the ledger and claims are read together. Column 0 is a nonce.
pub(crate) mod column {
    use crate::backend::syntax::Syntax;

    pub(crate) const STATE: usize = 1;
    pub(crate) const KEY: usize = 2;
    pub(crate) const GENERATION: usize = 3;
    pub(crate) const OWNER: usize = 4;
    pub(crate) const TOKEN: usize = 5;
    pub(crate) const REQUEST: usize = 6;
    pub(crate) const RESULT: usize = 7;
    pub(crate) const ERROR: usize = 8;
    pub(crate) const CONTENT: usize = 9;
    pub(crate) const AGE: usize = 10;
    pub(crate) const ENDS_AT: usize = 11;
    pub(crate) const MAX_AGE: usize = 12;
    pub(crate) const SEEN_AT: usize = 13;
    pub(crate) const NOW: usize = 14;
    pub(crate) const CLAIMS_FINGERPRINT: usize = 15;
    pub(crate) const MESSAGE: usize = 16;
    pub(crate) const EFFECT: usize = 17;

    /// A claim has three of the columns. The others only have the right types.
    pub(crate) const OF_CLAIM: &str =
        "NULL, NULL, 0, 0, 0, NULL, result, NULL, NULL, 0, 0, 0, 0, 0, fingerprint, message_id, NULL";

    pub(crate) fn of_ledger(sql: &Syntax) -> String {
        format!(
            "state, effect_key, generation, owner, token, request, result, error, fingerprint, age, ends_at, max_age, \
             seen_at, {}, {}, message_id, effect",
            sql.now, sql.no_bytes
        )
    }
}

impl OtherRow {
    pub(crate) fn read(row: &dyn Row) -> sqlx::Result<Self> {
        Ok(Self {
            message: row.text(column::MESSAGE)?,
            effect: row.text(column::EFFECT)?,
            key: EffectKey::read(row, column::KEY)?,
        })
    }
}

impl Record {
    pub(crate) fn read(row: &dyn Row) -> sqlx::Result<Self> {
        let state = row.text(column::STATE)?;
        let mut known = [
            LedgerState::Started,
            LedgerState::Rejected,
            LedgerState::Declined,
            LedgerState::Done,
        ]
        .into_iter();
        let owner = row.number(column::OWNER)?;

        // If the testing kit simulated a crash of the delivery that holds the lease, treat the lease as long over. A
        // test then waits neither for the lease to expire, nor for the call to become visible at the provider.
        let is_long_over = owner != 0 && failpoints::is_dead(owner);
        Ok(Self {
            // Any other state counts as `Spoiled`, the cautious choice: a request may have acted.
            state: known
                .find(|known| known.name() == state)
                .unwrap_or(LedgerState::Spoiled),
            key: EffectKey::read(row, column::KEY)?,
            generation: row.number(column::GENERATION)?,
            owner,
            token: row.number(column::TOKEN)?,
            request: row.text(column::REQUEST)?,
            // The stored result or, if there is none, the stored error.
            result: row.optional_text(column::RESULT)?.ok_or(row.text(column::ERROR)?),
            content: Content::read(row.optional_text(column::CONTENT)?.as_deref()),
            // Add the time since `seen_at` to the stored age. That is normally almost zero, but a cluster may have
            // rolled back the statement that brings `age` up to date.
            age: span(row.number(column::AGE)?)
                + span(row.number(column::NOW)?.saturating_sub(row.number(column::SEEN_AT)?)),
            ends_at: if is_long_over { 0 } else { row.number(column::ENDS_AT)? },
            max_age: row.optional_number(column::MAX_AGE)?.map(span),
            now: row.number(column::NOW)?,
        })
    }

    /// Whether every request under this key was sent while the effect had a `find`. A request from before that may lack
    /// what `find` searches for.
    pub(crate) fn was_sent_with_find(&self) -> bool {
        self.token > 0 && self.token % WITH_FIND == 0
    }

    pub(crate) fn is_undone(&self) -> bool {
        self.state == LedgerState::Declined && self.result.as_ref().is_err_and(|error| error == UNDONE)
    }

    pub(crate) fn is_skipped(&self) -> bool {
        self.state == LedgerState::Declined && self.result.as_ref().is_err_and(|error| error == SKIPPED)
    }

    /// What is left of the lease, if someone holds it.
    pub(crate) fn leased_for(&self) -> Option<Duration> {
        if self.owner != 0 && self.ends_at > self.now {
            Some(span(self.ends_at - self.now))
        } else {
            None
        }
    }

    /// Returns the time since the last lease ended. No request can have been sent during that time.
    pub(crate) fn quiet_for(&self) -> Duration {
        span(self.now.saturating_sub(self.ends_at))
    }
}

/// Identifies the input for which an external call was made: the message's fingerprint and, if an operator corrected
/// its dead letter, which payload.
///
/// It is stored in the column `fingerprint` of `idem_effects`, as up to three words: the fingerprint in hexadecimal,
/// the payload's digest after [`PAYLOAD`] unless it is the original payload, and that of the last refused delivery
/// after [`REFUSED`]. For an HTTP request, the two words of `origin` come first. Earlier releases ignore those two,
/// because they take the last word that they do not know for the fingerprint.
#[derive(Default)]
pub(crate) struct Content {
    /// For an HTTP request, the digests of its scope after [`CLIENT`] and of its key after [`REQUEST`].
    pub(crate) origin: Vec<String>,
    pub(crate) fingerprint: Option<String>,
    /// The digest of a corrected payload.
    pub(crate) correction: Option<String>,
}

pub(crate) const REQUEST: &str = "request:";
const PAYLOAD: &str = "payload:";
const REFUSED: &str = "refused:";
const ORIGINAL: &str = "original";

impl Content {
    pub(crate) fn read(column: Option<&str>) -> Self {
        let mut content = Self::default();
        for word in column.into_iter().flat_map(|column| column.split(' ')) {
            if let Some(payload) = word.strip_prefix(PAYLOAD) {
                content.correction = if payload == ORIGINAL {
                    None
                } else {
                    Some(payload.to_owned())
                };
            } else if word.starts_with(CLIENT) || word.starts_with(REQUEST) {
                content.origin.push(word.to_owned());
            } else if !word.starts_with(REFUSED) {
                content.fingerprint = Some(word.to_owned());
            }
        }
        content
    }

    /// Formats the column `fingerprint`. `refused` is the content of a delivery that was refused, to be noted as well.
    pub(crate) fn column(&self, refused: Option<&Self>) -> Option<String> {
        let payload = self.correction.as_ref().map(|digest| format!("{PAYLOAD}{digest}"));
        let refused = refused.map(|other| format!("{REFUSED}{}", other.correction.as_deref().unwrap_or(ORIGINAL)));
        let words = [self.fingerprint.clone(), payload, refused];
        let words: Vec<String> = self.origin.iter().cloned().chain(words.into_iter().flatten()).collect();
        if words.is_empty() { None } else { Some(words.join(" ")) }
    }

    /// Decodes the stored fingerprint. Malformed digits give an empty vector, which matches no message.
    pub(crate) fn fingerprint(&self) -> Option<Vec<u8>> {
        Some(hex::decode(self.fingerprint.as_ref()?).unwrap_or_default())
    }
}

pub(crate) fn digest(payload: &[u8]) -> String {
    hex::encode(Sha256::digest(payload))
}

/// Returns an SQL assignment that accepts the stored call for the payload that was last refused. It turns the word
/// `refused:` into a second `payload:`, and [`Content::read`] uses the last one.
pub(crate) fn accept_refused() -> String {
    format!("fingerprint = replace(fingerprint, '{REFUSED}', '{PAYLOAD}')")
}
