//! A row of the audit table `idem_history`, as operators see it.

use std::time::SystemTime;

use crate::backend::query::Row;
use crate::message::tombstone::time_of;

/// The version of the row layout that this release writes.
pub(crate) const VERSION: i64 = 1;

/// One change to one letter, effect, event or claim.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Record {
    /// The record's id. Later records have higher ones.
    pub id: i64,
    /// When the change was made, by the database's clock.
    pub at: SystemTime,
    /// Who made the change.
    pub who: String,
    /// What was done.
    pub action: Action,
    /// The consumer, unless the change concerns an event or all consumers.
    pub consumer: Option<String>,
    /// The message's key in its stored form, or the event's id.
    pub key: Option<String>,
    /// The message's business key, after a `|`.
    pub business_key: Option<String>,
    /// The id of the dead letter.
    pub letter: Option<i64>,
    /// The idempotency key of the effect.
    pub effect: Option<String>,
    /// The state or the status before the change.
    pub previous_state: Option<String>,
    /// The payload or the result that was replaced, unless it has been erased.
    pub replaced: Option<Vec<u8>>,
    /// The new payload or result, unless it has been erased.
    pub replacement: Option<Vec<u8>>,
}

impl Record {
    /// The columns after `id`, in the order in which they are read and written.
    pub(crate) const COLUMNS: &str = "acted_at, actor, action, consumer, message_id, business_key, letter, effect_key, \
        previous_state, replaced, replacement";

    pub(crate) fn read(row: &dyn Row) -> sqlx::Result<Self> {
        let data = |column| Ok::<_, sqlx::Error>(row.optional_bytes(column)?.filter(|bytes| !bytes.is_empty()));
        let name = row.text(3)?;
        let action = Action::ALL.into_iter().find(|action| action.name() == name);
        Ok(Self {
            id: row.number(0)?,
            at: time_of(row.number(1)?),
            who: row.text(2)?,
            action: action.unwrap_or(Action::Other),
            consumer: row.optional_text(4)?,
            key: row.optional_text(5)?,
            business_key: row.optional_text(6)?,
            letter: row.optional_number(7)?,
            effect: row.optional_text(8)?,
            previous_state: row.optional_text(9)?,
            replaced: data(10)?,
            replacement: data(11)?,
        })
    }

    /// Describes the change in words that follow the actor's name, such as "dropped dead letter 7". The text contains
    /// no message key and no payload.
    #[must_use]
    pub fn summary(&self) -> String {
        let letter = self.letter.unwrap_or_default();
        let effect = self.effect.as_deref().unwrap_or_default();
        let consumer = self.consumer.as_deref().unwrap_or_default();
        match self.action {
            Action::Replay => format!("marked dead letter {letter} for replay"),
            Action::Unmark => format!("stopped the replay of dead letter {letter}"),
            Action::Correct => format!("corrected the payload of dead letter {letter}"),
            Action::Copy => format!("sent the message of dead letter {letter} again, with another payload"),
            Action::Drop => format!("dropped dead letter {letter}"),
            Action::Archive => format!("archived dead letter {letter}"),
            Action::SettleDone => format!("settled the effect {effect} as done"),
            Action::SettleNotDone => format!("settled the effect {effect} as not done"),
            Action::SettleUndone => format!("settled the effect {effect} as undone"),
            Action::RetryEvent => "retried the event".to_owned(),
            Action::DropEvent => "dropped the event".to_owned(),
            Action::ResendEvent => "resent the event".to_owned(),
            Action::RunMessage => "ended the message's wait in the inbox".to_owned(),
            Action::DropMessage => "dropped the message from the inbox".to_owned(),
            Action::Pause => format!("paused `{consumer}`"),
            Action::Resume => format!("resumed `{consumer}`"),
            Action::Dismiss => "dismissed the stopped and silent processes".to_owned(),
            Action::Accept => format!("accepted the change `{consumer}`"),
            Action::Adopt => format!("named the namespace `{consumer}` as an owner"),
            Action::Forget => "removed the claim".to_owned(),
            Action::Rerun => "removed the claim, and queued the message again".to_owned(),
            Action::Erase => "erased the message's data".to_owned(),
            Action::Fail => "first failed on it".to_owned(),
            Action::Other => "made a change that only a newer release knows".to_owned(),
        }
    }
}

/// The kind of a [`Record`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Action {
    /// A letter was marked for replay.
    Replay,
    /// A letter was given another payload, and marked for replay.
    Correct,
    /// The producer sent a letter's message again, with another payload. The letter itself is unchanged.
    Copy,
    /// A letter was deleted.
    Drop,
    /// A letter was archived.
    Archive,
    /// An effect was settled as done.
    SettleDone,
    /// An effect was settled as not done.
    SettleNotDone,
    /// An effect was settled as undone.
    SettleUndone,
    /// An event was scheduled for another try.
    RetryEvent,
    /// An event, or the copy of a sent one, was deleted.
    DropEvent,
    /// A sent event was put back into the outbox.
    ResendEvent,
    /// A message in the inbox was made due.
    RunMessage,
    /// A message in the inbox was deleted.
    DropMessage,
    /// A claim was removed.
    Forget,
    /// A message's payloads, requests and results were erased.
    Erase,
    /// A letter's mark for replay was removed, because its job was stopped.
    Unmark,
    /// An action that this release does not know.
    Other,
    /// A consumer or a handler was paused. The record's `replacement` is the reason.
    Pause,
    /// A consumer or a handler was resumed.
    Resume,
    /// Processes that had stopped or were silent were forgotten.
    Dismiss,
    /// A change to a handler was accepted. The record's `consumer` is the name of the change.
    Accept,
    /// A namespace became the owner of handlers or of the outbox. The record's `consumer` is that namespace.
    Adopt,
    /// A handler first failed on a message whose letter was marked for replay later. A replay deletes the letter, so this record
    /// keeps the time. It is no operator's change, and `Actions::history` leaves it out.
    Fail,
    /// A claim was removed, and its finished message was queued for that handler again.
    Rerun,
}

impl Action {
    const ALL: [Self; 23] = [
        Self::Replay,
        Self::Unmark,
        Self::Correct,
        Self::Copy,
        Self::Drop,
        Self::Archive,
        Self::SettleDone,
        Self::SettleNotDone,
        Self::SettleUndone,
        Self::RetryEvent,
        Self::DropEvent,
        Self::ResendEvent,
        Self::RunMessage,
        Self::DropMessage,
        Self::Forget,
        Self::Erase,
        Self::Pause,
        Self::Resume,
        Self::Dismiss,
        Self::Accept,
        Self::Adopt,
        Self::Fail,
        Self::Rerun,
    ];

    /// The variant's name in snake case, as it is stored.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Replay => "replay",
            Self::Unmark => "unmark",
            Self::Correct => "correct",
            Self::Copy => "copy",
            Self::Drop => "drop",
            Self::Archive => "archive",
            Self::SettleDone => "settle_done",
            Self::SettleNotDone => "settle_not_done",
            Self::SettleUndone => "settle_undone",
            Self::RetryEvent => "retry_event",
            Self::DropEvent => "drop_event",
            Self::ResendEvent => "resend_event",
            Self::RunMessage => "run_message",
            Self::DropMessage => "drop_message",
            Self::Forget => "forget",
            Self::Erase => "erase",
            Self::Pause => "pause",
            Self::Resume => "resume",
            Self::Dismiss => "dismiss",
            Self::Accept => "accept",
            Self::Adopt => "adopt",
            Self::Fail => "fail",
            Self::Rerun => "rerun",
            Self::Other => "other",
        }
    }
}
