//! The service on databases that fail over, and beside other users of its pool.

use idem_consume::service::Router;
use idem_consume::{Consumer, Service, nats};
use idem_tests::consuming::until;
use idem_tests::own::{self, MessageServer, Settings};
use sqlx::pool::PoolOptions;
use sqlx::{MySql, Pool, Postgres};

use crate::switch::Switch;
use crate::trial::{Store, Trial};

/// Gives the trial's consumer its handler.
pub(crate) type Route<DB> = fn(Consumer) -> Router<DB, ()>;

/// The trial's service on this pool, with one NATS server.
pub(crate) fn service<DB: Store>(
    trial: &Trial<DB>,
    pool: &Pool<DB>,
    nats: &MessageServer,
    route: Route<DB>,
) -> Service<DB> {
    let stream = nats::Stream::new(nats.url(), "trial", "trial").declare(["trial"]);
    let routes = route(Trial::<DB>::consumer(stream));
    trial.service_with(pool, routes, idem_outbox::Nats::new(nats.url()))
}

/// A primary and its replica.
trait Pair: Sized {
    type DB: Store;

    /// Makes each handler wait in its body, and ends that.
    const LOCK: [&str; 2];

    /// How many connections the relay keeps outside the pool.
    const LISTENERS: usize;

    async fn start() -> Self;

    /// The ports of the primary and the replica.
    fn ports(&self) -> [u16; 2];

    /// The URL for a user who cannot write to a read-only server.
    fn url(port: u16) -> String;

    /// How many handlers wait for [`LOCK`](Self::LOCK).
    async fn waiting(&self) -> i64;

    /// Makes the primary read-only, and promotes the replica. Both keep running.
    async fn promote(&self);
}

struct Standby([own::Postgres; 2], Pool<Postgres>);

impl Pair for Standby {
    type DB = Postgres;

    const LOCK: [&str; 2] = ["BEGIN; LOCK TABLE applied IN SHARE MODE", "ROLLBACK"];
    const LISTENERS: usize = 1;

    async fn start() -> Self {
        let primary = own::Postgres::start(Settings::default());
        let standby = primary.standby("standby", &Settings::default());
        let admin = Pool::connect(&primary.url("postgres")).await.unwrap();
        Postgres::execute(&admin, "ALTER SYSTEM SET synchronous_standby_names = 'standby'").await;
        Postgres::execute(&admin, "SELECT pg_reload_conf()").await;
        until("a synchronous standby", async || {
            let select = sqlx::query("SELECT FROM pg_stat_replication WHERE sync_state = 'sync'");
            select.fetch_optional(&admin).await.unwrap().is_some()
        })
        .await;
        Self([primary, standby], admin)
    }

    fn ports(&self) -> [u16; 2] {
        self.0.each_ref().map(own::Postgres::port)
    }

    fn url(port: u16) -> String {
        format!("postgres://postgres@127.0.0.1:{port}/postgres?sslmode=disable")
    }

    async fn waiting(&self) -> i64 {
        let select = "SELECT count(*) FROM pg_locks WHERE relation = 'applied'::regclass AND NOT granted";
        sqlx::query_scalar(select).fetch_one(&self.1).await.unwrap()
    }

    async fn promote(&self) {
        Postgres::execute(&self.1, "ALTER SYSTEM SET default_transaction_read_only = on").await;
        Postgres::execute(&self.1, "SELECT pg_reload_conf()").await;
        self.0[1].promote();
    }
}

struct Replica([own::MariaDb; 2], [Pool<MySql>; 2]);

impl Pair for Replica {
    type DB = MySql;

    const LOCK: [&str; 2] = ["LOCK TABLES applied READ", "UNLOCK TABLES"];
    const LISTENERS: usize = 0;

    async fn start() -> Self {
        let settings = |id| Settings::default().set("server-id", id).set("log-bin", "log");
        let servers = [1, 2].map(|id| own::MariaDb::start(settings(id)));
        let admin = servers
            .each_ref()
            .map(|server| Pool::connect_lazy(&server.url("test")).unwrap());
        let follow = format!(
            "CHANGE MASTER TO MASTER_HOST = '127.0.0.1', MASTER_PORT = {}, MASTER_USER = 'root', \
             MASTER_USE_GTID = slave_pos; START SLAVE",
            servers[0].port()
        );
        MySql::execute(&admin[1], &follow).await;
        MySql::execute(
            &admin[0],
            "CREATE USER app@'127.0.0.1'; GRANT ALL ON test.* TO app@'127.0.0.1'",
        )
        .await;
        Self(servers, admin)
    }

    fn ports(&self) -> [u16; 2] {
        self.0.each_ref().map(own::MariaDb::port)
    }

    fn url(port: u16) -> String {
        format!("mysql://app@127.0.0.1:{port}/test?ssl-mode=disabled")
    }

    async fn waiting(&self) -> i64 {
        let select = "SELECT count(*) FROM information_schema.processlist WHERE state LIKE 'Waiting for table%'";
        sqlx::query_scalar(select).fetch_one(&self.1[0]).await.unwrap()
    }

    async fn promote(&self) {
        let [primary, replica] = &self.1;
        MySql::execute(primary, "SET GLOBAL read_only = 1").await;
        let last = sqlx::query_scalar("SELECT @@gtid_binlog_pos").fetch_one(primary);
        let last: String = last.await.unwrap();
        MySql::execute(replica, &format!("SELECT MASTER_GTID_WAIT('{last}'); STOP SLAVE")).await;
    }
}

/// A running service whose pool reaches the primary through a switch.
struct Deployment<P: Pair> {
    trial: Trial<P::DB>,
    pool: Pool<P::DB>,
    switch: Switch,
    /// Has a single connection, which holds the lock.
    locker: Pool<P::DB>,
    pair: P,
    _nats: MessageServer,
}

impl<P: Pair> Deployment<P> {
    async fn start(connections: u32) -> Self {
        Self::start_with(connections, P::DB::route).await
    }

    async fn start_with(connections: u32, route: Route<P::DB>) -> Self {
        let pair = P::start().await;
        let nats = MessageServer::nats();
        let [primary, _] = pair.ports();
        let switch = Switch::to(primary).await;
        let mut trial = Trial::new(&Pool::connect(&P::url(primary)).await.unwrap(), "trial").await;
        let options = PoolOptions::new()
            .min_connections(connections)
            .max_connections(connections);
        let pool = options.connect(&P::url(switch.port)).await.unwrap();
        trial.run(service(&trial, &pool, &nats, route)).await;
        let locker = PoolOptions::new().max_connections(1).connect_lazy(&P::url(primary));
        Self {
            trial,
            pool,
            switch,
            locker: locker.unwrap(),
            pair,
            _nats: nats,
        }
    }

    async fn hold_handlers(&self, count: i64) {
        P::DB::execute(&self.locker, P::LOCK[0]).await;
        until("handlers to wait", async || self.pair.waiting().await >= count).await;
    }

    async fn release_handlers(&self) {
        P::DB::execute(&self.locker, P::LOCK[1]).await;
    }

    async fn fail_over(&self) {
        let [_, replica] = self.pair.ports();
        let change = async || {
            self.pair.promote().await;
            Pool::connect(&P::url(replica)).await.unwrap()
        };
        self.trial.fail_over(change).await;
    }

    async fn recovers_on_the_replica(self, after: &str) {
        self.switch.lead_to(self.pair.ports()[1]);
        self.trial.recovers(after).await;
        self.trial.finish().await;
    }
}

async fn moved_endpoint<P: Pair>() {
    let deployment = Deployment::<P>::start(10).await;
    deployment.fail_over().await;
    // The events are on the new primary, so only the relay's error can show that something is wrong.
    deployment.trial.stalls().await;
    deployment.recovers_on_the_replica("a moved endpoint").await;
}

/// Deliveries are in their bodies, so nothing but a probe can tell them from slow ones.
async fn silent_connections<P: Pair>() {
    let deployment = Deployment::<P>::start(10).await;
    deployment.hold_handlers(3).await;
    deployment.switch.silence();
    deployment.release_handlers().await;
    deployment.fail_over().await;
    deployment.recovers_on_the_replica("silent connections").await;
}

/// The connections go silent while a batch handler is in its body, and a backlog waits to form the next batches.
async fn batches<P: Pair>() {
    let deployment = Deployment::<P>::start_with(5, P::DB::route_batches).await;
    deployment.hold_handlers(1).await;
    deployment.trial.builds_a_backlog().await;
    deployment.release_handlers().await;
    deployment.trial.recovers("a backlog").await;
    deployment.trial.assert_batches_were_shared().await;

    deployment.hold_handlers(1).await;
    deployment.trial.builds_a_backlog().await;
    deployment.switch.silence();
    deployment.release_handlers().await;
    deployment.fail_over().await;
    deployment.recovers_on_the_replica("silent batches").await;
}

/// Of five connections, deliveries get three.
async fn slow_handlers<P: Pair>() {
    let deployment = Deployment::<P>::start(5).await;
    let Deployment {
        trial, pool, switch, ..
    } = &deployment;
    deployment.hold_handlers(3).await;
    let open = switch.open();
    let accepted = switch.accepted();
    trial.stalls().await;
    until("three probes of each", async || switch.accepted() >= accepted + 9).await;
    assert_eq!(deployment.pair.waiting().await, 3);
    P::DB::execute(pool, "SELECT 1").await;
    let kept = open.intersection(&switch.open()).count();
    assert_eq!(kept, 5 + P::LISTENERS, "a delivery was abandoned");
    deployment.release_handlers().await;
    trial.recovers("slow handlers").await;
    deployment.trial.finish().await;
}

macro_rules! on {
    ($database:ident, $pair:ty) => {
        mod $database {
            use super::*;

            #[tokio::test(flavor = "multi_thread")]
            async fn p16_the_service_reconnects_to_the_new_primary_when_the_old_one_turns_read_only() {
                Box::pin(moved_endpoint::<$pair>()).await;
            }

            #[tokio::test(flavor = "multi_thread")]
            async fn p16_deliveries_on_hung_connections_are_abandoned_after_a_failover() {
                Box::pin(silent_connections::<$pair>()).await;
            }

            #[tokio::test(flavor = "multi_thread")]
            async fn p16_batches_keep_their_order_through_a_failover() {
                Box::pin(batches::<$pair>()).await;
            }

            #[tokio::test(flavor = "multi_thread")]
            async fn p16_slow_handlers_keep_running_without_exhausting_the_applications_pool() {
                Box::pin(slow_handlers::<$pair>()).await;
            }
        }
    };
}

on!(postgres, Standby);
on!(mariadb, Replica);
