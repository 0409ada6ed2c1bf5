//! Tells the versions of one program from different programs that read the same source.
//!
//! A deploy has two sets of routes too, but not for long. So two workers are *different programs* once they have run side by side
//! for the time of a deploy. Each then counts the routes that only the other has as *foreign*, and keeps them in its report.
//! A later version inherits them, so the evidence outlasts the rows that it came from.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::features::health::thresholds::DEPLOY;
use crate::features::replicas::report::{Consumer, Presence, Process, Route};
use crate::message::pattern::Pattern;

/// The processes of one or more services, and what is known about their programs.
pub(crate) struct Programs<'p> {
    all: &'p [Process],
    versions: Vec<Version<'p>>,
    /// For each worker's id, its index in `versions`.
    indexes: BTreeMap<i64, usize>,
}

/// The workers of one service that have the same routes.
struct Version<'p> {
    /// Any one of them.
    sample: &'p Process,
    workers: Vec<&'p Process>,
    routes: BTreeSet<Route>,
    foreign: BTreeSet<Route>,
}

/// How well one worker's routes fit the idea that it is the next version of another.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Likeness {
    None,
    /// It takes all of the other's types, but through a wildcard, as a new program that listens in would too.
    Wider,
    /// It shares a handler with the other, or has all of its patterns.
    Close,
}

impl<'p> Programs<'p> {
    pub(crate) fn new(all: &'p [Process]) -> Self {
        let mut versions = group_by_routes(all);
        for index in 0..versions.len() {
            versions[index].foreign = evidence(&versions[index], &versions);
        }

        // Go from the oldest version to the newest, so that each passes on what it has inherited itself.
        versions.sort_by_cached_key(|version| version.workers.iter().map(|worker| worker.started).max());
        for index in 0..versions.len() {
            let inherited = inheritance(&versions[index], &versions);
            versions[index].foreign.extend(inherited);
        }

        let mut indexes = BTreeMap::new();
        for (index, version) in versions.iter().enumerate() {
            indexes.extend(version.workers.iter().map(|worker| (worker.id, index)));
        }
        Self { all, versions, indexes }
    }

    pub(crate) fn processes(&self) -> &'p [Process] {
        self.all
    }

    /// The routes that a worker knows to belong to other programs.
    pub(super) fn foreign_routes(&self, worker: &Process) -> BTreeSet<Route> {
        let version = self.version(worker);
        version.map_or_default(|version| version.foreign.clone())
    }

    /// Whether two workers share a handler, and are not known to be different programs.
    pub(super) fn are_one(&self, one: &Process, other: &Process) -> bool {
        let both = self.version(one).zip(self.version(other));
        one.service == other.service
            && share_a_handler(one, other)
            && both.is_some_and(|(one, other)| !one.differs(other))
    }

    /// Whether a later version of its program has taken this process's place. The successor has to outlive it, so the last of
    /// a program's processes is never replaced.
    pub(super) fn is_replaced(&self, process: &Process) -> bool {
        let replaces = |other: &Process| {
            let outlived = process.silence.saturating_sub(other.silence);
            let was_stopped_for_it = process.presence == Presence::Stopped && other.started > process.started;
            if outlived >= DEPLOY {
                self.likeness(other, process) >= Likeness::Wider
            } else {
                was_stopped_for_it
                    && !outlived.is_zero()
                    && self.likeness(other, process) == Likeness::Close
                    && !self.has_only_restarted(other, process)
            }
        };
        let mut others = self.all.iter();
        others.any(|other| other.service == process.service && replaces(other))
    }

    /// Whether a process is replaced, and its row is no longer the evidence that its successor is a different program.
    pub(super) fn is_obsolete(&self, process: &Process) -> bool {
        let is_witness_for = |other: &Process| {
            let both = self.version(process).zip(self.version(other));
            other.service == process.service
                && both.is_some_and(|(own, other)| own.differs(other) && own.routes.is_subset(&other.routes))
                && !self.is_replaced(other)
        };
        let mut alike = self.version(process).into_iter().flat_map(|version| &version.workers);
        let is_last_of_version = alike.all(|worker| worker.silence >= process.silence);
        self.is_replaced(process) && !(is_last_of_version && self.all.iter().any(is_witness_for))
    }

    /// Whether a worker that has started after another is no successor, because its version was there all along.
    fn has_only_restarted(&self, survivor: &Process, gone: &Process) -> bool {
        let both = self.version(survivor).zip(self.version(gone));
        !survivor.report.waives_shared_source && both.is_some_and(|(survivor, gone)| survivor.has_outlasted(gone))
    }

    fn likeness(&self, survivor: &Process, gone: &Process) -> Likeness {
        match (self.version(survivor), self.version(gone)) {
            (Some(_), Some(_)) if survivor.report.waives_shared_source => Likeness::Close,
            (Some(survivor), Some(gone)) => survivor.likeness(gone),
            // A service has one kind of web process.
            (None, None) => Likeness::Close,
            _ => Likeness::None,
        }
    }

    /// Returns `None` for a web process.
    fn version(&self, process: &Process) -> Option<&Version<'p>> {
        self.versions.get(*self.indexes.get(&process.id)?)
    }
}

fn group_by_routes(all: &[Process]) -> Vec<Version<'_>> {
    let mut versions: Vec<Version<'_>> = Vec::new();
    for worker in all.iter().filter(|process| !process.is_web()) {
        let is_its = |version: &&mut Version<'_>| {
            version.sample.service == worker.service && version.sample.consumers == worker.consumers
        };
        match versions.iter_mut().find(is_its) {
            Some(version) => version.workers.push(worker),
            None => versions.push(Version {
                sample: worker,
                workers: vec![worker],
                routes: routes_of(worker),
                foreign: BTreeSet::new(),
            }),
        }
    }
    versions
}

/// Lists each handler by itself too, so that it is still recognized after a change to its patterns.
fn routes_of(worker: &Process) -> BTreeSet<Route> {
    let mut routes = BTreeSet::new();
    for handler in worker.consumers.iter().flat_map(|consumer| &consumer.handlers) {
        let patterns = handler.patterns.iter().cloned().map(Some);
        routes.extend(patterns.chain([None]).map(|pattern| Route {
            handler: handler.consumer.clone(),
            pattern,
        }));
    }
    routes
}

/// Returns the foreign routes that a version's workers have stored or have run beside. A route that no row has any more, as
/// after `idem dismiss`, is forgotten.
fn evidence(own: &Version<'_>, all: &[Version<'_>]) -> BTreeSet<Route> {
    let is_stored = |route: &Route| {
        let mut workers = own.workers.iter();
        workers.any(|worker| worker.report.foreign_routes.contains(route))
    };
    let is_away = |gone: &Version<'_>, stayed: &Version<'_>| gone.silence() >= DEPLOY && stayed.has_outlasted(gone);
    let mut foreign = BTreeSet::new();
    for other in all.iter().filter(|other| other.sample.service == own.sample.service) {
        let theirs = other.routes.difference(&own.routes);
        if own.has_run_beside(other) || is_away(own, other) || is_away(other, own) {
            foreign.extend(theirs.cloned());
        } else {
            foreign.extend(theirs.filter(|route| is_stored(route)).cloned());
        }
    }
    foreign
}

/// Returns the foreign routes of each earlier version that this one may be the successor of. If its routes fit several
/// programs, it so differs from all of them, and replaces none.
fn inheritance(own: &Version<'_>, all: &[Version<'_>]) -> BTreeSet<Route> {
    let last_start = own.workers.iter().map(|worker| worker.started).max();
    let is_predecessor = |other: &&Version<'_>| {
        let is_earlier = other.workers.iter().any(|worker| Some(worker.started) < last_start);
        other.sample.service == own.sample.service
            && is_earlier
            && !own.differs(other)
            && own.likeness(other) > Likeness::None
    };
    let mut inherited = BTreeSet::new();
    for predecessor in all.iter().filter(is_predecessor) {
        // After a long canary, the old version counts the added routes as foreign, although they are its program's.
        let is_added = |route: &Route| {
            let mut absorbers = all.iter().filter(|other| other.has_absorbed(predecessor));
            absorbers.any(|absorber| absorber.routes.contains(route))
        };
        inherited.extend(predecessor.foreign.iter().filter(|route| !is_added(route)).cloned());
    }
    inherited
}

impl Version<'_> {
    /// Whether a worker of each has read one source at the same time, for longer than a deploy takes.
    fn has_run_beside(&self, other: &Self) -> bool {
        let overlaps = |own: &Process, theirs: &Process| {
            let later_start = own.uptime.min(theirs.uptime);
            later_start.saturating_sub(own.silence.max(theirs.silence)) >= DEPLOY
        };
        let overlaps_any = |own: &&Process| other.workers.iter().any(|theirs| overlaps(own, theirs));
        self.sample.shares_a_source_with(other.sample) && self.workers.iter().any(overlaps_any)
    }

    /// Whether the other version has left while this one simply went on, and the two share no handler. That may be a program that
    /// only runs now and then, which has to get its messages. A script or an aborted rewrite looks the same, and needs a dismissal.
    fn has_outlasted(&self, other: &Self) -> bool {
        let gone_for = other.silence();
        if share_a_handler(self.sample, other.sample) {
            return false;
        }

        // A worker that started when the other left may have taken its place, as in a rollback. If the rows of that time have been
        // removed, go by the age of the routes. A new worker does not count then, because it may be a rollback after downtime.
        let has_rows_of_that_time = self.workers.iter().any(|own| own.uptime + DEPLOY >= gone_for);
        let their_ages = other.workers.iter().map(|theirs| theirs.age_of_routes());
        let least_age = their_ages.max().unwrap_or_default().min(gone_for + DEPLOY);
        let was_there = |own: &&Process| {
            let own_age = if has_rows_of_that_time || own.is_new() {
                own.uptime
            } else {
                own.age_of_routes()
            };
            own.silence < gone_for && own_age >= least_age
        };
        self.sample.shares_a_source_with(other.sample) && self.workers.iter().any(was_there)
    }

    /// Whether it has all of the other's routes, and has gone on for the time of a deploy since that one left.
    fn has_absorbed(&self, other: &Self) -> bool {
        other.sample.service == self.sample.service
            && other.routes.is_subset(&self.routes)
            && other.silence() >= self.silence() + DEPLOY
    }

    /// How long ago the last of its workers has reported.
    fn silence(&self) -> Duration {
        let silences = self.workers.iter().map(|worker| worker.silence);
        silences.min().unwrap_or_default()
    }

    fn differs(&self, other: &Self) -> bool {
        !self.foreign.is_disjoint(&other.routes) || !other.foreign.is_disjoint(&self.routes)
    }

    fn likeness(&self, gone: &Self) -> Likeness {
        // A version that has all of the other's routes leaves nothing to keep for it, however long its canary has run.
        if self.differs(gone) && !gone.routes.is_subset(&self.routes) {
            return Likeness::None;
        }
        if share_a_handler(self.sample, gone.sample) {
            return Likeness::Close;
        }
        let of_source = |theirs: &Consumer| {
            let mut consumers = self.sample.consumers.iter();
            let own = consumers.find(|own| self.sample.address(own) == gone.sample.address(theirs));
            own.map_or(Likeness::None, |own| likeness_of_types(own, theirs))
        };
        let sources = gone.sample.consumers.iter();
        sources.map(of_source).min().unwrap_or(Likeness::None)
    }
}

/// Finds out whether one consumer routes all the types of another. A pattern that matches everything, as a script's might,
/// says nothing about that.
fn likeness_of_types(own: &Consumer, theirs: &Consumer) -> Likeness {
    if own.reading != theirs.reading {
        return Likeness::None;
    }
    let of_pattern = |kind: &String| {
        let matches = |pattern: &String| pattern.contains(char::is_alphanumeric) && Pattern::new(pattern).matches(kind);
        if patterns(own).any(|pattern| pattern == kind) {
            Likeness::Close
        } else if !kind.contains(['*', '#', '>']) && patterns(own).any(matches) {
            Likeness::Wider
        } else {
            Likeness::None
        }
    };
    patterns(theirs).map(of_pattern).min().unwrap_or(Likeness::Close)
}

fn patterns(consumer: &Consumer) -> impl Iterator<Item = &String> {
    consumer.handlers.iter().flat_map(|handler| &handler.patterns)
}

/// Whether two processes have a `consumer` or a function in common, as versions of one program nearly always do.
pub(super) fn share_a_handler(one: &Process, other: &Process) -> bool {
    let mut own = one.consumers.iter().flat_map(|consumer| &consumer.handlers);
    own.any(|own| {
        let mut theirs = other.consumers.iter().flat_map(|consumer| &consumer.handlers);
        theirs.any(|theirs| own.consumer == theirs.consumer || own.function == theirs.function)
    })
}
