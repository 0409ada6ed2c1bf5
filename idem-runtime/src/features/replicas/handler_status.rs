//! Adds up what the live processes report about one handler, for the console and `idem status --handler`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::syntax::milliseconds;
use crate::error::Error;
use crate::features::inbox::{Filter, Group};
use crate::features::replicas::activity::{Activity, Call, Minute, Schedule};
use crate::features::replicas::pause::{Address, Pause};
use crate::features::replicas::report::Process;
use crate::features::replicas::survey::Replicas;
use crate::message::pattern::Pattern;
use crate::util::sort::sort_by_key;

/// The most running calls and the most errors that a status lists.
const MOST_LISTED: usize = 20;

/// One handler, across all live processes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HandlerStatus {
    /// How many live processes have the handler.
    pub processes: usize,
    /// The paths of its functions.
    pub functions: BTreeSet<String>,
    /// The patterns that lead to it, for each consumer.
    pub routes: BTreeMap<Address, BTreeSet<String>>,
    /// The values of each setting that it has. There are several if its processes differ, as during a deploy.
    pub settings: BTreeMap<String, BTreeSet<String>>,
    /// The pauses of the handler, and of its consumers.
    pub pauses: Vec<Pause>,
    /// The schedules whose messages it gets.
    pub schedules: Vec<Schedule>,
    /// How many of its calls are running.
    pub running: u64,
    /// The oldest of those, the oldest first.
    pub oldest_calls: Vec<HandlerCall>,
    /// How many calls wait in a process for a slot, or for the handler's limit or rate.
    pub waiting: u64,
    /// Its messages in the inbox, by what they wait for. They are counted among the first [`Filter::OVERVIEW_ROWS`].
    pub inbox: Vec<Group>,
    /// Each of the last [`Minute::REPORTED`] minutes, the current one last. Its durations are those of the slowest process.
    pub minutes: Vec<Minute>,
    /// The last calls that have failed in the past hour, the latest first.
    pub errors: Vec<HandlerCall>,
}

/// A call in a [`HandlerStatus`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct HandlerCall {
    /// The host of its process.
    pub host: String,
    /// The id of its message.
    pub message_id: String,
    /// The time since it started, or since it failed.
    pub age: Duration,
    /// Why it failed.
    pub error: Option<String>,
}

impl Replicas {
    /// The `consumer` of each handler that a live process has.
    #[must_use]
    pub fn handlers(&self) -> BTreeSet<&String> {
        let consumers = self.live().flat_map(|process| &process.consumers);
        let handlers = consumers.flat_map(|consumer| &consumer.handlers);
        handlers.map(|handler| &handler.consumer).collect()
    }

    /// The schedules of the live processes, each as the process with the latest news reports it.
    #[must_use]
    pub fn schedules(&self) -> Vec<Schedule> {
        latest_schedules(self.live())
    }

    /// Describes the handler with this `consumer`.
    ///
    /// # Errors
    ///
    /// [`Error::Database`], if the inbox cannot be read.
    pub async fn handler<DB: Backend>(&self, pool: &Pool<DB>, name: &str) -> Result<HandlerStatus, Error> {
        let mut status = HandlerStatus::new(self, name, SystemTime::now());
        let copies = Filter::all().reading_at_most(Filter::OVERVIEW_ROWS).handler(name);
        status.inbox = copies.groups(pool).await?;

        // A message that no process has got yet names no handler, so go by its type.
        let addresses = status.routes.keys().filter(|address| address.is_inbox());
        let inboxes: BTreeSet<&String> = addresses.map(|address| &address.consumer).collect();
        for inbox in inboxes {
            let routed = self.routed_to(pool, inbox, name).await?;
            status.inbox.extend(routed.groups(pool).await?);
        }
        Ok(status)
    }

    /// Selects the messages of an inbox that name no handler yet, and have a type that the live processes route to this one.
    ///
    /// # Errors
    ///
    /// [`Error::Database`], if the inbox cannot be read.
    pub async fn routed_to<DB: Backend>(&self, pool: &Pool<DB>, inbox: &str, handler: &str) -> Result<Filter, Error> {
        let mut routes = HandlerStatus::new(self, handler, SystemTime::now()).routes;
        routes.retain(|address, _| address.is_inbox() && address.consumer == inbox);
        let is_routed = |topic: &str| routes.values().any(|patterns| matches_any(patterns, topic));
        let unrouted = Filter::all().queue(inbox).without_handler();
        unrouted.of_topics(pool, is_routed).await
    }
}

impl HandlerStatus {
    fn new(replicas: &Replicas, name: &str, now: SystemTime) -> Self {
        let now = u64::try_from(milliseconds(now)).unwrap_or(u64::MAX);
        let current = now / 60_000;
        let empty = |number| Minute {
            number,
            ..Minute::default()
        };
        let first = current.saturating_sub(Minute::REPORTED - 1);
        let mut status = Self {
            minutes: (first..=current).map(empty).collect(),
            ..Self::default()
        };

        let processes: Vec<&Process> = replicas.live().filter(|live| status.add_routes(live, name)).collect();
        status.processes = processes.len();
        for process in &processes {
            for activity in process.report.handlers.iter().filter(|own| own.handler == name) {
                status.add_activity(activity, &process.report.host, now);
            }
        }
        sort_by_key(&mut status.oldest_calls, |call| std::cmp::Reverse(call.age));
        status.oldest_calls.truncate(MOST_LISTED);
        sort_by_key(&mut status.errors, |call| call.age);
        status.errors.truncate(MOST_LISTED);

        status.schedules = latest_schedules(processes.into_iter());
        let is_routed = |schedule: &Schedule| status.routes.values().any(|own| matches_any(own, &schedule.kind));
        status.schedules.retain(is_routed);
        let holds = |pause: &&Pause| match &pause.handler {
            Some(handler) => handler == name,
            None => status.routes.contains_key(&pause.address),
        };
        status.pauses = replicas.pauses.iter().filter(holds).cloned().collect();
        status
    }

    /// Returns whether the process has the handler.
    fn add_routes(&mut self, process: &Process, name: &str) -> bool {
        let mut has_handler = false;
        for consumer in &process.consumers {
            for handler in consumer.handlers.iter().filter(|handler| handler.consumer == name) {
                let patterns = self.routes.entry(process.address(consumer)).or_default();
                patterns.extend(handler.patterns.iter().cloned());
                self.functions.insert(handler.function.clone());
                if handler.is_lagging {
                    let lagging = self.settings.entry("on_lagging".to_owned()).or_default();
                    lagging.extend(handler.patterns.iter().cloned());
                }
                has_handler = true;
            }
        }
        has_handler
    }

    fn add_activity(&mut self, activity: &Activity, host: &str, now: u64) {
        for (name, value) in &activity.settings {
            self.settings.entry(name.clone()).or_default().insert(value.clone());
        }
        self.running = self.running.saturating_add(activity.running);
        self.waiting = self.waiting.saturating_add(activity.waiting);

        let call = |call: &Call| HandlerCall {
            host: host.to_owned(),
            message_id: call.message_id.clone(),
            age: Duration::from_millis(now.saturating_sub(call.at)),
            error: call.error.clone(),
        };
        self.oldest_calls.extend(activity.oldest_calls.iter().map(call));
        self.errors.extend(activity.errors.iter().map(call));

        for reported in &activity.minutes {
            // A process whose clock is ahead may report a minute that has not begun here.
            let number = reported.number.min(now / 60_000);
            if let Some(minute) = self.minutes.iter_mut().find(|minute| minute.number == number) {
                minute.calls = minute.calls.saturating_add(reported.calls);
                minute.failed = minute.failed.saturating_add(reported.failed);
                minute.median = minute.median.max(reported.median);
                minute.p99 = minute.p99.max(reported.p99);
            }
        }
    }
}

fn matches_any(patterns: &BTreeSet<String>, kind: &str) -> bool {
    patterns.iter().any(|pattern| Pattern::new(pattern).matches(kind))
}

fn latest_schedules<'p>(processes: impl Iterator<Item = &'p Process>) -> Vec<Schedule> {
    let mut all: Vec<&Schedule> = processes.flat_map(|process| &process.report.schedules).collect();
    sort_by_key(&mut all, |schedule| {
        (&schedule.kind, &schedule.cron, std::cmp::Reverse(schedule.next))
    });
    all.dedup_by_key(|schedule| (&schedule.kind, &schedule.cron));
    all.into_iter().cloned().collect()
}
