//! The result of a run, as text that is also Markdown, and as JSON.

use std::fmt;
use std::time::Duration;

use serde_json::{Map, Value, json};

use crate::check::Verdict;
use crate::tally::{Counts, Tally};

/// One run.
#[derive(Debug, Clone)]
pub(crate) struct Report {
    pub(crate) database: &'static str,
    pub(crate) broker: &'static str,
    pub(crate) seed: u64,
    pub(crate) consumers: usize,
    /// How long harm was done.
    pub(crate) time: Duration,
    /// From the end of the harm until the queue was empty and everything at rest.
    pub(crate) drain: Duration,
    pub(crate) messages: i64,
    /// The poison among them, by kind.
    pub(crate) poison: Counts,
    /// The dead letters, by error.
    pub(crate) letters: Counts,
    /// What became of the messages with an effect.
    pub(crate) calls: Counts,
    /// Messages published a second time: on purpose, and because the broker's confirmation was lost.
    pub(crate) duplicates: u64,
    pub(crate) again: u64,
    pub(crate) old_claims_left: i64,
    pub(crate) tally: Tally,
    pub(crate) verdict: Verdict,
    /// What did not finish, one sentence each.
    pub(crate) wedged: Vec<String>,
    /// Kinds of harm in the schedule that did not happen.
    pub(crate) missing: Vec<String>,
    /// The command that repeats the run.
    pub(crate) command: String,
}

impl Report {
    /// Nothing was lost, doubled, wedged or unexpected, and every kind of harm has happened.
    pub(crate) fn is_good(&self) -> bool {
        self.verdict == Verdict::default()
            && self.wedged.is_empty()
            && self.tally.unexpected.is_empty()
            && self.missing.is_empty()
    }

    fn rate(&self) -> u64 {
        self.tally.deliveries / self.time.as_secs().max(1)
    }

    pub(crate) fn json(&self) -> Value {
        let counts = |counts: &Counts| {
            let pairs = counts.iter().map(|(name, count)| (name.to_owned(), count.into()));
            Value::Object(pairs.collect::<Map<String, Value>>())
        };
        json!({
            "good": self.is_good(),
            "database": self.database,
            "broker": self.broker,
            "seed": self.seed,
            "consumers": self.consumers,
            "seconds": self.time.as_secs(),
            "drain_seconds": self.drain.as_secs_f32(),
            "messages": self.messages,
            "duplicates": self.duplicates,
            "published_again": self.again,
            "deliveries": self.tally.deliveries,
            "deliveries_per_second": self.rate(),
            "redelivered": self.tally.redelivered,
            "outcomes": counts(&self.tally.outcomes),
            "poison": counts(&self.poison),
            "letters": counts(&self.letters),
            "calls": counts(&self.calls),
            "aborts": self.tally.aborts,
            "verdicts": counts(&self.tally.verdicts),
            "groups": counts(&self.tally.groups.formed),
            "groups_rolled_back": counts(&self.tally.groups.rolled_back),
            "faults": self.tally.harm.total(),
            "harm": counts(&self.tally.harm),
            "mishaps": counts(&self.tally.mishaps),
            "errors": counts(&self.tally.errors),
            "answers": counts(&self.tally.answers),
            "leaks_looked_for": self.tally.leaks_looked_for,
            "claims_deadlocked": self.tally.claims_deadlocked,
            "old_claims_left": self.old_claims_left,
            "lost": self.verdict.lost,
            "doubled": self.verdict.doubled,
            "wrong": self.verdict.wrong,
            "wedged": self.wedged,
            "unexpected": self.tally.unexpected,
            "harm_missing": self.missing,
            "command": self.command,
        })
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tally = &self.tally;
        writeln!(f, "\n## {} and {}, seed {}\n", self.database, self.broker, self.seed)?;
        writeln!(f, "| | |\n|---|---:|")?;
        let rows = [
            ("seconds of harm", self.time.as_secs().to_string()),
            (
                "seconds until all was at rest",
                format!("{:.1}", self.drain.as_secs_f32()),
            ),
            ("consumers", self.consumers.to_string()),
            ("messages", self.messages.to_string()),
            ("poison among them", self.poison.total().to_string()),
            ("dead letters", self.letters.total().to_string()),
            ("workers aborted by poison", tally.aborts.to_string()),
            ("published twice on purpose", self.duplicates.to_string()),
            ("published again, the answer lost", self.again.to_string()),
            ("deliveries", tally.deliveries.to_string()),
            ("deliveries per second", self.rate().to_string()),
            ("redelivered, of the acknowledged", tally.redelivered.to_string()),
            ("faults of the schedule", tally.harm.total().to_string()),
            ("kinds of them", tally.harm.len().to_string()),
            ("mishaps within deliveries", tally.mishaps.total().to_string()),
            (
                "connections searched for a leaked transaction",
                tally.leaks_looked_for.to_string(),
            ),
            ("deadlocks among claims", tally.claims_deadlocked.to_string()),
            ("old claims not yet pruned", self.old_claims_left.to_string()),
            ("**lost**", self.verdict.lost.len().to_string()),
            ("**doubled**", self.verdict.doubled.len().to_string()),
            ("**wedged**", self.wedged.len().to_string()),
            (
                "**otherwise wrong**",
                (self.verdict.wrong.len() + tally.unexpected.len()).to_string(),
            ),
        ];
        for (name, value) in rows {
            writeln!(f, "| {name} | {value} |")?;
        }
        table(f, "Outcome", &tally.outcomes)?;
        table(f, "Calls to the provider", &self.calls)?;
        table(f, "Poison", &self.poison)?;
        table(f, "Error of a dead letter", &self.letters)?;
        table(f, "Reason of a verdict", &tally.verdicts)?;
        table(f, "Groups formed", &tally.groups.formed)?;
        table(f, "Groups rolled back, by reason", &tally.groups.rolled_back)?;
        table(f, "Fault of the schedule", &tally.harm)?;
        table(f, "Mishap", &tally.mishaps)?;
        table(f, "Error of a delivery", &tally.errors)?;
        table(f, "Error of the database, as it answered", &tally.answers)?;
        self.conclude(f)
    }
}

impl Report {
    /// Lists what went wrong, and says whether the run is good.
    fn conclude(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lists = [
            ("Lost", &self.verdict.lost),
            ("Doubled", &self.verdict.doubled),
            ("Wedged", &self.wedged),
            ("Wrong", &self.verdict.wrong),
            ("Unexpected", &self.tally.unexpected),
            ("Harm that did not happen", &self.missing),
        ];
        for (name, list) in lists {
            if !list.is_empty() {
                writeln!(f, "\n{name}, {}:\n", list.len())?;
                for line in list.iter().take(20) {
                    writeln!(f, "- {line}")?;
                }
            }
        }
        if self.is_good() {
            writeln!(f, "\nGood: nothing lost, doubled or wedged.")
        } else {
            writeln!(f, "\n**Bad.** The same schedule and messages again: `{}`", self.command)
        }
    }
}

fn table(f: &mut fmt::Formatter<'_>, title: &str, counts: &Counts) -> fmt::Result {
    if counts.len() == 0 {
        return Ok(());
    }
    writeln!(f, "\n| {title} | |\n|---|---:|")?;
    for (name, count) in counts.iter() {
        writeln!(f, "| {name} | {count} |")?;
    }
    Ok(())
}
