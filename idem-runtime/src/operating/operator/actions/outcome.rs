//! The results of operators' actions: an *objection*, which says why the whole action was refused, or a *disposition*
//! for each of its items, which says whether the item was changed or skipped.

use sha2::{Digest as _, Sha256};

use crate::error::Error;

/// Why an action failed.
#[derive(Debug, thiserror::Error)]
pub enum ActionError {
    /// The action is not possible, and changed nothing.
    #[error(transparent)]
    Refused(#[from] Objection),
    /// The database failed.
    #[error(transparent)]
    Database(#[from] Error),
}

/// Why an action is not possible, and what to do instead.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what}; {remedy}")]
#[non_exhaustive]
pub struct Objection {
    /// What sort of objection this is.
    pub kind: ObjectionKind,
    /// What stands in the way. It may quote names and keys, so escape it before you show it.
    pub what: String,
    /// What to do about it.
    pub remedy: &'static str,
}

/// The sorts of [`Objection`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ObjectionKind {
    /// The request makes no sense, whatever the tables hold.
    Invalid,
    /// The letter or the effect does not exist.
    Missing,
    /// The present state does not allow the action.
    Conflict,
    /// The rows changed after the plan was made.
    Changed,
    /// The action is probably a mistake. The operator can insist on it.
    Doubtful,
}

impl ObjectionKind {
    pub(super) fn because(self, what: impl Into<String>, remedy: &'static str) -> Objection {
        Objection {
            kind: self,
            what: what.into(),
            remedy,
        }
    }
}

/// Builds the objection that `thing`, such as "dead letter", changed after the plan was made.
pub(super) fn changed(thing: &str) -> Objection {
    let what = format!("the {thing} has changed in the meantime");
    ObjectionKind::Changed.because(what, "review it again before you decide")
}

/// Hashes the values that a plan read into a short stamp. Comparing stamps later shows whether a row changed.
pub(super) fn stamp(seen: &[&[u8]]) -> String {
    let digest = seen.iter().fold(Sha256::new(), |digest, part| {
        digest
            .chain_update((part.len() as u64).to_le_bytes())
            .chain_update(part)
    });
    hex::encode(digest.finalize().iter().take(8).copied().collect::<Vec<u8>>())
}

/// What an action did.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Applied {
    /// What became of each item. A dead letter is identified by its id, an event or a waiting message by its position,
    /// and a claim by its index in the plan. Empty for a settlement and for an erasure, which succeed or fail as a
    /// whole.
    pub items: Vec<(i64, Disposition)>,
    /// Whether the changes are in the history.
    pub is_recorded: bool,
    /// The id of the [job](crate::operator::Job) that tracks the letters, if the job tables can be used. If that job
    /// was stopped or taken over, `items` lacks the letters that it did not reach.
    pub job: Option<i64>,
}

impl Applied {
    /// What to tell an operator whose change is not recorded.
    pub const NOT_RECORDED: &str = "Nothing was recorded, because the table `idem_history` is missing, or this user may \
        not write to it. `idem migrate --letters` creates it, and `idem schema --history` prints its SQL.";

    /// What to tell an operator whose replay or drop has no job.
    pub const NO_JOB: &str = "You cannot follow or stop this job, because the table `idem_jobs` is missing, or this \
        user may not write to it. `idem migrate --letters` creates it, and `idem schema --jobs` prints its SQL.";

    pub(super) fn new(is_recorded: bool) -> Self {
        Self {
            items: Vec::new(),
            is_recorded,
            job: None,
        }
    }

    /// The items with this disposition.
    #[must_use]
    pub fn with(&self, disposition: Disposition) -> Vec<i64> {
        let items = self.items.iter().filter(|(_, own)| *own == disposition);
        items.map(|(item, _)| *item).collect()
    }

    /// How many items have this disposition.
    #[must_use]
    pub fn count(&self, disposition: Disposition) -> u64 {
        self.items.iter().filter(|(_, own)| *own == disposition).count() as u64
    }

    /// Whether every item is now in the state that the action aimed for.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        let mut dispositions = self.items.iter().map(|(_, disposition)| disposition);
        dispositions.all(|disposition| matches!(disposition, Disposition::Done | Disposition::Already))
    }
}

/// What became of one item of a plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Disposition {
    /// The item was changed as planned.
    Done,
    /// There was nothing left to do, as after a second submission of the same action.
    Already,
    /// The item was skipped, because it changed or disappeared after the plan was made.
    Changed,
    /// The letter stays because, under `gapless`, only the next version can be skipped.
    OutOfTurn,
    /// The letter was not marked, because its replay would repeat an effect that was undone.
    Undone,
    /// The process was not dismissed, because its program may merely be away.
    Away,
}

impl Disposition {
    /// The variant's name in snake case.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Already => "already",
            Self::Changed => "changed",
            Self::OutOfTurn => "out_of_turn",
            Self::Undone => "undone",
            Self::Away => "away",
        }
    }
}

/// Joins the first twenty items with commas, and says how many more there are.
pub(super) fn listed(items: &[impl ToString]) -> String {
    const FEW: usize = 20;
    let named: Vec<String> = items.iter().take(FEW).map(ToString::to_string).collect();
    match items.len().saturating_sub(FEW) {
        0 => named.join(", "),
        rest => format!("{}, and {rest} more", named.join(", ")),
    }
}
