//! A dead letter as operators see it, and how it is read from its row.

use std::fmt;
use std::time::SystemTime;

use crate::backend::letters::ID_HEADER;
use crate::backend::query::Row;
use crate::message::tombstone::time_of;
use crate::protocol::letter::progress::{Progress, decode_headers};
use crate::verdict::received::Received;

/// A message that was dead-lettered, without its payload. Times are by the database's clock.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Letter {
    /// The letter's id, which is never used again.
    pub id: i64,
    /// The consumer that dead-lettered the message.
    pub consumer: String,
    /// The message's key in its stored form, if it has one.
    pub key: Option<String>,
    /// If the message has no key, the id in its header [`ID_HEADER`].
    pub message_id: Option<String>,
    /// The message's business key, if it has one.
    pub business_key: Option<String>,
    /// The message's version, if it has one.
    pub version: Option<i64>,
    /// What is to happen to the letter.
    pub state: State,
    /// The message's counted failures, crashes and replays.
    pub attempts: u32,
    /// When the message first failed.
    pub first_at: SystemTime,
    /// When the message was dead-lettered, or its last replay failed.
    pub last_at: SystemTime,
    /// The id of the letter's [`Group`].
    pub group: String,
    /// The last error, with that error's sources. After 8 KiB it ends in `…`.
    pub error: String,
}

impl Letter {
    pub(crate) const COLUMNS: &str = "id, consumer, message_id, business_key, version, state, attempts, first_at, last_at, error_group, error, \
         CASE WHEN message_id IS NULL THEN headers END";

    pub(crate) fn read(row: &dyn Row) -> sqlx::Result<Self> {
        let (headers, _) = decode_headers(&row.optional_bytes(11)?.unwrap_or_default());
        let id = headers.into_iter().rfind(|(name, _)| name == ID_HEADER);
        Ok(Self {
            id: row.number(0)?,
            consumer: row.text(1)?,
            key: row.optional_text(2)?,
            message_id: id.and_then(|(_, id)| String::from_utf8(id).ok()),
            business_key: row.optional_text(3)?.map(|key| key.trim_start_matches('|').to_owned()),
            version: row.optional_number(4)?,
            state: State::named(&row.text(5)?),
            attempts: row.count(6)?,
            first_at: time_of(row.number(7)?),
            last_at: time_of(row.number(8)?),
            group: row.text(9)?,
            error: error(row, 10)?,
        })
    }
}

/// Reads an error's text from a binary column.
pub(crate) fn error(row: &dyn Row, column: usize) -> sqlx::Result<String> {
    Ok(String::from_utf8_lossy(&row.optional_bytes(column)?.unwrap_or_default()).into_owned())
}

/// A letter with its payload and headers.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Contents {
    /// The letter.
    pub letter: Letter,
    /// What a replay delivers.
    pub received: Received,
    /// The payload as it arrived, if it has been corrected since.
    pub original: Option<Vec<u8>>,
    /// The consumers whose handlers are known to be done with the message. A replay does not run those again.
    pub done_by: Vec<String>,
    /// Whether a handler failed after it had committed its claim.
    pub(crate) has_committed_claims: bool,
}

impl Contents {
    /// How many [`columns`](Self::columns) there are.
    pub(crate) const WIDTH: usize = 15;

    pub(crate) fn columns() -> String {
        format!("{}, headers, payload, corrected", Letter::COLUMNS)
    }

    pub(crate) fn read(row: &dyn Row) -> sqlx::Result<Self> {
        let mut payload = row.optional_bytes(13)?.unwrap_or_default();
        let corrected = row.optional_bytes(14)?;
        let original = corrected.map(|corrected| std::mem::replace(&mut payload, corrected));
        let mut received = Received::new(payload).read_from_database(true);
        let (headers, progress) = Progress::decode(&row.optional_bytes(12)?.unwrap_or_default());
        for (name, value) in headers {
            received = received.header(name, value);
        }
        Ok(Self {
            letter: Letter::read(row)?,
            received,
            original,
            has_committed_claims: progress.has_committed_claims(),
            done_by: progress.consumers(),
        })
    }
}

/// What is to happen to a [`Letter`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum State {
    /// The letter stays until an operator replays or discards it, or until it expires.
    Dead,
    /// The letter is replayed as soon as the letter of an earlier version is gone (`gapless`).
    Waiting,
    /// The letter is marked for a [`Replayer`](crate::failures::Replayer).
    Replay,
    /// The letter was discarded, and is only kept for reference.
    Archived,
}

impl State {
    const ALL: [Self; 4] = [Self::Dead, Self::Waiting, Self::Replay, Self::Archived];

    /// Parses a state. A name that this release does not know counts as dead.
    pub(crate) fn named(name: &str) -> Self {
        let state = Self::ALL.into_iter().find(|known| known.name() == name);
        state.unwrap_or(Self::Dead)
    }

    fn name(self) -> &'static str {
        match self {
            Self::Dead => "dead",
            Self::Waiting => "waiting",
            Self::Replay => "replay",
            Self::Archived => "archived",
        }
    }
}

/// The variant's name in lower case, as it is stored.
impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// A consumer's letters that have the same error, apart from numbers, ids and quoted values. HTTP statuses are told apart.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Group {
    /// The group's id, for [`Filter::group`](crate::failures::Filter::group). It depends only on the error.
    pub id: String,
    /// The consumer.
    pub consumer: String,
    /// The error, with `?` for what differs between letters.
    pub error: String,
    /// How many letters the group has.
    pub letters: u64,
    /// The earliest [`Letter::first_at`].
    pub first_at: SystemTime,
    /// The latest [`Letter::last_at`].
    pub last_at: SystemTime,
    /// The lowest [`Letter::id`].
    pub first_id: i64,
    /// The highest [`Letter::id`].
    pub last_id: i64,
}
