//! PostgreSQL makes the writes to the ledger wait, for longer than idem waits for an answer.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::http::Request;
use futures_util::TryFutureExt as _;
use idem::effects::{Failed, Provider};
use idem::idempotent;
use idem::inbox::Queue;
use idem_consume::Inbox;
use idem_consume::inbox::{Acceptance, Verified, Webhook};
use idem_tests::consuming::until;
use idem_tests::{Fixture, own};
use sqlx::postgres::{PgConnectOptions, PgPoolOptions};
use sqlx::{AssertSqlSafe, Executor as _, PgConnection, PgPool, Postgres};
use tokio::sync::Barrier;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tower::ServiceExt as _;

async fn count(pool: &PgPool, rows: &str) -> i64 {
    let select = AssertSqlSafe(format!("SELECT count(*) FROM {rows}"));
    sqlx::query_scalar(select).fetch_one(pool).await.unwrap()
}

async fn prepared_pool(fixture: &Fixture<Postgres>, connections: u32) -> PgPool {
    prepare(
        fixture.options(connections),
        fixture.url.parse().unwrap(),
        fixture.name(),
    )
    .await
}

/// A write commits by itself only on a connection that keeps prepared statements.
async fn prepare(options: PgPoolOptions, login: PgConnectOptions, tenant: &str) -> PgPool {
    let options = options.after_connect(|conn, _| Box::pin(sqlx::query("SELECT 1").execute(conn).map_ok(drop)));
    let pool = options.connect_with(login).await.unwrap();
    idem::effects::set_namespace("test");
    idem::Tenant::new(tenant).unwrap().assign(&pool).unwrap();
    idem::migrate(&pool).await.unwrap();
    idem::DeadLetters::new(&pool).migrate().await.unwrap();
    pool
}

/// The FROM clause for the sessions that wait for this table.
fn waiting_for(table: &str) -> String {
    format!("pg_locks WHERE relation = '{table}'::regclass AND NOT granted")
}

const PAYMENTS: Provider = Provider::keyed(Duration::from_hours(24));

#[idempotent(key = "id", consumer = "stalled-charges", retain = "forever")]
async fn charge(
    _: &mut PgConnection,
    id: u32,
    #[effect(via = PAYMENTS, call = async { Ok::<_, Failed>(key.to_string()) })] _receipt: String,
) -> anyhow::Result<()> {
    Ok(())
}

#[tokio::test]
async fn p23_writes_behind_a_locked_table_leave_at_most_twice_the_pool_on_the_server() {
    const POOL: u32 = 4;
    let fixture = Fixture::<Postgres>::new().await;
    let pool = prepared_pool(&fixture, POOL).await;
    Queue::new(&pool, "billing").migrate().await.unwrap();
    let verify = async |_: Request<Bytes>| Ok(Acceptance::new([Verified::new("1", "paid")]));
    let routes = Router::new().route("/", Inbox::new(&pool, "billing").webhook(Webhook::from_fn(verify)));
    let observer = fixture.pool(2).await;
    let mut lock = observer.begin().await.unwrap();
    lock.execute("LOCK TABLE idem_effects").await.unwrap();

    // The webhooks go on, so the pool has writes that succeed too.
    let mut traffic = JoinSet::new();
    traffic.spawn(async move {
        loop {
            let request = Request::post("/").body(Body::empty()).unwrap();
            routes.clone().oneshot(request).await.unwrap();
            sleep(Duration::from_millis(20)).await;
        }
    });
    for id in 1..POOL {
        let pool = pool.clone();
        traffic.spawn(async move { while charge(&pool, id).await.is_err() {} });
    }
    let waiting = waiting_for("idem_effects");
    for _ in 0..60 {
        sleep(Duration::from_secs(1)).await;
        let sessions = count(&observer, &waiting).await;
        assert!(sessions <= (2 * POOL).into(), "{sessions} sessions wait");
    }

    lock.commit().await.unwrap();
    until("the charges", async || {
        count(&observer, "processed_messages").await == 3
    })
    .await;
}

/// Its first statement only reads the ledger.
#[idempotent(key = "id", consumer = "stalled-reminders", retain = "forever")]
async fn remind(
    tx: &mut PgConnection,
    id: u32,
    #[effect(via = PAYMENTS, read = is_due(tx), call = async { Ok::<_, Failed>(format!("{key} {request}")) })]
    sent: Option<String>,
) -> anyhow::Result<()> {
    sqlx::query("SELECT $1").bind(sent).execute(tx).await?;
    Ok(())
}

async fn is_due(tx: &mut PgConnection) -> sqlx::Result<Option<u8>> {
    tx.execute("SELECT").await.map(|_| Some(1))
}

#[tokio::test]
async fn p9_the_server_ends_the_wait_of_a_call_for_a_locked_ledger() {
    let fixture = Fixture::<Postgres>::new().await;
    let pool = prepared_pool(&fixture, 2).await;
    assert!(charge(&pool, 0).await.unwrap().is_processed());
    let observer = fixture.pool(2).await;
    let mut lock = observer.begin().await.unwrap();
    lock.execute("LOCK TABLE idem_effects").await.unwrap();

    let calls = [
        tokio::spawn({
            let pool = pool.clone();
            async move { charge(&pool, 1).await }
        }),
        tokio::spawn({
            let pool = pool.clone();
            async move { remind(&pool, 1).await }
        }),
    ];
    for (name, call) in ["the write", "the read"].into_iter().zip(calls) {
        until(name, async || call.is_finished()).await;
        let error = call.await.unwrap().unwrap_err();
        assert_matches!(error.downcast_ref(), Some(idem::Error::InFlight(_)), "{error:?}");
    }
    assert_eq!(count(&observer, &waiting_for("idem_effects")).await, 0);
    pool.execute("SELECT").await.unwrap();

    lock.commit().await.unwrap();
    assert!(charge(&pool, 1).await.unwrap().is_processed());
    assert!(remind(&pool, 1).await.unwrap().is_processed());
}

/// A session in another role than its login's can neither see nor cancel that login's statements.
#[tokio::test(flavor = "multi_thread")]
async fn p9_the_wait_for_a_locked_ledger_also_ends_if_the_login_sets_a_role_but_only_in_its_own_database() {
    let server = tokio::task::block_in_place(|| own::Postgres::start(own::Settings::default()));
    let admin = PgPool::connect(&server.url("postgres")).await.unwrap();
    for statement in [
        "CREATE ROLE owner; CREATE ROLE app LOGIN IN ROLE owner; ALTER ROLE app SET role = owner",
        "GRANT ALL ON SCHEMA public TO owner",
        "CREATE DATABASE other OWNER owner",
    ] {
        admin.execute(statement).await.unwrap();
    }
    let login = (*admin.connect_options()).clone().username("app");

    // Another database has a statement of the same login that looks like one of ours.
    let other = PgPool::connect_with(login.clone().database("other")).await.unwrap();
    other.execute("CREATE TABLE t ()").await.unwrap();
    let mut other_lock = other.begin().await.unwrap();
    other_lock.execute("LOCK TABLE t").await.unwrap();
    let bystander = tokio::spawn(async move { other.execute("/* idem: waits 10s */ SELECT FROM t").await });

    let pool = prepare(PgPoolOptions::new().max_connections(2), login, "roles").await;
    assert!(charge(&pool, 0).await.unwrap().is_processed());
    let mut lock = admin.begin().await.unwrap();
    lock.execute("LOCK TABLE idem_effects").await.unwrap();
    let call = tokio::spawn(async move { charge(&pool, 1).await });
    until("the write", async || call.is_finished()).await;
    let error = call.await.unwrap().unwrap_err();
    assert_matches!(error.downcast_ref(), Some(idem::Error::InFlight(_)), "{error:?}");
    assert_eq!(count(&admin, &waiting_for("idem_effects")).await, 0);

    other_lock.commit().await.unwrap();
    bystander.await.unwrap().unwrap();
}

#[tokio::test]
async fn p5_calls_that_are_dropped_behind_a_locked_ledger_give_their_connections_back() {
    let fixture = Fixture::<Postgres>::new().await;
    let pool = prepared_pool(&fixture, 2).await;
    assert!(charge(&pool, 0).await.unwrap().is_processed());
    let observer = fixture.pool(2).await;
    let mut lock = observer.begin().await.unwrap();
    lock.execute("LOCK TABLE idem_effects").await.unwrap();

    // The pool abandons the first two connections, and the next two keep their places.
    let waiting = waiting_for("idem_effects");
    for id in 1..=4 {
        tokio::select! {
            ended = charge(&pool, id) => panic!("{ended:?}"),
            () = until("the wait", async || count(&observer, &waiting).await == i64::from(id)) => {}
        }
    }
    let is_usable = async || matches!(timeout(Duration::from_secs(5), pool.execute("SELECT")).await, Ok(Ok(_)));
    until("a connection", is_usable).await;
}

/// The provider cannot recognize a repeated call, so a lost answer would leave the effect uncertain.
#[idempotent(key = "id", consumer = "stalled-answers", retain = "forever")]
async fn pay_out(
    _: &mut PgConnection,
    id: u32,
    provider: &Barrier,
    #[effect(via = Provider::once(), call = answer(provider))] _receipt: u8,
) -> anyhow::Result<()> {
    Ok(())
}

/// Meets the test once when it is called, and again before it answers.
async fn answer(provider: &Barrier) -> Result<u8, Failed> {
    provider.wait().await;
    provider.wait().await;
    Ok(1)
}

/// Storing the answer waits for the ledger, and reading it back for the claims too.
#[tokio::test]
async fn p13_an_answer_is_stored_although_the_server_has_ended_its_wait_for_a_table() {
    let behind = async |table: &str| {
        let fixture = Fixture::<Postgres>::new().await;
        let pool = prepared_pool(&fixture, 2).await;
        let observer = fixture.pool(2).await;
        let provider = Arc::new(Barrier::new(2));
        let call = tokio::spawn({
            let provider = Arc::clone(&provider);
            async move { pay_out(&pool, 1, &provider).await }
        });
        provider.wait().await;
        let mut lock = observer.begin().await.unwrap();
        lock.execute(AssertSqlSafe(format!("LOCK TABLE {table}")))
            .await
            .unwrap();
        provider.wait().await;

        let waiting = format!("{} AND waitstart IS NOT NULL", waiting_for(table));
        until("the wait", async || count(&observer, &waiting).await == 1).await;
        let now = sqlx::query_scalar("SELECT clock_timestamp()::text");
        let now: String = now.fetch_one(&observer).await.unwrap();
        // The attempt that follows a cancellation is brief. Release the lock only in the one after it.
        let retry = format!("{waiting} AND waitstart > '{now}' AND waitstart < clock_timestamp() - interval '2s'");
        until("a new wait", async || count(&observer, &retry).await == 1).await;
        lock.commit().await.unwrap();
        assert!(call.await.unwrap().unwrap().is_processed());
    };
    tokio::join!(behind("idem_effects"), behind("processed_messages"));
}
