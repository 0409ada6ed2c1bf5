//! An effect's row in the ledger.

use std::time::Duration;

use sha2::{Digest as _, Sha256};

use crate::backend::ledger::{CLIENT, UNDONE};
use crate::backend::letters::span;
use crate::backend::query::Row;
use crate::effects::effect::Json;
use crate::effects::key::EffectKey;
use crate::protocol::failpoints;

/// What a program with `find` adds to the token. All others add 1, earlier releases too. So the token is a multiple of
/// this only as long as every request under the key was sent with a `find`.
pub(crate) const WITH_FIND: i64 = 1 << 32;

/// The error of a declined row whose key was never sent, because `read` has skipped the call.
pub(crate) const SKIPPED: &str = "it was skipped";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    /// A request may have acted, or may still.
    Started,
    /// A request may have acted, and the provider answers this key with a stored error.
    Spoiled,
    /// Every request with this key was answered, and none acted.
    Rejected,
    /// No request with this key has acted, or ever will.
    Declined,
    Done,
}

impl State {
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

pub(crate) struct Record {
    pub(crate) state: State,
    pub(crate) key: EffectKey,
    pub(crate) generation: i64,
    pub(crate) owner: i64,
    pub(crate) token: i64,
    pub(crate) request: String,
    pub(crate) result: Json,
    pub(crate) content: Content,
    /// How much of the window is used up.
    pub(crate) age: Duration,
    /// The usable window at its shortest since the key was first sent. `None` if the provider knew no keys then.
    pub(crate) max_age: Option<Duration>,
    ends_at: i64,
    now: i64,
}

/// Another row of the same message, whose call may have acted.
pub(crate) struct Other {
    pub(crate) message: String,
    pub(crate) effect: String,
    pub(crate) key: EffectKey,
}

impl Other {
    pub(crate) const COLUMNS: &str = "message_id, effect, effect_key";

    pub(crate) fn read(row: &dyn Row) -> sqlx::Result<Self> {
        Ok(Self {
            message: row.text(1)?,
            effect: row.text(2)?,
            key: EffectKey::read(row, 3)?,
        })
    }
}

impl Record {
    pub(crate) const COLUMNS: &str = "state, effect_key, generation, owner, token, request, result, error, fingerprint, age, ends_at, max_age, seen_at";

    pub(crate) fn read(row: &dyn Row) -> sqlx::Result<Self> {
        let state = row.text(1)?;
        let mut known = [State::Started, State::Rejected, State::Declined, State::Done].into_iter();
        let owner = row.number(4)?;
        // The testing kit does not wait for the lease of a worker that it has killed, nor for its call to settle.
        let is_long_over = owner != 0 && failpoints::is_dead(owner);
        Ok(Self {
            state: known.find(|known| known.name() == state).unwrap_or(State::Spoiled),
            key: EffectKey::read(row, 2)?,
            generation: row.number(3)?,
            owner,
            token: row.number(5)?,
            request: row.text(6)?,
            result: row.optional_text(7)?.ok_or(row.text(8)?),
            content: Content::read(row.optional_text(9)?.as_deref()),
            // A cluster may have taken away the statement that brings `age` up to date.
            age: span(row.number(10)?) + span(row.number(14)?.saturating_sub(row.number(13)?)),
            ends_at: if is_long_over { 0 } else { row.number(11)? },
            max_age: row.optional_number(12)?.map(span),
            now: row.number(14)?,
        })
    }

    /// Whether `find` can see every request under this key. An earlier one may lack what `find` searches for.
    pub(crate) fn was_sent_with_find(&self) -> bool {
        self.token > 0 && self.token % WITH_FIND == 0
    }

    pub(crate) fn is_undone(&self) -> bool {
        self.state == State::Declined && self.result.as_ref().is_err_and(|error| error == UNDONE)
    }

    pub(crate) fn is_skipped(&self) -> bool {
        self.state == State::Declined && self.result.as_ref().is_err_and(|error| error == SKIPPED)
    }

    /// What is left of the lease, if someone holds it.
    pub(crate) fn leased_for(&self) -> Option<Duration> {
        (self.owner != 0 && self.ends_at > self.now).then(|| span(self.ends_at - self.now))
    }

    /// For how long nothing can have been sent.
    pub(crate) fn quiet_for(&self) -> Duration {
        span(self.now.saturating_sub(self.ends_at))
    }
}

/// What a call was made for: the message's fingerprint, and which payload of its dead letter.
///
/// This is the ledger's column `fingerprint`. It has up to three words: the fingerprint in hexadecimal, the payload
/// after [`PAYLOAD`] unless it is the original one, and the payload of the last refused delivery after [`REFUSED`].
/// The two words of an HTTP request come before these. Earlier releases take the last word that they do not know for the
/// fingerprint, so they ignore them.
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
                content.correction = (payload != ORIGINAL).then(|| payload.to_owned());
            } else if word.starts_with(CLIENT) || word.starts_with(REQUEST) {
                content.origin.push(word.to_owned());
            } else if !word.starts_with(REFUSED) {
                content.fingerprint = Some(word.to_owned());
            }
        }
        content
    }

    /// The column's value, with the content of a delivery that was refused.
    pub(crate) fn column(&self, refused: Option<&Self>) -> Option<String> {
        let payload = self.correction.as_ref().map(|digest| format!("{PAYLOAD}{digest}"));
        let refused = refused.map(|other| format!("{REFUSED}{}", other.correction.as_deref().unwrap_or(ORIGINAL)));
        let words = [self.fingerprint.clone(), payload, refused];
        let words: Vec<String> = self.origin.iter().cloned().chain(words.into_iter().flatten()).collect();
        (!words.is_empty()).then(|| words.join(" "))
    }

    /// The fingerprint's bytes. Malformed digits give none, which no fingerprint equals.
    pub(crate) fn fingerprint(&self) -> Option<Vec<u8>> {
        Some(hex::decode(self.fingerprint.as_ref()?).unwrap_or_default())
    }
}

pub(crate) fn digest(payload: &[u8]) -> String {
    hex::encode(Sha256::digest(payload))
}

/// The assignment that lets the call count for the payload that was last refused. The later word wins.
pub(crate) fn accept_refused() -> String {
    format!("fingerprint = replace(fingerprint, '{REFUSED}', '{PAYLOAD}')")
}
