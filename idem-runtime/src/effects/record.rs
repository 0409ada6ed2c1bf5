//! An effect's row in the ledger.

use std::time::Duration;

use crate::database::portable::run::Row;
use crate::effects::effect::Json;
use crate::effects::key::EffectKey;
use crate::protocol::points;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    /// A request may have acted, or may still.
    Started,
    /// Likewise, and the provider answers this key with a stored error.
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
    pub(crate) fingerprint: Option<Vec<u8>>,
    /// How much of the window is used up.
    pub(crate) age: Duration,
    /// The usable window as it was declared when the key was first sent. `None` if the provider knew no keys.
    pub(crate) max_age: Option<Duration>,
    ends_at: i64,
    now: i64,
}

impl Record {
    pub(crate) const COLUMNS: &str = "state, effect_key, generation, owner, token, request, result, error, fingerprint, age, ends_at, max_age, seen_at";

    pub(crate) fn read(row: &dyn Row) -> sqlx::Result<Self> {
        let (state, mut known) = (
            row.text(1)?,
            [State::Started, State::Rejected, State::Declined, State::Done].into_iter(),
        );
        let owner = row.number(4)?;
        // The testing kit does not wait for the lease of a worker that it has killed, nor for its call to settle.
        let is_long_over = owner != 0 && points::is_dead(owner);
        Ok(Self {
            state: known.find(|known| known.name() == state).unwrap_or(State::Spoiled),
            key: row
                .text(2)?
                .parse()
                .map_err(|error| sqlx::Error::Decode(Box::new(error)))?,
            generation: row.number(3)?,
            owner,
            token: row.number(5)?,
            request: row.text(6)?,
            result: row.optional_text(7)?.ok_or(row.text(8)?),
            fingerprint: row
                .optional_text(9)?
                .map(|digits| from_hex(&digits).unwrap_or_default()),
            // A cluster may have taken away the statement that brings `age` up to date.
            age: span(row.number(10)?) + span(row.number(14)?.saturating_sub(row.number(13)?)),
            ends_at: if is_long_over { 0 } else { row.number(11)? },
            max_age: row.optional_number(12)?.map(span),
            now: row.number(14)?,
        })
    }

    /// What is left of the lease, if someone holds it.
    pub(crate) fn leased_for(&self) -> Option<Duration> {
        (self.owner != 0 && self.ends_at > self.now).then(|| span(self.ends_at - self.now))
    }

    /// How long until nothing can have been sent for this long.
    pub(crate) fn until_quiet_for(&self, time: Duration) -> Duration {
        time.saturating_sub(span(self.now.saturating_sub(self.ends_at)))
    }
}

/// `None` unless the text consists of pairs of hexadecimal digits.
fn from_hex(digits: &str) -> Option<Vec<u8>> {
    let byte = |at: usize| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
    (0..digits.len()).step_by(2).map(byte).collect()
}

fn span(milliseconds: i64) -> Duration {
    Duration::from_millis(milliseconds.max(0).unsigned_abs())
}
