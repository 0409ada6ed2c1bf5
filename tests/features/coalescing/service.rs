//! The service feeds groups, and runs other handlers on workers.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use idem::delivery::Workers;
use idem::effects::Provider;
use idem::{Tx, idempotent};
use idem_consume::service::MessageId;
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id, Service};
use idem_tests::Fixture;
use idem_tests::consuming::{database, effects};
use sqlx::{Connection as _, PgConnection, PgPool, Postgres};

async fn note(conn: &mut PgConnection, what: &'static str) -> sqlx::Result<()> {
    let insert = sqlx::AssertSqlSafe(format!("INSERT INTO effects (id) SELECT {what}"));
    sqlx::raw_sql(insert).execute(conn).await.map(drop)
}

#[idempotent(key = "id", consumer = "grouped", attempts = 5, retain = "forever", coalesce)]
async fn grouped(tx: &mut Tx<'_, Postgres>, MessageId(id): MessageId) -> sqlx::Result<()> {
    // On loopback a delivery may end within one poll, before the next has started to wait.
    tokio::task::yield_now().await;
    note(tx, "txid_current()").await
}

/// A provider that needs a connection of the deliveries' pool, and a log of its calls and of the bodies.
struct Bank {
    pool: PgPool,
    steps: Mutex<Vec<(u32, &'static str)>>,
}

impl Bank {
    async fn charge(&self, id: u32) -> std::io::Result<()> {
        let claims = sqlx::query_scalar("SELECT count(*) FROM processed_messages WHERE message_id = $1");
        let claims: i64 = claims.bind(id.to_string()).fetch_one(&self.pool).await.unwrap();
        assert_eq!(claims, 0, "{id} was claimed before its effect");
        self.steps.lock().unwrap().push((id, "effect"));
        Ok(())
    }
}

#[idempotent(key = "id", consumer = "charged", retain = "forever", coalesce)]
async fn charged(
    tx: &mut PgConnection,
    id: u32,
    bank: &Bank,
    #[effect(via = "Provider::once()", call = "bank.charge(id)")] _charge: (),
) -> sqlx::Result<()> {
    bank.steps.lock().unwrap().push((id, "body"));
    note(tx, "txid_current()").await
}

#[idempotent(key = "id", consumer = "single", retain = "forever")]
async fn single(tx: &mut PgConnection, MessageId(id): MessageId) -> sqlx::Result<()> {
    note(tx, "'single'").await
}

async fn work_off(pool: &PgPool, kind: &str, count: usize, workers: Option<u32>) -> Vec<String> {
    let broker = InMemory::new();
    for number in 0..count {
        broker.publish_to(kind, &format!("{workers:?}-{number}"), &[], "");
    }
    let consumer = Consumer::new("queue", broker.clone(), Id::Producer).wait_at_broker();
    let service = Service::new(pool, "coalescing").waive("durability").waive("tenants");
    let mut service = service.consume(consumer.on("grouped", grouped).on("single", single));
    if let Some(workers) = workers {
        service = service.workers(workers);
    }
    service.run_until(broker.settled()).await.unwrap();
    effects(pool).await
}

#[tokio::test]
async fn a_backlog_is_processed_in_shared_transactions() {
    let (_fixture, pool) = database().await;
    idem::coalescing::set_turn_limit(&pool, Duration::from_mins(1));
    let mut transactions = work_off(&pool, "grouped", 300, None).await;
    assert_eq!(transactions.len(), 300);
    transactions.sort();
    transactions.dedup();
    assert!(transactions.len() < 150, "{}", transactions.len());
}

/// The checkouts with which workers find out, once, that an idle pool's hooks run no statement.
const TEST_OF_HOOKS: usize = 2;

/// A pool that counts how often a connection is checked out.
fn counting(fixture: &Fixture<Postgres>, connections: u32) -> (PgPool, Arc<AtomicUsize>) {
    let checkouts = Arc::new(AtomicUsize::new(0));
    let [new, idle] = [(); 2].map(|()| Arc::clone(&checkouts));
    let options = fixture.options(connections).after_connect(move |_, _| {
        new.fetch_add(1, SeqCst);
        Box::pin(async { Ok(()) })
    });
    let options = options.before_acquire(move |_, _| {
        idle.fetch_add(1, SeqCst);
        Box::pin(async { Ok(true) })
    });
    (options.connect_lazy(&fixture.url).unwrap(), checkouts)
}

#[tokio::test]
async fn a_consumer_keeps_its_connections_between_deliveries_unless_configured_with_zero_workers() {
    let (fixture, _) = database().await;
    let (pool, checkouts) = counting(&fixture, 4);
    work_off(&pool, "single", 400, Some(0)).await;
    assert!(checkouts.swap(0, SeqCst) >= 400);
    assert_eq!(work_off(&pool, "single", 400, None).await.len(), 800);
    assert!(checkouts.load(SeqCst) < 400, "{checkouts:?}");
}

#[tokio::test]
async fn p16_an_idle_worker_returns_its_connection_to_the_pool_open_and_unchanged() {
    let (fixture, _) = database().await;
    let pool = fixture.pool(2).await;
    let workers = Workers::new(&pool, 1);
    let _other = pool.acquire().await.unwrap();
    let state = async || {
        let mut conn = pool.acquire().await.unwrap();
        let select = "SELECT pg_backend_pid(), array(SELECT name FROM pg_prepared_statements WHERE from_sql)";
        let state: (i32, Vec<String>) = sqlx::query_as(select).fetch_one(&mut *conn).await.unwrap();
        (state, conn.is_in_transaction())
    };
    // A delivery on the pool itself leaves its seal prepared.
    assert!(single(&pool, MessageId("first".into())).await.unwrap().is_processed());
    let before = state().await;
    for id in ["a", "b", "c"] {
        let delivered = single(workers.clone(), MessageId(id.into())).await;
        assert!(delivered.unwrap().is_processed());
    }
    assert_eq!(state().await, before);
}

#[tokio::test]
async fn p16_a_worker_acquires_a_fresh_connection_after_a_failed_delivery() {
    #[idempotent(key = "id", consumer = "failing", retain = "forever")]
    async fn failing(tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
        note(tx, "1 / 0").await
    }
    let (fixture, _) = database().await;
    let (pool, checkouts) = counting(&fixture, 2);
    let workers = Workers::new(&pool, 1);
    for id in 0..5 {
        failing(workers.clone(), id).await.unwrap_err();
    }
    assert_eq!(checkouts.load(SeqCst), TEST_OF_HOOKS + 5);
}

#[tokio::test]
async fn p16_an_error_from_a_stale_prepared_statement_does_not_count_as_an_attempt() {
    #[idempotent(key = "id", consumer = "returning", attempts = 1, retain = "forever")]
    async fn returning(tx: &mut PgConnection, MessageId(id): MessageId) -> sqlx::Result<()> {
        let insert = sqlx::query("INSERT INTO effects (id) VALUES ($1) RETURNING *");
        insert.bind(id).execute(tx).await.map(drop)
    }
    // Without its cache, sqlx fails once on each connection that meets a custom type.
    #[idempotent(key = "id", consumer = "custom", attempts = 1, retain = "forever")]
    async fn custom(tx: &mut PgConnection, MessageId(id): MessageId) -> sqlx::Result<()> {
        let insert = sqlx::query("INSERT INTO effects (id) VALUES ($1) RETURNING 'on'::switch");
        insert.bind(id).execute(tx).await.map(drop)
    }
    let (fixture, other) = database().await;
    let alter = async |sql: &'static str| sqlx::raw_sql(sql).execute(&other).await.unwrap();
    let deliver = async |pool: &PgPool, kind: &str, id: &str| {
        let broker = InMemory::new();
        broker.publish_to(kind, id, &[], "");
        let routes = Consumer::new("queue", broker.clone(), Id::Producer).on("returning", returning);
        let service = Service::new(pool, "coalescing").waive("tenants").workers(0);
        let service = service.consume(routes.on("custom", custom));
        service.run_until_settled(&broker).await.unwrap();
    };
    let pool = fixture.pool(1).await;
    deliver(&pool, "returning", "a").await;
    alter("ALTER TABLE effects ADD COLUMN added int; CREATE TYPE switch AS ENUM ('on')").await;
    deliver(&pool, "returning", "b").await;
    let unprepared = (*pool.connect_options()).clone().statement_cache_capacity(0);
    deliver(&fixture.options(1).connect_lazy_with(unprepared), "custom", "c").await;
    assert_eq!(effects(&other).await, ["a", "b", "c"]);
}

/// The call is made before the handler's body runs.
#[tokio::test]
async fn p13_an_external_call_holds_no_database_connection_while_it_runs() {
    idem::effects::set_namespace("coalescing");
    let (fixture, _) = database().await;
    // The provider only gets the one connection if no delivery and no idle worker keeps it during a call.
    let pool = fixture.pool(1).await;
    idem::coalescing::set_turn_limit(&pool, Duration::from_mins(1));
    let workers = Workers::new(&pool, 1);
    let bank = Bank {
        pool: pool.clone(),
        steps: Mutex::default(),
    };
    let calls = (0..20).map(|id| charged(workers.clone(), id, &bank));
    for result in futures_util::future::join_all(calls).await {
        assert!(result.unwrap().is_processed());
    }
    assert_eq!(effects(&pool).await.len(), 20);
    let steps = bank.steps.lock().unwrap();
    for id in 0..20 {
        let own = steps.iter().filter(|(message, _)| *message == id);
        let own: Vec<&str> = own.map(|(_, step)| *step).collect();
        assert_eq!(own, ["effect", "body"], "{id}");
    }
}

#[tokio::test]
async fn two_worker_sets_on_one_pool_share_the_limit_on_connections_kept_between_deliveries() {
    let (fixture, _) = database().await;
    let (pool, checkouts) = counting(&fixture, 3);
    let [one, other] = [(); 2].map(|()| Workers::new(&pool, 1));
    let _open = idem::claim(one, "single", "held").await.unwrap();
    for id in ["a", "b", "c"] {
        let delivered = single(other.clone(), MessageId(id.into())).await;
        assert!(delivered.unwrap().is_processed());
    }
    assert_eq!(checkouts.load(SeqCst), TEST_OF_HOOKS + 4);
}
