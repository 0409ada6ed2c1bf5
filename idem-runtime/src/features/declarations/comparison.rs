//! Holds the handlers' *declarations* (their keys, effects and routes), both as recorded in the database and as the
//! starting program has them, and answers the questions that several rules ask about them.

use std::collections::BTreeSet;

use crate::features::declarations::declaration::{Address, Declaration};
use crate::features::declarations::facts::Facts;
use crate::features::declarations::program::{NewDeclaration, Program};
use crate::features::declarations::record::{EntryStatus, RecordEntry};
use crate::features::declarations::table::Snapshot;

/// The declarations of a starting program, and those that were recorded for the same namespace and tenant.
pub(super) struct Comparison<'a> {
    pub(super) program: &'a Program,
    pub(super) facts: &'a Facts,
    pub(super) stored: &'a Snapshot,
    pub(super) now: i64,
    pub(super) declared: &'a [NewDeclaration],
    pub(super) recorded: Vec<OldDeclaration<'a>>,
}

/// A handler's declaration (its keys, effects and route) as an earlier start stored it in the database. `consumer` and
/// `index` say where its entry is in the stored records.
#[derive(Clone, Copy)]
pub(super) struct OldDeclaration<'a> {
    pub(super) consumer: &'a str,
    pub(super) index: usize,
    pub(super) entry: &'a RecordEntry,
    pub(super) declaration: &'a Declaration,
}

impl OldDeclaration<'_> {
    pub(super) fn is_current(&self) -> bool {
        self.entry.status == EntryStatus::Current
    }

    pub(super) fn is_replaced(&self) -> bool {
        self.entry.status == EntryStatus::Replaced
    }

    pub(super) fn is_routed(&self) -> bool {
        self.declaration.route.is_some()
    }

    /// Names the version and the tenant that had this declaration, as far as they are known. Each begins with a comma.
    pub(super) fn origin(&self) -> String {
        let version = self.entry.version.as_ref().map(|name| format!(", in version {name}"));
        let tenant = self
            .entry
            .tenant
            .as_ref()
            .map(|name| format!(", for the tenant `{name}`"));
        version.into_iter().chain(tenant).collect()
    }

    /// Names the handler in a sentence about its body, with its function if that has another name.
    pub(super) fn body(&self) -> String {
        if self.declaration.name() == self.consumer {
            format!("the body of `{}`", self.consumer)
        } else {
            format!("the body of `{}` (`{}`)", self.consumer, self.declaration.function)
        }
    }
}

impl RecordEntry {
    pub(super) fn belongs_to(&self, program: &Program) -> bool {
        self.namespace == program.namespace && self.tenant == program.tenant
    }
}

impl<'a> Comparison<'a> {
    /// Pairs the declarations of a starting program with those that are recorded for its namespace and tenant.
    pub(super) fn new(
        program: &'a Program,
        declared: &'a [NewDeclaration],
        stored: &'a Snapshot,
        facts: &'a Facts,
    ) -> Self {
        let mut recorded = Vec::new();
        for (consumer, record) in &stored.records {
            for (index, entry) in record.entries.iter().enumerate() {
                if entry.belongs_to(program) {
                    recorded.push(OldDeclaration {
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
            stored,
            now: stored.now,
            declared,
            recorded,
        }
    }

    pub(super) fn recorded_for(&self, consumer: &str) -> impl Iterator<Item = OldDeclaration<'a>> + Clone {
        self.recorded
            .iter()
            .copied()
            .filter(move |old| old.consumer == consumer)
    }

    pub(super) fn declared_for(&self, consumer: &str) -> impl Iterator<Item = &'a Declaration> + Clone {
        let declared = self.declared.iter().filter(move |new| new.consumer == consumer);
        declared.map(|new| &new.declaration)
    }

    /// Returns the program's handler declarations that have to be checked for unsafe changes. It skips a declaration
    /// that is not stored yet if a process that stores no declarations already runs the same handler through the same
    /// `Consumer`, because that is no change.
    pub(super) fn to_compare(&self) -> impl Iterator<Item = &'a NewDeclaration> {
        self.declared.iter().filter(|new| {
            let Some(address) = new.declaration.address() else {
                return true;
            };
            let undeclared = &self.facts.fleet.undeclared;
            self.knows(new.consumer, address) || !undeclared.contains(&(new.consumer.to_owned(), address.clone()))
        })
    }

    /// Whether any program has ever routed messages to this handler through the `Consumer` with this address.
    pub(super) fn knows(&self, consumer: &str, address: &Address) -> bool {
        self.recorded_for(consumer)
            .any(|old| old.declaration.address() == Some(address))
    }

    /// Whether any recorded declaration of this consumer has a route.
    pub(super) fn was_routed(&self, consumer: &str) -> bool {
        self.recorded_for(consumer).any(|old| old.is_routed())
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

    /// Whether the starting program says that this consumer has several functions. One that it lacks may then be in another
    /// build.
    pub(super) fn shares(&self, consumer: &str) -> bool {
        let mut handlers = self.program.handlers.iter();
        handlers.any(|handler| handler.consumer == consumer && handler.allows_shared_consumer)
    }

    /// Finds the entry of exactly this declaration, which exists if a program started with it before.
    pub(super) fn entry_for(&self, consumer: &str, declaration: &Declaration) -> Option<OldDeclaration<'a>> {
        self.recorded_for(consumer).find(|old| old.declaration == declaration)
    }

    /// Returns the ids of the processes that run this recorded declaration now.
    pub(super) fn live_processes(&self, old: OldDeclaration<'_>) -> Vec<i64> {
        self.facts.fleet.live(old.entry, self.now)
    }

    pub(super) fn is_live(&self, old: OldDeclaration<'_>) -> bool {
        !self.live_processes(old).is_empty()
    }

    /// Whether the body of the recorded handler `old` was edited: the program has functions for its consumer, but none
    /// with the recorded body. If some of those functions receive the same messages as `beside`, only they are
    /// compared.
    pub(super) fn is_edited(&self, old: OldDeclaration<'_>, beside: &Declaration) -> bool {
        let mut functions: Vec<&Declaration> = self.declared_for(old.consumer).collect();
        if functions.iter().any(|function| self.share_a_type(function, beside)) {
            functions.retain(|function| self.share_a_type(function, beside));
        }
        !functions.is_empty() && functions.iter().all(|function| function.body != old.declaration.body)
    }

    /// Returns the shapes of the program's bodies that get the same messages as `new`, including its own. They tell one
    /// move of work from another.
    pub(super) fn shapes_beside(&self, new: &NewDeclaration) -> BTreeSet<&'a str> {
        let own = &new.declaration;
        let is_beside = |other: &Declaration| {
            let has_same_type =
                own.route.is_none() && own.message_type.is_some() && own.message_type == other.message_type;
            other == own || has_same_type || self.share_a_type(own, other)
        };
        let beside = self.declared.iter().filter(|other| is_beside(&other.declaration));
        beside.map(|other| other.shape.as_str()).collect()
    }

    /// Guesses whether two functions without routes receive the same messages: they are in the same crate, and have the
    /// same path, body or message type.
    pub(super) fn look_alike(&self, old: OldDeclaration<'_>, new: &Declaration) -> bool {
        if self.was_routed(old.consumer) {
            return false;
        }
        let old = old.declaration;
        let has_same_type = new.message_type.is_some() && new.message_type == old.message_type;
        new.crate_name() == old.crate_name() && (new.is_same_function(old) || new.body == old.body || has_same_type)
    }

    /// Whether some message type is routed to both declarations.
    pub(super) fn share_a_type(&self, one: &Declaration, other: &Declaration) -> bool {
        one.patterns().iter().any(|pattern| self.takes(other, pattern))
    }

    /// Whether some message type that matches `pattern` is routed to this declaration.
    pub(super) fn takes(&self, declaration: &Declaration, pattern: &str) -> bool {
        let mut patterns = declaration.patterns().iter();
        patterns.any(|own| (self.program.overlap)(own, pattern))
    }

    /// Whether `new` is the successor of `old`, a recorded declaration of the same consumer, and so receives its
    /// messages. The consumer name alone does not tell, because several functions may share it, each for its own
    /// messages.
    pub(super) fn succeeds(&self, new: &Declaration, old: OldDeclaration<'_>) -> bool {
        // A method with the same name is another handler if the program has both. Otherwise its type may have been renamed.
        let is_namesake = new.function == old.declaration.function;
        let is_same_function = new.is_same_function(old.declaration) || is_namesake && !self.has_function_of(old);
        match (&old.declaration.route, &new.route) {
            (Some(_), Some(_)) => is_same_function || self.share_a_type(old.declaration, new),
            // The function had a route, and has none in this program. A service may contain a function that only
            // another of its roles (the same binary, started with other routes) routes. Leave the comparison to that
            // role, and compare here only if the program is not a service.
            (Some(_), None) => is_same_function && self.program.routes.is_none(),
            (None, Some(_)) => {
                let is_renamed = self.is_renamed(old, new) && !self.shares(old.consumer);
                (is_same_function || is_renamed) && !self.was_routed(old.consumer)
            }
            (None, None) => is_same_function || self.is_renamed(old, new),
        }
    }

    /// Whether `new` looks like `old` under another name: the old function disappeared, and the new one appeared in the
    /// same crate. A function in another crate may belong to another program.
    fn is_renamed(&self, old: OldDeclaration<'_>, new: &Declaration) -> bool {
        self.appears_in_place_of(old, new) && old.declaration.crate_name() == new.crate_name()
    }

    /// Whether the program lacks the function of `old`, and `new` is a function that was not recorded for its consumer.
    pub(super) fn appears_in_place_of(&self, old: OldDeclaration<'_>, new: &Declaration) -> bool {
        let is_new = !self
            .recorded_for(old.consumer)
            .any(|other| other.is_current() && other.declaration.is_same_function(new));
        !self.has_function_of(old) && is_new
    }

    fn has_function_of(&self, old: OldDeclaration<'_>) -> bool {
        self.declared_for(old.consumer)
            .any(|other| other.is_same_function(old.declaration))
    }
}
