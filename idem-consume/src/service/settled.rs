//! Runs a service in a test, until it has nothing left to do.

use std::time::Duration;

use idem::Backend;
use idem::internal::test_support::{self, Agenda};
use sqlx::{Connection as _, Pool};
use tokio::time::sleep;

use crate::error::Error;
use crate::service::builder::{Events, Service};
use crate::testing::InMemory;

/// How often a test looks for work.
pub(super) const PAUSE: Duration = Duration::from_millis(20);

impl<DB: Backend, S: Send + Sync + 'static> Service<DB, S> {
    /// For tests: runs until this broker has no message, nothing waits in the service's inbox or outbox, and no letter is
    /// marked for replay. It waits for retries in real time, but not for delayed messages and events. `Harness`, with the
    /// feature `testing`, can move the time instead.
    ///
    /// Retries in the inbox take an hour, so here a [`Router`](crate::service::Router) [waits at the broker](crate::Consumer::wait_at_broker)
    /// by default. Its unmarked errors then make dead letters at once.
    ///
    /// The check `durability` is waived, so the database may be in memory. Each test may have its own database, without
    /// a tenant. The first test's namespace applies to all.
    ///
    /// # Errors
    ///
    /// As for [`run_until`](Self::run_until).
    pub async fn run_until_settled(mut self, broker: &InMemory) -> Result<(), Error> {
        for router in &mut self.routers {
            router.consumer.waits_at_broker |= !router.has_chosen();
        }
        let service = self.connect_own_inbox()?;
        let pool = service.settings.pool.clone();

        // An in-memory database ends with its last connection, and the stop may cost the pool its own. So keep an extra
        // one open until the pool has a connection again.
        let keeper = open_for_test(&pool).await;
        let monitor = service.monitor();
        let with_inbox = service
            .routers
            .iter()
            .filter(|router| router.consumer.waiting.is_some());
        let workload = Workload {
            pool: pool.clone(),
            queues: with_inbox.map(|router| router.routes.name.clone()).collect(),
            brokers: vec![broker.clone()],
            relays: matches!(service.settings.events, Events::Relay(_)),
            consumes: service.settings.consumes,
        };
        let settled = async {
            let is_done = |agenda: Agenda| !agenda.is_busy && agenda.next_retry.is_none();
            while !(monitor.has_started() && workload.agenda().await.is_ok_and(is_done)) {
                sleep(PAUSE).await;
            }
        };

        let ended = service.for_test().run_until(settled).await;
        drop(pool.acquire().await);
        drop(keeper);
        ended
    }

    pub(super) fn for_test(mut self) -> Self {
        self.settings.settles = true;
        self.waive("durability").replay_every(PAUSE)
    }
}

/// Marks the database as a test's, and returns an extra connection for the caller to keep open. An in-memory database
/// ends with its last connection, and the pool loses a connection if a loop is stopped while acquiring it. Errors are
/// ignored, because the service's start reports them.
pub(super) async fn open_for_test<DB: Backend>(pool: &Pool<DB>) -> Option<DB::Connection> {
    let keeper = DB::Connection::connect_with(&pool.connect_options()).await.ok()?;
    test_support::exempt(pool).await.ok();
    Some(keeper)
}

/// The places where a service's work waits.
pub(super) struct Workload<DB: Backend> {
    pub(super) pool: Pool<DB>,
    pub(super) queues: Vec<String>,
    pub(super) brokers: Vec<InMemory>,
    pub(super) relays: bool,
    /// `false` for a web process, which leaves all messages waiting.
    pub(super) consumes: bool,
}

impl<DB: Backend> Workload<DB> {
    /// Finds out whether the service has work now, and when it has more. Work moves between the brokers and the tables,
    /// so the service counts as idle only if the brokers were empty and got nothing while the tables were read.
    pub(super) async fn agenda(&self) -> Result<Agenda, idem::Error> {
        if !self.consumes {
            return test_support::agenda(&self.pool, &[], self.relays).await;
        }
        let counts = || -> Option<Vec<u64>> { self.brokers.iter().map(InMemory::settled_count).collect() };
        let before = counts();
        let mut agenda = match before {
            Some(_) => test_support::agenda(&self.pool, &self.queues, self.relays).await?,
            None => Agenda::default(),
        };
        agenda.is_busy |= before.is_none() || counts() != before;
        Ok(agenda)
    }
}
