//! Decides when a worker that has gone is replaced, so that nobody has to store messages for it any more.
//!
//! Workers that share a source and a program's name are versions of that program. Each source is judged by itself, so a worker is
//! only replaced on a source by one that reads it.

use std::collections::HashSet;
use std::time::SystemTime;

use crate::features::health::thresholds::DEPLOY;
use crate::features::replicas::report::{Consumer, Handler, Presence, Process};

impl Process {
    /// Whether both are workers, and versions of one program. A row without a name only belongs with those that have its routes.
    pub(super) fn is_version_of(&self, other: &Self) -> bool {
        let is_same_program = match (&self.program, &other.program) {
            (Some(own), Some(theirs)) => own == theirs,
            _ => self.consumers == other.consumers,
        };
        is_same_program && self.shares_a_source_with(other)
    }

    pub(super) fn shares_a_source_with(&self, other: &Self) -> bool {
        let mut consumers = self.consumers.iter();
        self.service == other.service && consumers.any(|own| other.on_source_of(own).is_some())
    }

    /// Whether both have a `consumer` or a function in common.
    pub(super) fn shares_a_handler_with(&self, other: &Self) -> bool {
        let is_same =
            |own: &Handler, theirs: &Handler| own.consumer == theirs.consumer || own.function == theirs.function;
        self.handlers()
            .any(|own| other.handlers().any(|theirs| is_same(own, theirs)))
    }

    pub(super) fn handlers(&self) -> impl Iterator<Item = &Handler> {
        self.consumers.iter().flat_map(|consumer| &consumer.handlers)
    }

    /// Whether others have taken its place on all of its sources. A service has only one kind of web process.
    pub(crate) fn is_replaced(&self, all: &[Self]) -> bool {
        if self.is_web() {
            let is_web = |other: &&Self| other.is_web() && other.service == self.service;
            return all.iter().filter(is_web).any(|other| other.follows(self));
        }
        self.consumers.iter().all(|own| self.is_replaced_on(own, all))
    }

    /// Whether a version of its program has taken its place on the source of this consumer.
    pub(super) fn is_replaced_on(&self, consumer: &Consumer, all: &[Self]) -> bool {
        let mut readers = all.iter().filter(|other| other.on_source_of(consumer).is_some());
        readers.any(|other| other.follows(self) && other.is_version_of(self))
    }

    /// Whether its program goes on under a new name: a worker with all of its routes has outlived it, and that one's name first
    /// ran after it had started. Any other program may drop those routes, and count on this one to come back for them.
    pub(super) fn is_renamed(&self, all: &[Self]) -> bool {
        let mut survivors = all.iter().filter(|other| other.has_outlived(self));
        survivors.any(|other| other.program_since() > self.started && other.has_all_routes_of(self))
    }

    /// When the first worker with its name started.
    pub(super) fn program_since(&self) -> SystemTime {
        self.report.program_since.unwrap_or(self.started)
    }

    /// Whether it has outlived the other by the time of a deploy, or is newer and has outlived the other's clean stop. So the
    /// last process of a program is followed by none.
    pub(super) fn follows(&self, other: &Self) -> bool {
        let was_stopped_for_it = other.presence == Presence::Stopped && other.started < self.started;
        self.has_outlived(other) || (was_stopped_for_it && self.silence < other.silence)
    }

    fn has_outlived(&self, other: &Self) -> bool {
        other.silence.saturating_sub(self.silence) >= DEPLOY
    }

    /// Returns its own consumer of the source that another process's consumer reads.
    pub(super) fn on_source_of(&self, theirs: &Consumer) -> Option<&Consumer> {
        let mut consumers = self.consumers.iter();
        consumers.find(|own| own.name == theirs.name && own.queue == theirs.queue)
    }

    fn has_all_routes_of(&self, other: &Self) -> bool {
        let has_all = |theirs: &Consumer| {
            let own = self.on_source_of(theirs);
            own.is_some_and(|own| own.reading == theirs.reading && routes(own).is_superset(&routes(theirs)))
        };
        self.service == other.service && other.consumers.iter().all(has_all)
    }
}

/// Returns each handler's `consumer`, with each of its patterns.
fn routes(consumer: &Consumer) -> HashSet<(&String, &String)> {
    let mut routes = HashSet::new();
    for handler in &consumer.handlers {
        routes.extend(handler.patterns.iter().map(|pattern| (&handler.consumer, pattern)));
    }
    routes
}
