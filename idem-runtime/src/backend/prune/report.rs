//! What a run of the pruner did, and what a run would do.

use crate::util::finding::counted;

/// What a run of the pruner did.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Pruned {
    /// How many claims were removed from the plain table, business keys included.
    pub claims: u64,
    /// How many of those claims were business keys.
    pub business_keys: u64,
    /// In how many transactions the claims were removed.
    pub chunks: u64,
    /// How many claims went into the archive, those of dropped days included.
    pub archived: u64,
    /// How many dead letters were discarded because they were past their window, archived letters included.
    pub letters: u64,
    /// How many counts of attempts were removed, because their message has a claim or has not come back for 30 days.
    pub attempts: u64,
    /// How many rows were removed from the ledger of effects. An archive gets those rows too.
    pub effects: u64,
    /// How many records were removed from the history of operators' actions.
    pub records: u64,
    /// How many finished messages were removed, because the time for which their service keeps them has passed.
    pub finished: u64,
    /// How many days were created in the table by days.
    pub days_created: u32,
    /// How many days were dropped from the table by days.
    pub days_dropped: u32,
    /// How many claims the database refused to remove, for example because a foreign key refers to them or a trigger
    /// fails. Each run tries them again.
    pub refused: u64,
    /// The database's error for the first refused claim.
    pub refusal: Option<String>,
    /// Whether the run ended early because another pruner is running. This is not an error.
    pub is_busy: bool,
    /// Consumers that have claims but no window, so their claims are kept forever. Consumers of this program whose
    /// claims are versions are left out.
    pub without_window: Vec<String>,
    /// Consumers whose window was set by name, and is shorter than the one that their handler has recorded. The run has used
    /// the shorter one.
    pub below_record: Vec<String>,
}

/// For example `removed 12 claims (2 business keys) in 1 chunk, 12 archived`.
impl std::fmt::Display for Pruned {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "removed {}", counted(self.claims, "claim"))?;
        if self.business_keys > 0 {
            write!(f, " ({})", counted(self.business_keys, "business key"))?;
        }
        write!(f, " in {}", counted(self.chunks, "chunk"))?;
        if self.archived > 0 {
            write!(f, ", {} archived", self.archived)?;
        }
        for (days, what) in [(self.days_dropped, "dropped"), (self.days_created, "created")] {
            if days > 0 {
                write!(f, ", {} {what}", counted(days.into(), "day"))?;
            }
        }
        if self.letters > 0 {
            write!(f, ", {} discarded", counted(self.letters, "dead letter"))?;
        }
        if self.attempts > 0 {
            write!(f, ", {} of attempts removed", counted(self.attempts, "count"))?;
        }
        if self.effects > 0 {
            write!(f, ", {} removed from the ledger", counted(self.effects, "effect"))?;
        }
        if self.records > 0 {
            write!(f, ", {} removed from the history", counted(self.records, "record"))?;
        }
        if self.finished > 0 {
            write!(f, ", {} removed", counted(self.finished, "finished message"))?;
        }
        if self.is_busy {
            f.write_str("; another pruner is running")?;
        }
        if let Some(refusal) = &self.refusal {
            let claims = counted(self.refused, "claim");
            write!(f, "; {claims} cannot be removed: {refusal}")?;
        }
        if !self.without_window.is_empty() {
            write!(
                f,
                "; no retention window is set for: {}",
                self.without_window.join(", ")
            )?;
        }
        if !self.below_record.is_empty() {
            write!(
                f,
                "; the window is shorter than the recorded one for: {}",
                self.below_record.join(", ")
            )?;
        }
        Ok(())
    }
}

/// What a run would remove for one consumer.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Due {
    /// The consumer.
    pub consumer: String,
    /// How many of its claims are past their window, business keys included.
    pub claims: u64,
    /// How many of those claims are business keys.
    pub business_keys: u64,
    /// The time of the oldest of those claims, in UTC, for example `2026-11-30T08:46:20.000000Z`.
    pub oldest: Option<String>,
}
