//! Groups the workers by their programs and their routes, for operators.
//!
//! Two roles of one executable that differ only in their patterns look like two versions of it. Only a person can tell them apart.

use std::time::Duration;

use crate::features::replicas::report::Process;
use crate::features::replicas::survey::Replicas;
use crate::util::sort::sort_by_key;

/// The workers of a service that have one name.
#[derive(Debug)]
pub struct ProgramStatus<'r> {
    /// The service's name.
    pub service: &'r str,
    /// The program's name. Releases before 0.2.0 have stored none.
    pub name: Option<&'r str>,
    /// Its different sets of routes, the one that has reported last first.
    pub route_sets: Vec<RouteSet<'r>>,
}

/// The workers of a program that have the same routes.
#[derive(Debug)]
pub struct RouteSet<'r> {
    /// The routes. Those that another set of the program lacks come first.
    pub routes: Vec<WorkerRoute<'r>>,
    /// How many of the workers are live.
    pub running: usize,
    /// The time since one of them last reported.
    pub silence: Duration,
    /// Whether another version has replaced all of them, so that no messages are stored for them.
    pub is_replaced: bool,
}

/// One pattern that leads to a handler.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct WorkerRoute<'r> {
    /// The name of the `Consumer`.
    pub source: &'r str,
    /// The pattern of the types.
    pub pattern: &'r str,
    /// The handler's `consumer`.
    pub handler: &'r str,
}

impl Replicas {
    /// Returns each program that has workers, whether or not they still run.
    #[doc(hidden)]
    #[must_use]
    pub fn programs(&self) -> Vec<ProgramStatus<'_>> {
        let mut workers: Vec<&Process> = self.processes.iter().filter(|process| !process.is_web()).collect();
        sort_by_key(&mut workers, |worker| {
            (&worker.service, &worker.program, worker.silence)
        });
        let programs = workers.chunk_by(|one, other| one.service == other.service && one.program == other.program);
        programs
            .filter_map(|workers| ProgramStatus::new(workers, &self.processes))
            .collect()
    }
}

impl<'r> ProgramStatus<'r> {
    fn new(workers: &[&'r Process], all: &[Process]) -> Option<Self> {
        let mut route_sets: Vec<RouteSet<'r>> = Vec::new();
        for worker in workers {
            let routes = routes_of(worker);
            let running = usize::from(worker.presence.is_live());
            let is_replaced = worker.is_replaced(all);
            if let Some(set) = route_sets.iter_mut().find(|set| set.routes == routes) {
                set.running += running;
                set.is_replaced &= is_replaced;
            } else {
                route_sets.push(RouteSet {
                    routes,
                    running,
                    silence: worker.silence,
                    is_replaced,
                });
            }
        }

        let mut common = route_sets.first()?.routes.clone();
        common.retain(|route| route_sets.iter().all(|set| set.routes.contains(route)));
        for set in &mut route_sets {
            set.routes.retain(|route| !common.contains(route));
            set.routes.extend(&common);
        }
        let worker = workers.first()?;
        Some(Self {
            service: &worker.service,
            name: worker.program.as_deref(),
            route_sets,
        })
    }

    /// Whether it has one set of routes, which is running. The list of processes then says all about it.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        matches!(&self.route_sets[..], [set] if set.running > 0)
    }
}

impl RouteSet<'_> {
    /// Returns `running`, `away` if messages are stored for these routes, or else `replaced`.
    #[must_use]
    pub fn state(&self) -> &'static str {
        if self.running > 0 {
            "running"
        } else if self.is_replaced {
            "replaced"
        } else {
            "away"
        }
    }
}

fn routes_of(worker: &Process) -> Vec<WorkerRoute<'_>> {
    let mut routes = Vec::new();
    for consumer in &worker.consumers {
        for handler in &consumer.handlers {
            routes.extend(handler.patterns.iter().map(|pattern| WorkerRoute {
                source: &consumer.name,
                pattern,
                handler: &handler.consumer,
            }));
        }
    }
    sort_by_key(&mut routes, |route| *route);
    routes
}
