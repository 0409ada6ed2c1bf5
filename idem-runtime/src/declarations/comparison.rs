//! The two sides that the rules compare, and the questions that several rules ask about them.

use crate::declarations::declaration::{Address, Declaration};
use crate::declarations::facts::Facts;
use crate::declarations::program::{Declared, Program};
use crate::declarations::record::{Entry, Status};
use crate::declarations::table::Stored;

/// What one namespace and tenant has recorded, beside what its starting program declares.
pub(super) struct Comparison<'a> {
    pub(super) program: &'a Program,
    pub(super) facts: &'a Facts,
    pub(super) now: i64,
    pub(super) declared: &'a [Declared],
    pub(super) recorded: Vec<Recorded<'a>>,
}

/// An entry, with its place in the records.
#[derive(Clone, Copy)]
pub(super) struct Recorded<'a> {
    pub(super) consumer: &'a str,
    pub(super) index: usize,
    pub(super) entry: &'a Entry,
    pub(super) declaration: &'a Declaration,
}

impl Recorded<'_> {
    pub(super) fn is_current(&self) -> bool {
        self.entry.status == Status::Current
    }

    pub(super) fn is_replaced(&self) -> bool {
        self.entry.status == Status::Replaced
    }

    pub(super) fn is_routed(&self) -> bool {
        self.declaration.route.is_some()
    }
}

impl Entry {
    pub(super) fn belongs_to(&self, program: &Program) -> bool {
        self.namespace == program.namespace && self.tenant == program.tenant
    }
}

impl<'a> Comparison<'a> {
    pub(super) fn new(program: &'a Program, declared: &'a [Declared], stored: &'a Stored, facts: &'a Facts) -> Self {
        let mut recorded = Vec::new();
        for (consumer, record) in &stored.records {
            for (index, entry) in record.entries.iter().enumerate() {
                if entry.belongs_to(program) {
                    recorded.push(Recorded {
                        consumer,
                        index,
                        entry,
                        declaration: &entry.declaration,
                    });
                }
            }
        }
        Self {
            program,
            facts,
            now: stored.now,
            declared,
            recorded,
        }
    }

    pub(super) fn recorded_for(&self, consumer: &str) -> impl Iterator<Item = Recorded<'a>> + Clone {
        self.recorded
            .iter()
            .copied()
            .filter(move |old| old.consumer == consumer)
    }

    pub(super) fn declared_for(&self, consumer: &str) -> impl Iterator<Item = &'a Declaration> + Clone {
        let declared = self.declared.iter().filter(move |new| new.consumer == consumer);
        declared.map(|new| &new.declaration)
    }

    /// The declarations that have to be compared. One that was already running before it had a record is no change.
    pub(super) fn to_compare(&self) -> impl Iterator<Item = &'a Declared> {
        self.declared.iter().filter(|new| {
            let Some(address) = new.declaration.address() else {
                return true;
            };
            let undeclared = &self.facts.fleet.undeclared;
            self.knows(new.consumer, address) || !undeclared.contains(&(new.consumer.to_owned(), address.clone()))
        })
    }

    /// Whether a program has ever routed this consumer at this address.
    pub(super) fn knows(&self, consumer: &str, address: &Address) -> bool {
        self.recorded_for(consumer)
            .any(|old| old.declaration.address() == Some(address))
    }

    /// Whether the starting program has a `Consumer` with this address.
    pub(super) fn runs(&self, address: &Address) -> bool {
        self.declared
            .iter()
            .any(|new| new.declaration.address() == Some(address))
    }

    /// Whether the starting program has a function for this consumer, with or without a route.
    pub(super) fn links(&self, consumer: &str) -> bool {
        self.declared_for(consumer).next().is_some()
    }

    /// The entry that shows that this very declaration has run before.
    pub(super) fn entry_for(&self, consumer: &str, declaration: &Declaration) -> Option<Recorded<'a>> {
        self.recorded_for(consumer).find(|old| old.declaration == declaration)
    }

    /// The processes that run this declaration now.
    pub(super) fn live_processes(&self, old: Recorded<'_>) -> Vec<i64> {
        self.facts.fleet.live(old.entry, self.now)
    }

    pub(super) fn is_live(&self, old: Recorded<'_>) -> bool {
        !self.live_processes(old).is_empty()
    }

    /// Whether the program has functions for the old consumer, but none with the recorded body. If some of them get the same
    /// messages as `beside`, only those count.
    pub(super) fn is_edited(&self, old: Recorded<'_>, beside: &Declaration) -> bool {
        let mut functions: Vec<&Declaration> = self.declared_for(old.consumer).collect();
        if functions.iter().any(|function| self.share_a_type(function, beside)) {
            functions.retain(|function| self.share_a_type(function, beside));
        }
        !functions.is_empty() && functions.iter().all(|function| function.body != old.declaration.body)
    }

    /// Whether two functions that no service routes seem to get the same messages.
    pub(super) fn look_alike(&self, old: Recorded<'_>, new: &Declaration) -> bool {
        if self.recorded_for(old.consumer).any(|other| other.is_routed()) {
            return false;
        }
        let old = old.declaration;
        let has_same_type = new.message_type.is_some() && new.message_type == old.message_type;
        new.crate_name() == old.crate_name() && (new.function == old.function || new.body == old.body || has_same_type)
    }

    /// Whether some type leads to both.
    pub(super) fn share_a_type(&self, one: &Declaration, other: &Declaration) -> bool {
        one.patterns().iter().any(|pattern| self.takes(other, pattern))
    }

    /// Whether some type that matches the pattern leads to this function.
    pub(super) fn takes(&self, declaration: &Declaration, pattern: &str) -> bool {
        let mut patterns = declaration.patterns().iter();
        patterns.any(|own| (self.program.overlap)(own, pattern))
    }

    /// Whether a declaration of the same consumer gets the messages that a recorded one has got. Several functions may
    /// share a consumer, each for its own messages.
    pub(super) fn succeeds(&self, new: &Declaration, old: Recorded<'_>) -> bool {
        let is_same_function = new.function == old.declaration.function;
        match (&old.declaration.route, &new.route) {
            (Some(_), Some(_)) => is_same_function || self.share_a_type(old.declaration, new),
            // In a service, the role that routes the function compares it.
            (Some(_), None) => is_same_function && self.program.routes.is_none(),
            (None, Some(_)) => is_same_function && !self.recorded_for(old.consumer).any(|other| other.is_routed()),
            (None, None) => is_same_function || self.is_renamed(old, new),
        }
    }

    /// Whether one function has disappeared, and another is new in the same crate. Another crate may be another program.
    fn is_renamed(&self, old: Recorded<'_>, new: &Declaration) -> bool {
        let has_disappeared = !self
            .declared_for(old.consumer)
            .any(|other| other.function == old.declaration.function);
        let is_new = !self
            .recorded_for(old.consumer)
            .any(|other| other.is_current() && other.declaration.function == new.function);
        has_disappeared && is_new && old.declaration.crate_name() == new.crate_name()
    }
}
