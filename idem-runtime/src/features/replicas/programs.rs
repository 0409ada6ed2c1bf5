//! Tells the versions of one program from different programs that read the same source.
//!
//! Workers that share a handler are one program, unless they have run side by side for longer than a deploy takes. Each then
//! counts the routes that only the other has as *foreign*.
//!
//! Workers that share no handler are *strangers*, and normally different programs. The exception is a rewrite of all handlers,
//! where one takes over the other's types just as it leaves. A second program can look like that, so the exception ends once
//! any strangers of the service have been seen together.
//!
//! Each worker keeps this evidence in its report. Later versions inherit it, so it outlasts the rows that it came from.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::features::health::thresholds::DEPLOY;
use crate::features::replicas::report::{Consumer, Evidence, Presence, Process, Route};
use crate::message::pattern::Pattern;

/// The processes of one or more services, and what is known about their programs.
pub(crate) struct Programs<'p> {
    all: &'p [Process],
    versions: Vec<Version<'p>>,
    /// For each worker's id, its index in `versions`.
    indexes: BTreeMap<i64, usize>,
    /// The services in which strangers have been seen together.
    with_strangers: BTreeSet<&'p str>,
}

/// The workers of one service that have the same routes.
struct Version<'p> {
    /// Any one of them.
    sample: &'p Process,
    workers: Vec<&'p Process>,
    routes: BTreeSet<Route>,
    /// Those of its routes that no other version has carried on since it left.
    last_routes: BTreeSet<Route>,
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
            versions[index].last_routes = last_routes(&versions[index], &versions);
            versions[index].foreign = foreign_routes(&versions[index], &versions);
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
        Self {
            all,
            with_strangers: services_with_strangers(&versions),
            versions,
            indexes,
        }
    }

    pub(crate) fn processes(&self) -> &'p [Process] {
        self.all
    }

    /// What a worker knows about other programs.
    pub(super) fn evidence(&self, worker: &Process) -> Evidence {
        self.version(worker).map_or_default(|version| Evidence {
            foreign_routes: version.foreign.clone(),
            has_strangers: self.with_strangers.contains(&*worker.service),
        })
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
                was_stopped_for_it && !outlived.is_zero() && self.likeness(other, process) == Likeness::Close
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

    fn likeness(&self, survivor: &Process, gone: &Process) -> Likeness {
        let takes_any_place = survivor.report.waives_shared_source && survivor.shares_a_source_with(gone);
        match (self.version(survivor), self.version(gone)) {
            (Some(_), Some(_)) if takes_any_place => Likeness::Close,
            (Some(survivor), Some(gone)) if !survivor.is_stranger_to(gone) => survivor.likeness_of_routes(gone),
            (Some(survivor), Some(gone)) if self.may_be_rewrite(survivor, gone) => survivor.likeness_of_types(gone),
            // A service has one kind of web process.
            (None, None) => Likeness::Close,
            _ => Likeness::None,
        }
    }

    /// Whether a stranger has started at about the time that the other left, and nothing shows a second program.
    fn may_be_rewrite(&self, survivor: &Version<'_>, gone: &Version<'_>) -> bool {
        let is_in_time = |age: Duration| age.abs_diff(gone.silence()) < DEPLOY;
        let mut workers = survivor.workers.iter();
        workers.any(|worker| is_in_time(worker.uptime) || is_in_time(worker.age_of_routes()))
            && !survivor.differs(gone)
            && !self.with_strangers.contains(&*gone.sample.service)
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
                last_routes: BTreeSet::new(),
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

/// Leaves out the routes that have moved to another version, as when a worker is split in two. They are foreign to the other
/// half, but do not show that the old worker was another program.
fn last_routes(own: &Version<'_>, all: &[Version<'_>]) -> BTreeSet<Route> {
    let has_gone_on = |other: &&Version<'_>| other.has_gone_on_without(own) || (other.is_live() && !own.is_live());
    let mut routes = own.routes.clone();
    for other in own.in_its_service(all).filter(has_gone_on) {
        routes.retain(|route| !other.routes.contains(route));
    }
    routes
}

/// Returns the foreign routes that a version's workers have stored or have run beside. A route that no row has any more, as
/// after `idem dismiss`, is forgotten.
fn foreign_routes(own: &Version<'_>, all: &[Version<'_>]) -> BTreeSet<Route> {
    let is_stored = |route: &Route| {
        let mut workers = own.workers.iter();
        workers.any(|worker| worker.report.evidence.foreign_routes.contains(route))
    };
    let mut foreign = BTreeSet::new();
    for other in own.in_its_service(all) {
        let theirs = other.routes.difference(&own.routes);
        if !own.is_stranger_to(other) && own.has_run_beside(other) {
            foreign.extend(theirs.cloned());
        } else {
            foreign.extend(theirs.filter(|route| is_stored(route)).cloned());
        }
    }
    foreign
}

/// Returns the services whose rows or reports show strangers that have been seen together. That is forgotten once a service has
/// no strangers left, as after `idem dismiss`.
fn services_with_strangers<'p>(all: &[Version<'p>]) -> BTreeSet<&'p str> {
    let has_seen_stranger = |own: &&Version<'_>| {
        let mut workers = own.in_its_service(all).flat_map(|version| &version.workers);
        let is_stored = workers.any(|worker| worker.report.evidence.has_strangers);
        let mut strangers = own.in_its_service(all).filter(|other| own.is_stranger_to(other));
        strangers.any(|other| {
            let is_job = || own.has_outlasted(other, all) || own.takes_turns_with(other);
            own.sample.shares_a_source_with(other.sample) && (is_stored || own.has_run_beside(other) || is_job())
        })
    };
    let witnesses = all.iter().filter(has_seen_stranger);
    witnesses.map(|version| &*version.sample.service).collect()
}

/// Returns the foreign routes of each earlier version that this one may be the successor of. If its routes fit several
/// programs, it so differs from all of them, and replaces none.
fn inheritance(own: &Version<'_>, all: &[Version<'_>]) -> BTreeSet<Route> {
    let last_start = own.workers.iter().map(|worker| worker.started).max();
    let is_predecessor = |other: &&Version<'_>| {
        let is_earlier = other.workers.iter().any(|worker| Some(worker.started) < last_start);
        is_earlier && !own.is_stranger_to(other) && !own.differs(other)
    };
    let mut inherited = BTreeSet::new();
    for predecessor in own.in_its_service(all).filter(is_predecessor) {
        // After a long canary, the old version counts the added routes as foreign, although they are its program's.
        let has_absorbed_it = |other: &&Version<'_>| {
            predecessor.routes.is_subset(&other.routes) && other.has_gone_on_without(predecessor)
        };
        let is_added = |route: &Route| {
            let mut absorbers = own.in_its_service(all).filter(has_absorbed_it);
            absorbers.any(|absorber| absorber.routes.contains(route))
        };
        inherited.extend(predecessor.foreign.iter().filter(|route| !is_added(route)).cloned());
    }
    inherited
}

impl Version<'_> {
    fn in_its_service<'a, 'p>(&'a self, all: &'a [Version<'p>]) -> impl Iterator<Item = &'a Version<'p>> {
        all.iter().filter(|other| other.sample.service == self.sample.service)
    }

    fn is_stranger_to(&self, other: &Version<'_>) -> bool {
        !share_a_handler(self.sample, other.sample)
    }

    fn is_live(&self) -> bool {
        self.workers.iter().any(|worker| worker.presence.is_live())
    }

    /// Whether a worker of each has read one source at the same time, for longer than a deploy takes.
    fn has_run_beside(&self, other: &Self) -> bool {
        let overlaps = |own: &Process, theirs: &Process| {
            let later_start = own.uptime.min(theirs.uptime);
            later_start.saturating_sub(own.silence.max(theirs.silence)) >= DEPLOY
        };
        let overlaps_any = |own: &&Process| other.workers.iter().any(|theirs| overlaps(own, theirs));
        self.sample.shares_a_source_with(other.sample) && self.workers.iter().any(overlaps_any)
    }

    /// Whether a stranger has never run for long without this program, and has ended a run while a worker of this version went on.
    /// That may be a job, which has to get its messages. A script or an aborted rewrite looks the same, and needs a dismissal.
    fn has_outlasted(&self, other: &Self, all: &[Version<'_>]) -> bool {
        let is_own = |version: &&Version<'_>| !version.is_stranger_to(self) && version.is_stranger_to(other);
        let program = self.in_its_service(all).filter(is_own);
        let company: Vec<&Process> = program.flat_map(|version| &version.workers).copied().collect();
        let has_ended_meanwhile = |run: &&Process| {
            let mut workers = self.workers.iter();
            !run.presence.is_live() && workers.any(|own| own.silence < run.silence && run.silence < own.uptime)
        };
        other.workers.iter().any(has_ended_meanwhile) && other.is_brief_without(&company)
    }

    /// Whether the other has only had short runs, as a job does, and this one has run both before and after one of them.
    fn takes_turns_with(&self, other: &Self) -> bool {
        let is_between = |run: &&Process| {
            let has_run_before = self.workers.iter().any(|own| own.uptime > run.uptime);
            let has_run_after = !run.presence.is_live() && self.workers.iter().any(|own| own.uptime < run.silence);
            has_run_before && has_run_after
        };
        other.workers.iter().any(is_between) && other.is_brief_without(&[])
    }

    /// Whether each of its workers has run for less than the time of a deploy, not counting the times when one of these ran too.
    fn is_brief_without(&self, company: &[&Process]) -> bool {
        self.workers.iter().all(|worker| time_alone(worker, company) < DEPLOY)
    }

    /// Whether it has reported for the time of a deploy since the other left.
    fn has_gone_on_without(&self, other: &Self) -> bool {
        other.silence() >= self.silence() + DEPLOY
    }

    /// How long ago the last of its workers has reported.
    fn silence(&self) -> Duration {
        let silences = self.workers.iter().map(|worker| worker.silence);
        silences.min().unwrap_or_default()
    }

    fn differs(&self, other: &Self) -> bool {
        !self.foreign.is_disjoint(&other.last_routes) || !other.foreign.is_disjoint(&self.routes)
    }

    /// Compares it with a version that shares a handler.
    fn likeness_of_routes(&self, gone: &Self) -> Likeness {
        // A version that has all of the other's routes leaves nothing to keep for it, however long its canary has run.
        if self.differs(gone) && !gone.routes.is_subset(&self.routes) {
            return Likeness::None;
        }
        Likeness::Close
    }

    /// Compares it with a stranger, on each of that one's sources.
    fn likeness_of_types(&self, gone: &Self) -> Likeness {
        let of_source = |theirs: &Consumer| {
            let mut consumers = self.sample.consumers.iter();
            let own = consumers.find(|own| self.sample.address(own) == gone.sample.address(theirs));
            own.map_or(Likeness::None, |own| likeness_of_patterns(own, theirs))
        };
        let sources = gone.sample.consumers.iter();
        sources.map(of_source).min().unwrap_or(Likeness::None)
    }
}

/// Returns for how long a worker has run while none of the others did.
fn time_alone(worker: &Process, others: &[&Process]) -> Duration {
    let mut others = others.to_vec();
    others.sort_by_key(|other| Reverse(other.uptime));

    // Go through the run from its start. `reached` says how long ago each point was.
    let mut alone = Duration::ZERO;
    let mut reached = worker.uptime;
    for other in others {
        alone += reached.saturating_sub(other.uptime.max(worker.silence));
        reached = reached.min(other.silence);
    }
    alone + reached.saturating_sub(worker.silence)
}

/// Finds out whether one consumer routes all the types of another. A pattern that matches everything, as a script's might,
/// says nothing about that.
fn likeness_of_patterns(own: &Consumer, theirs: &Consumer) -> Likeness {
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
