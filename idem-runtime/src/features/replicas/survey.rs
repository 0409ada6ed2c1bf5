//! Reads what all processes have reported in `idem_processes`, and adds it up for each consumer.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::tables::replicas::PROCESSES;
use crate::error::Error;
use crate::features::dead_letters::backlog::Backlog;
use crate::features::inbox::{Group, State};
use crate::features::replicas::pause::{Address, Pause};
use crate::features::replicas::report::{Consumer, IgnoredType, Load, Process};
use crate::features::replicas::statements::{exist, read, run};
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;
use crate::util::codes;
use crate::util::sort::sort_by_key;

/// The processes of all services on one database, and their pauses.
///
/// Only a `Service` of this release or a later one reports, and only if it has the [tables](crate::sql::REPLICA_TABLES).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Replicas {
    /// The 2,000 processes that reported most recently, sorted by service and then by their start.
    pub processes: Vec<Process>,
    /// The pauses that are in force.
    pub pauses: Vec<Pause>,
}

/// One consumer, across its replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Summary {
    /// The consumer.
    pub address: Address,
    /// How many live processes run it.
    pub processes: usize,
    /// The time since the latest report of any process that ran it.
    pub silence: Duration,
    /// The `consumer` of each handler, and how many live processes have that handler.
    pub handlers: BTreeMap<String, usize>,
    /// At least this many messages wait at the broker, in the processes and in the inbox. `None` if no process knows how
    /// many the broker has, as during a pause.
    pub backlog: Option<u64>,
    /// The age of the oldest message in a process or in the inbox. Brokers do not tell the age of theirs.
    pub oldest: Option<Duration>,
    /// How many calls of handlers succeeded since the live processes started, including duplicates.
    pub succeeded: u64,
    /// How many have failed.
    pub failed: u64,
}

/// Messages that wait for a handler which no live process has.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Unhandled {
    /// The handler's `consumer`.
    pub handler: String,
    /// How many messages there are.
    pub messages: u64,
    /// Whether they are in the inbox. Otherwise they are dead letters that are marked for replay.
    pub is_in_inbox: bool,
}

impl Replicas {
    /// Adds up the messages that the processes have ignored since their starts. The most frequent type comes first.
    #[must_use]
    pub fn ignored(&self) -> Vec<IgnoredType> {
        let mut counts = BTreeMap::new();
        for ignored in self.processes.iter().flat_map(|process| &process.report.ignored) {
            let count: &mut u64 = counts.entry((&ignored.consumer, &ignored.kind)).or_default();
            *count = count.saturating_add(ignored.count);
        }
        let sums = counts.into_iter().map(|((consumer, kind), count)| IgnoredType {
            consumer: consumer.clone(),
            kind: kind.clone(),
            count,
        });
        let mut sums: Vec<IgnoredType> = sums.collect();
        sort_by_key(&mut sums, |ignored| std::cmp::Reverse(ignored.count));
        sums
    }

    /// Reads the reports and the pauses. There are none without their tables.
    ///
    /// # Errors
    ///
    /// [`Error::Database`]
    pub async fn read<DB: Backend>(pool: &Pool<DB>) -> Result<Self, Error> {
        Ok(Self::read_if_present(pool).await?.unwrap_or_default())
    }

    /// Returns `None` if the tables are missing, or this user may not read them.
    #[doc(hidden)]
    pub async fn read_if_possible<DB: Backend>(pool: &Pool<DB>) -> Result<Option<Self>, Error> {
        match Self::read_if_present(pool).await {
            Err(Error::Database { source, .. }) if codes::is_denied(&source) => Ok(None),
            result => result,
        }
    }

    /// Reads only the reports, on the doctor's connection.
    pub(crate) async fn read_reports<DB: Backend>(conn: &mut DB::Connection) -> sqlx::Result<Self> {
        let mut replicas = Self::default();
        for row in DB::query(conn, Process::select(DB::SYNTAX, "report", "1 = 1"))
            .await?
            .rows
        {
            replicas.processes.push(Process::read(&*row)?);
        }
        Ok(replicas)
    }

    /// Reads only the reports. There are none if their table is missing, or this user may not read it.
    pub(crate) async fn read_reports_if_possible<DB: Backend>(
        guard: &mut ConnectionGuard<'_, DB>,
    ) -> Result<Self, Error> {
        let select = Process::select(DB::SYNTAX, "NULL", "1 = 1");
        let result = autonomous::run_if_possible(guard, &PROCESSES, &select).await?;
        Ok(Self {
            processes: read(&result.unwrap_or_default(), Process::TAG, Process::read)?,
            pauses: Vec::new(),
        })
    }

    async fn read_if_present<DB: Backend>(pool: &Pool<DB>) -> Result<Option<Self>, Error> {
        let mut guard = ConnectionGuard::acquire(pool).await?;
        if !exist(&mut guard).await? {
            return Ok(None);
        }
        let selects = [Process::select(DB::SYNTAX, "report", "1 = 1"), Pause::SELECT.to_owned()];
        let result = run(&mut guard, &selects).await?;
        let mut processes = read(&result, Process::TAG, Process::read)?;
        sort_by_key(&mut processes, |process| {
            (process.service.clone(), process.started, process.id)
        });
        let pauses = read(&result, Pause::TAG, Pause::read)?;
        Ok(Some(Self { processes, pauses }))
    }

    /// The processes that are starting or running.
    pub fn live(&self) -> impl Iterator<Item = &Process> {
        self.processes.iter().filter(|process| process.presence.is_live())
    }

    /// Each consumer that a process runs, or has run. `inbox` is what [`Filter::groups`](crate::inbox::Filter::groups) returns.
    #[must_use]
    pub fn consumers(&self, inbox: &[Group]) -> Vec<Summary> {
        let mut replicas: BTreeMap<Address, Vec<&Process>> = BTreeMap::new();
        for process in &self.processes {
            for consumer in &process.consumers {
                replicas.entry(process.address(consumer)).or_default().push(process);
            }
        }
        let summary = |(address, processes): (_, Vec<_>)| Summary::new(address, &processes, inbox, self);
        replicas.into_iter().map(summary).collect()
    }

    /// The services that have reported, and have no live process now, each with the time since its last report.
    #[must_use]
    pub fn absent_services(&self) -> Vec<(&str, Duration)> {
        let services = self.processes.chunk_by(|one, other| one.service == other.service);
        let absent = services.filter(|processes| !processes.iter().any(|process| process.presence.is_live()));
        let last = absent.filter_map(|processes| processes.iter().min_by_key(|process| process.silence));
        last.map(|process| (process.service.as_str(), process.silence))
            .collect()
    }

    /// Counts, for each handler that no live process runs, the messages that wait for it: in the inbox, or as dead
    /// letters that are marked for replay. If no process is live, nothing is known about handlers, and this is empty.
    #[must_use]
    pub fn unhandled(&self, inbox: &[Group], letters: &[Backlog]) -> Vec<Unhandled> {
        if self.live().next().is_none() {
            return Vec::new();
        }

        let consumers = || self.live().flat_map(|process| &process.consumers);

        // The key is a handler's name, and whether the messages are in the inbox.
        let mut found: BTreeMap<(&String, bool), u64> = BTreeMap::new();
        for group in inbox {
            if let Some(name) = &group.handler
                && self.lacks_process(&group.queue, Some(name))
            {
                *found.entry((name, true)).or_default() += group.messages;
            }
        }

        for Backlog { consumer, marked, .. } in letters.iter().filter(|backlog| backlog.marked > 0) {
            let is_handled = consumers().any(|live| {
                live.name == *consumer || live.handlers.iter().any(|handler| handler.consumer == *consumer)
            });
            if !is_handled {
                found.insert((consumer, false), *marked);
            }
        }

        let unhandled = found.into_iter().map(|((handler, is_in_inbox), messages)| Unhandled {
            handler: handler.clone(),
            messages,
            is_in_inbox,
        });
        unhandled.collect()
    }

    /// Whether processes are live, but none takes this inbox's messages, or its copies for this handler.
    #[must_use]
    pub fn lacks_process(&self, queue: &str, handler: Option<&str>) -> bool {
        let consumers = self.live().flat_map(|process| &process.consumers);
        let mut handlers = consumers
            .filter(|consumer| consumer.name == queue)
            .flat_map(|consumer| &consumer.handlers);
        self.live().next().is_some() && !handlers.any(|own| handler.is_none_or(|name| own.consumer == name))
    }

    /// Whether these rows of the inbox only wait for their handler's rate. Rows without a handler may be for any of their
    /// consumer's, so each that has work must be at its rate.
    #[must_use]
    pub fn paces_group(&self, group: &Group) -> bool {
        let paces = |process: &Process| {
            let consumers = process.consumers.iter().filter(|consumer| consumer.name == group.queue);
            let handlers = consumers.flat_map(|consumer| &consumer.handlers);
            let mut names: Vec<&String> = handlers.map(|handler| &handler.consumer).collect();
            names.retain(|name| group.handler.as_ref().is_none_or(|own| own == *name));
            let all = process.report.handlers.iter();
            let mut busy = all.filter(|one| one.waiting > 0 && names.contains(&&one.handler));
            busy.clone().next().is_some() && busy.all(|one| one.is_at_rate)
        };
        group.state == State::Ready && self.live().any(paces)
    }

    /// Whether a pause explains why these rows of the inbox wait.
    #[must_use]
    pub fn pauses_group(&self, group: &Group) -> bool {
        self.is_paused(&group.queue, group.handler.as_deref())
    }

    /// Whether a pause holds this inbox's messages, or its copies for this handler.
    #[must_use]
    pub fn is_paused(&self, queue: &str, handler: Option<&str>) -> bool {
        let covers = |pause: &Pause| pause.handler.is_none() || pause.handler.as_deref() == handler;
        (self.pauses.iter()).any(|pause| pause.address.consumer == queue && covers(pause))
    }
}

impl Summary {
    /// Adds up the reports of the `processes` that ran this consumer, and its rows in the inbox.
    fn new(address: Address, processes: &[&Process], inbox: &[Group], all: &Replicas) -> Self {
        let live = || processes.iter().filter(|process| process.presence.is_live());

        // Count how many live processes run each of the consumer's handlers.
        let mut handlers = BTreeMap::new();
        for process in live() {
            let consumer = process
                .consumers
                .iter()
                .find(|consumer| process.address(consumer) == address);
            let own = consumer.iter().flat_map(|consumer| &consumer.handlers);
            let names: BTreeSet<&String> = own.map(|handler| &handler.consumer).collect();
            for name in names {
                *handlers.entry(name.clone()).or_default() += 1;
            }
        }

        // Collect the figures that the live processes reported for this consumer.
        let loads = live().flat_map(|process| &process.report.loads);
        let loads: Vec<&Load> = loads.filter(|load| load.consumer == address.consumer).collect();
        let sum = |of: fn(&Load) -> u64| loads.iter().map(|load| of(load)).fold(0, u64::saturating_add);
        let is_inbox = address.is_inbox();
        let has = |consumer: &Consumer, handler: &str| {
            consumer.name == address.consumer && consumer.handlers.iter().any(|own| own.consumer == handler)
        };
        let is_own = |group: &&Group| match &group.handler {
            // These rows wait for one handler, which may be that of another service whose consumer has the same name.
            Some(handler) => {
                let has_it = |process: &Process| process.consumers.iter().any(|consumer| has(consumer, handler));
                processes.iter().copied().any(has_it) || !all.processes.iter().any(has_it)
            }
            // These are ordinary messages of the inbox. Delayed ones are not a backlog yet.
            None => is_inbox && group.state != State::Delayed,
        };

        let groups = inbox.iter().filter(|group| group.queue == address.consumer);
        let groups: Vec<&Group> = groups.filter(is_own).collect();
        // Each process normally reports the broker's whole backlog, so take the largest figure. Add the figures up only
        // if each process reports just its own partitions.
        let at_broker = loads.iter().filter_map(|load| load.backlog);
        let broker_backlog = if is_inbox {
            Some(0)
        } else if loads.iter().any(|load| load.is_partial) {
            at_broker.reduce(u64::saturating_add)
        } else {
            at_broker.max()
        };

        // Add the messages that processes hold, and those in the inbox. If the inbox is the broker, its rows already
        // include the former.
        let in_processes = if is_inbox { 0 } else { sum(|load| load.unsettled) };
        let inbox_messages: u64 = groups.iter().map(|group| group.messages).sum();
        let ages = loads
            .iter()
            .filter_map(|load| load.oldest_seconds.map(Duration::from_secs));
        Self {
            processes: live().count(),
            silence: processes
                .iter()
                .map(|process| process.silence)
                .min()
                .unwrap_or_default(),
            backlog: broker_backlog.map(|backlog| backlog.saturating_add(in_processes).saturating_add(inbox_messages)),
            oldest: ages.chain(groups.iter().map(|group| group.oldest)).max(),
            succeeded: sum(|load| load.succeeded),
            failed: sum(|load| load.failed),
            handlers,
            address,
        }
    }
}
