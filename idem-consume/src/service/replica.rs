//! Reports the process to the database, and tells its consumers what the other replicas have reported.

mod hazards;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use idem::Backend;
use idem::health::Condition;
use idem::replicas::{Knowledge, LEASE, Load, Member, Note, Part, Presence, Report};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use crate::consumer::control::Status;
use crate::delivery::admission::next_pause;
use crate::error::describe;
use crate::replicas::{Peers, View};
use crate::service::builder::{Service, Settings};
use crate::service::declarations::RecordState;
use crate::service::health::{Monitor, Probe};
use crate::service::lifecycle::{Ended, Loop, Stage, Stop};

/// How often a process reports. One report may fail without ending the lease.
const EVERY: Duration = Duration::from_secs(2);

/// How long a report may wait for its connection.
const TIMEOUT: Duration = Duration::from_secs(30);

/// After how long without a report the health is false, even if no message waits.
const STALL_AFTER: Duration = Duration::from_mins(1);

/// How long a stop waits for each of its last two reports.
const FAREWELL: Duration = Duration::from_secs(1);

impl<DB: Backend, S> Service<DB, S> {
    /// The version that the console and `idem status` show for this process, such as `env!("CARGO_PKG_VERSION")` or a
    /// commit. It decides nothing. Default: a hash of the routes.
    pub fn version(mut self, version: impl Into<String>) -> Self {
        self.settings.version = Some(version.into());
        self
    }
}

/// A consumer, with the statuses of its loops: the one that reads its broker, and then any for waiting copies.
pub(super) struct Reported {
    pub(super) peers: Arc<Peers>,
    pub(super) statuses: Vec<Arc<Status>>,
}

pub(super) struct Reporter<DB: Backend> {
    member: Member<DB>,
    #[cfg(feature = "webhooks")]
    pool: sqlx::Pool<DB>,
    consumers: Vec<Reported>,
    monitor: Monitor,
    /// The fields of the report that never change.
    identity: Report,
    contact: Arc<Mutex<Contact>>,
    /// Set before the first report.
    record: OnceLock<RecordState>,
}

/// When a report has last been answered, and why a later one was not.
struct Contact {
    at: SystemTime,
    /// The same moment, on a clock that cannot be set back.
    instant: Instant,
    error: String,
}

impl<DB: Backend> Reporter<DB> {
    pub(super) fn new(settings: &Settings<DB>, consumers: Vec<Reported>) -> Self {
        let routes = consumers.iter().map(|it| it.peers.own.consumer.clone()).collect();
        let member = Member::new(&settings.pool, &settings.monitor.health().name, routes);
        let mut identity = Report::default();
        identity.host = host();
        identity.pid = std::process::id();
        let hash = || format!("routes {:06x}", member.routes_hash() & 0xff_ffff);
        identity.version = clipped(&settings.version.clone().unwrap_or_else(hash));
        let contact = Contact {
            at: SystemTime::now(),
            instant: Instant::now(),
            error: "the database has not responded".to_owned(),
        };
        Self {
            member,
            #[cfg(feature = "webhooks")]
            pool: settings.pool.clone(),
            consumers,
            monitor: settings.monitor.clone(),
            identity,
            contact: Arc::new(Mutex::new(contact)),
            record: OnceLock::new(),
        }
    }

    pub(super) fn process_id(&self) -> i64 {
        self.member.id()
    }

    /// The program's version, as the console shows it.
    pub(super) fn version(&self) -> String {
        self.identity.version.clone()
    }

    /// Makes the process known. If a replica has other routes, waits until none can act on what it has read before.
    pub(super) async fn join(&self, record: RecordState) {
        self.record.get_or_init(|| record);
        let Some(knowledge) = self.report_until_answered(Presence::Starting).await else {
            return;
        };
        if self.consumers.iter().any(|it| it.peers.has_live_replica(&knowledge)) {
            let reason = "the service is waiting until the other replicas know its routes";
            self.monitor.set_idle(Some(reason));
            // The clocks of two machines run at slightly different rates.
            sleep(LEASE + LEASE / 20).await;
        }
        timeout(LEASE, self.member.remove_predecessors()).await.ok();
        self.report_until_answered(Presence::Running).await;
    }

    async fn report_until_answered(&self, presence: Presence) -> Option<Arc<Knowledge>> {
        let mut pauses = 0;
        loop {
            match self.report(presence).await {
                Ok(knowledge) => return knowledge,
                Err(error) => {
                    (self.monitor).set_idle(Some(&format!("the service is waiting for its database: {error}")));
                }
            }
            sleep(next_pause(&mut pauses)).await;
        }
    }

    /// Sends one report, and gives its answer to the consumers.
    async fn report(&self, presence: Presence) -> Result<Option<Arc<Knowledge>>, String> {
        let answer = match timeout(TIMEOUT, self.member.report(presence, &self.compose(presence))).await {
            Ok(answer) => answer.map(|it| it.map(Arc::new)).map_err(|error| describe(&error)),
            Err(_) => Err("the database did not respond in time".to_owned()),
        };
        match &answer {
            Ok(_) => {
                let mut contact = lock(&self.contact);
                contact.at = SystemTime::now();
                contact.instant = Instant::now();
            }
            Err(error) => lock(&self.contact).error.clone_from(error),
        }
        if let Ok(None) = answer {
            self.monitor.warn(&hazards::without_tables());
        }
        for consumer in &self.consumers {
            let view = match &answer {
                Ok(Some(knowledge)) => consumer.peers.view_of(knowledge),
                Ok(None) => consumer.peers.view().unrefreshed(None),
                Err(error) => consumer.peers.view().unrefreshed(Some(error.clone())),
            };
            if let Ok(Some(knowledge)) = &answer {
                let mut findings = hazards::of_replicas(&consumer.peers, &view, knowledge);
                // After a comparison with the records, a rename was either refused or accepted.
                if self.record.get() != Some(&RecordState::Compared) {
                    findings.extend(
                        view.others
                            .iter()
                            .flat_map(|other| hazards::renames(&consumer.peers, other)),
                    );
                }
                for finding in findings {
                    self.monitor.warn(&finding);
                }
            }
            consumer.adopt(view);
        }
        answer
    }

    fn compose(&self, presence: Presence) -> Report {
        let note = |condition: Option<Condition>| {
            let Condition { reason, since, .. } = condition?;
            let mut note = Note::default();
            note.reason = clipped(&reason);
            note.seconds = since.elapsed().unwrap_or_default().as_secs();
            Some(note)
        };
        let has_started = presence == Presence::Running && self.monitor.has_started();
        let parts = self.monitor.health().parts.into_iter().map(|state| {
            let mut part = Part::default();
            part.name = state.name;
            // A process that starts or stops is unhealthy by design.
            part.stall = note(state.stall.filter(|_| has_started));
            part.wait = note(state.wait);
            part.loss = note(state.last_loss);
            part
        });
        let mut report = self.identity.clone();
        report.is_declared = self.record.get() != Some(&RecordState::Missing);
        report.parts = parts.collect();
        report.loads = self.consumers.iter().map(Reported::load).collect();
        #[cfg(feature = "webhooks")]
        for route in crate::inbox::webhook::traffic::Traffic::all(&self.pool) {
            report.webhooks.push(route.report());
        }
        report
    }
}

impl Reported {
    /// Reports overlap, so an older answer may arrive after a newer one.
    fn adopt(&self, view: View) {
        self.peers.view.send_if_modified(|present| {
            if view.is_older_than(present) {
                return false;
            }
            if let Some(status) = self.statuses.first() {
                status
                    .meters
                    .paused
                    .set(view.is_paused || !view.paused_handlers.is_empty());
                let has_changed = |was: bool| was != view.is_paused;
                (status.paused)
                    .send_if_modified(|it| has_changed(std::mem::replace(&mut it.everywhere, view.is_paused)));
            }
            *present = Arc::new(view);
            true
        });
    }

    fn load(&self) -> Load {
        let mut load = Load::default();
        load.consumer.clone_from(&self.peers.address.consumer);
        load.is_partial = self.peers.address.queue.starts_with("kafka ");
        if let Some(status) = self.statuses.first() {
            load.is_paused = status.paused.borrow().here;
            load.backlog = status.backlog();
            load.unsettled = status.meters.unsettled.get() as u64;
            load.oldest_seconds = status.progress.oldest().map(|age| age.as_secs());
        }
        for status in &self.statuses {
            load.succeeded += status.meters.succeeded.load(Relaxed);
            load.failed += status.meters.failed.load(Relaxed);
        }
        load
    }
}

impl<DB: Backend> Loop for Reporter<DB> {
    fn name(&self) -> String {
        "reporter".to_owned()
    }

    fn probe(&self) -> Probe {
        let contact = Arc::clone(&self.contact);
        Probe::Stall(Box::new(move || {
            let Contact { at, instant, error } = &*lock(&contact);
            let is_stalled = instant.elapsed() >= STALL_AFTER;
            is_stalled.then(|| Condition::new(format!("the process cannot report: {error}"), *at))
        }))
    }

    /// The last deliveries need a lease, too.
    fn stage(&self) -> Stage {
        Stage::Outflow
    }

    /// A report does not wait for the one before it. Otherwise each dead connection in the pool would stop all deliveries
    /// for a whole timeout.
    fn run<'a>(&'a self, stop: &'a Stop) -> BoxFuture<'a, Result<(), Ended>> {
        Box::pin(async move {
            let mut reports = FuturesUnordered::new();
            let mut ticks = interval(EVERY);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            // The first report should find the other loops running.
            ticks.reset_after(EVERY / 4);
            loop {
                tokio::select! {
                    () = stop.token.cancelled() => break,
                    _ = ticks.tick() => reports.push(self.report(Presence::Running)),
                    Some(_) = reports.next() => {}
                }
            }
            timeout(FAREWELL, reports.count()).await.ok();
            timeout(FAREWELL, self.report(Presence::Stopped)).await.ok();
            Ok(())
        })
    }
}

fn host() -> String {
    let variables = ["HOSTNAME", "COMPUTERNAME"].map(|name| std::env::var(name).ok());
    let files = ["/proc/sys/kernel/hostname", "/etc/hostname"].into_iter();
    let mut names =
        (variables.into_iter().flatten()).chain(files.filter_map(|path| std::fs::read_to_string(path).ok()));
    clipped(names.next().as_deref().map_or("unknown", str::trim))
}

fn clipped(text: &str) -> String {
    text[..text.floor_char_boundary(600)].to_owned()
}

fn lock(contact: &Mutex<Contact>) -> MutexGuard<'_, Contact> {
    contact.lock().unwrap_or_else(PoisonError::into_inner)
}
