//! A difference between a program and the record that can repeat or lose a message, and the name that accepts it.

use sha2::{Digest as _, Sha256};

use crate::declarations::comparison::{Comparison, Recorded};

/// How many hexadecimal digits end the name of a change.
const DIGITS: usize = 12;

pub(super) struct Hazard<'a> {
    /// The name of the change. Several hazards have the same if they come from one edit.
    pub(super) change: String,
    /// What has changed, and what would happen.
    pub(super) what: String,
    /// The safe way to get what the user probably wants.
    pub(super) remedy: &'static str,
    /// The recorded declaration whose messages are at risk.
    pub(super) old: Recorded<'a>,
    /// The declaration that conflicts with it, as text.
    pub(super) new: String,
    /// An earlier declaration to which the program returns with this change.
    pub(super) earlier: Option<Recorded<'a>>,
    pub(super) kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// The new declaration takes the old one's place.
    Replaces,
    /// The same, for the ids of envelopes, whose check has a waiver.
    ReplacesEnvelopeId,
    /// The same, for a `Consumer` that is known to have a pause or waiting messages.
    Renames,
    /// Both declarations stay in use.
    Joins,
}

/// What an unsafe change puts at risk.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stake {
    /// The old declaration has this, as in "claims".
    Stored(&'static str),
    /// It has nothing yet, but a process runs it.
    Running,
}

impl Hazard<'_> {
    /// Returns `None` if the old declaration has nothing to lose.
    pub(super) fn stake(&self, comparison: &Comparison<'_>) -> Option<Stake> {
        let facts = comparison.facts;
        let consumer = self.old.consumer;
        let stored = if self.kind == Kind::Renames {
            "a pause or waiting messages"
        } else if facts.with_claims.contains(consumer) {
            "claims"
        } else if facts.with_effects.contains(consumer) {
            "unsettled effects"
        } else if facts.with_waiting_work.contains(consumer) {
            "waiting messages"
        } else if self.old.declaration.effects.iter().any(|effect| !effect.has_ledger) {
            // Such a call leaves no trace until its message is processed.
            "an effect with `no_ledger`, which may be unfinished"
        } else if comparison.recorded_for(consumer).any(|old| comparison.is_live(old)) {
            return Some(Stake::Running);
        } else {
            return None;
        };
        Some(Stake::Stored(stored))
    }

    /// What an operator reads about the change, on one line.
    pub(super) fn description(&self) -> String {
        format!("{}. Before: {}. After: {}", self.what, self.old.declaration, self.new)
    }
}

/// Names a change by what is new in it, so that the name fits every environment, whatever that has run before.
///
/// Users paste these names into their code, so **neither this function nor what a rule passes to it may ever change**.
pub(super) fn change_name<'p>(subject: &str, parts: impl IntoIterator<Item = &'p str>) -> String {
    let mut digest = Sha256::new();
    digest.update(format!("{}:{subject}", subject.len()));
    for part in parts {
        digest.update(format!("{}:{part}", part.len()));
    }
    let mut digits = hex::encode(digest.finalize());
    digits.truncate(DIGITS);
    // The subject only helps people. It has to pass through a shell unquoted, and must not look like an option.
    let readable = subject.trim_start_matches('-').chars().take(40);
    let readable: String = readable.map(|c| if is_plain(c) { c } else { '_' }).collect();
    format!("{readable}:{digits}")
}

/// Whether this has the form of a change's name.
pub(crate) fn is_change_name(name: &str) -> bool {
    name.split_once(':').is_some_and(|(subject, digits)| {
        let is_digit = |c: char| matches!(c, '0'..='9' | 'a'..='f');
        subject.len() <= 40 && subject.chars().all(is_plain) && digits.len() == DIGITS && digits.chars().all(is_digit)
    })
}

fn is_plain(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-')
}
