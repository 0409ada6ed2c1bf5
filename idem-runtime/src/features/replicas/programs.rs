//! Decides when a worker that has gone is replaced, so that nobody has to store messages for it any more.
//!
//! Workers that share a source and a program's name are versions of that program. Each source is judged by itself, so a worker is
//! only replaced on a source by one that reads it.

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

    pub(crate) fn handlers(&self) -> impl Iterator<Item = &Handler> {
        self.consumers.iter().flat_map(|consumer| &consumer.handlers)
    }

    /// Whether others have taken its place on all of its sources. A service has only one kind of web process.
    pub(super) fn is_replaced(&self, all: &[Self]) -> bool {
        if self.is_web() {
            let is_web = |other: &&Self| other.is_web() && other.service == self.service;
            return all.iter().filter(is_web).any(|other| other.follows(self));
        }
        self.consumers.iter().all(|own| self.is_replaced_on(own, all))
    }

    /// Whether a version of its program has taken its place on the source of this consumer, or any worker with all of its routes.
    pub(super) fn is_replaced_on(&self, consumer: &Consumer, all: &[Self]) -> bool {
        for other in all.iter().filter(|other| other.service == self.service) {
            let Some(theirs) = other.on_source_of(consumer) else {
                continue;
            };
            if other.follows(self) && other.is_version_of(self) {
                return true;
            }
            if other.has_outlived(self) && theirs.has_all_routes_of(consumer) {
                return true;
            }
        }
        false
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
    fn on_source_of(&self, theirs: &Consumer) -> Option<&Consumer> {
        let mut consumers = self.consumers.iter();
        consumers.find(|own| own.name == theirs.name && own.queue == theirs.queue)
    }
}

impl Consumer {
    fn has_all_routes_of(&self, other: &Self) -> bool {
        self.reading == other.reading && other.routes().all(|theirs| self.routes().any(|own| own == theirs))
    }

    /// Each handler's `consumer`, with each of its patterns.
    fn routes(&self) -> impl Iterator<Item = (&String, &String)> {
        self.handlers.iter().flat_map(|handler| {
            let patterns = handler.patterns.iter();
            patterns.map(|pattern| (&handler.consumer, pattern))
        })
    }
}
