//! *Hazards*: differences between a starting program's handlers and those recorded in the database that can repeat or
//! lose a message.

use sha2::{Digest as _, Sha256};

use crate::features::declarations::comparison::{Comparison, OldDeclaration};

/// How many hexadecimal digits end the name of a change.
const DIGITS: usize = 12;

/// One unsafe difference between a declaration of the starting program and a recorded declaration.
pub(super) struct Hazard<'a> {
    /// The name under which the user accepts the change. Hazards that come from the same edit share this name.
    pub(super) change: String,
    /// What changed, and what would happen to messages.
    pub(super) what: String,
    /// The safe way to get what the user probably wants.
    pub(super) remedy: &'static str,
    /// The recorded declaration whose messages are at risk.
    pub(super) old: OldDeclaration<'a>,
    /// The starting program's declaration, which conflicts with `old`, as text.
    pub(super) new: String,
    /// Set if the change is a rollback: the earlier declaration that the program returns to. A rollback is allowed, and
    /// only causes a warning.
    pub(super) earlier: Option<OldDeclaration<'a>>,
    pub(super) kind: HazardKind,
}

/// How the new handler declaration in an unsafe change relates to the recorded one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum HazardKind {
    /// The new declaration takes the old one's place.
    Replaces,
    /// Like `Replaces`, for a change to ids that are read from envelopes. The program can waive this check
    /// (`id-change`).
    ReplacesEnvelopeId,
    /// Like `Replaces`, for a renamed `Consumer` that is known to have a pause or waiting messages.
    Renames,
    /// Like `Replaces`, for a handler with claims that gets other types of messages. The rule has checked the stake.
    Reroutes {
        /// The handler's `consumer` in the starting program.
        consumer: &'static str,
    },
    /// Both declarations stay in use.
    Joins,
}

/// What an unsafe change puts at risk.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stake {
    /// The old declaration has stored state. The text names it for the error message, as in "claims".
    Stored(&'static str),
    /// The old declaration has stored nothing yet, but a running process uses it.
    Running,
}

impl Hazard<'_> {
    /// Finds out what this unsafe change puts at risk. Returns `None` if the old declaration has no stored state and is
    /// not running, which makes the change harmless.
    pub(super) fn stake(&self, comparison: &Comparison<'_>) -> Option<Stake> {
        let facts = comparison.facts;
        let consumer = self.old.consumer;
        let stored = if self.kind == HazardKind::Renames {
            "a pause or waiting messages"
        } else if matches!(self.kind, HazardKind::Reroutes { .. }) && comparison.is_live(self.old) {
            return Some(Stake::Running);
        } else if facts.with_claims.contains(consumer) {
            "claims"
        } else if facts.with_effects.contains(consumer) {
            "unsettled effects"
        } else if facts.with_waiting_work.contains(consumer) {
            "waiting messages"
        } else if self.old.declaration.effects.iter().any(|effect| !effect.has_ledger) {
            // An effect with `no_ledger` leaves no trace in the database until its message is processed. So assume the
            // worst: that an external call was made for a message that is still unprocessed.
            "an effect with `no_ledger`, which may be unfinished"
        } else if comparison.recorded_for(consumer).any(|old| comparison.is_live(old)) {
            return Some(Stake::Running);
        } else {
            return None;
        };
        Some(Stake::Stored(stored))
    }

    /// Describes the change for an operator, on one line.
    pub(super) fn description(&self) -> String {
        let Self { what, old, new, .. } = self;
        format!("{what}. Before{}: {}. After: {new}", old.origin(), old.declaration)
    }
}

/// Builds the name of a change, such as `billing:3f9a1c2e7b40`. The name depends only on the new declaration, so it is
/// the same in every environment, whichever version ran there before.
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
    // The prefix only makes the name readable. Sanitise it, so that the name passes through a shell unquoted and does
    // not look like an option.
    let readable = subject.trim_start_matches('-').chars().take(40);
    let readable: String = readable.map(|c| if is_plain(c) { c } else { '_' }).collect();
    format!("{readable}:{digits}")
}

/// Whether a text has the form that [`change_name`] produces.
pub(crate) fn is_change_name(name: &str) -> bool {
    name.split_once(':').is_some_and(|(subject, digits)| {
        let is_digit = |c: char| matches!(c, '0'..='9' | 'a'..='f');
        subject.len() <= 40 && subject.chars().all(is_plain) && digits.len() == DIGITS && digits.chars().all(is_digit)
    })
}

fn is_plain(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-')
}
