//! An effect's row in the ledger.

use std::time::Duration;

use crate::database::portable::run::Row;
use crate::effects::content::Content;
use crate::effects::effect::Json;
use crate::effects::key::EffectKey;
use crate::protocol::points;

/// The error of a declined row whose effect has happened and was undone.
pub(crate) const UNDONE: &str = "it was undone";

/// What a program with `find` adds to the token. All others add 1, earlier releases too. So the token is a multiple of
/// this only as long as every request under the key was sent with a `find`.
pub(crate) const WITH_FIND: i64 = 1 << 32;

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
            key: key(row, 3)?,
        })
    }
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
            key: key(row, 2)?,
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

    /// Whether `find` can see every request under this key. One that was sent without it may lack what it searches for.
    pub(crate) fn was_sent_with_find(&self) -> bool {
        self.token > 0 && self.token % WITH_FIND == 0
    }

    pub(crate) fn is_undone(&self) -> bool {
        self.state == State::Declined && self.result.as_ref().is_err_and(|error| error == UNDONE)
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

fn key(row: &dyn Row, column: usize) -> sqlx::Result<EffectKey> {
    row.text(column)?
        .parse()
        .map_err(|error| sqlx::Error::Decode(Box::new(error)))
}

fn span(milliseconds: i64) -> Duration {
    Duration::from_millis(milliseconds.max(0).unsigned_abs())
}
