//! PostgreSQL makes the writes to the ledger wait, for longer than idem waits for an answer.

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
use idem_tests::Fixture;
use idem_tests::consuming::until;
use sqlx::{AssertSqlSafe, Executor as _, PgConnection, PgPool, Postgres};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tower::ServiceExt as _;

async fn count(pool: &PgPool, rows: &str) -> i64 {
    let select = AssertSqlSafe(format!("SELECT count(*) FROM {rows}"));
    sqlx::query_scalar(select).fetch_one(pool).await.unwrap()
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
    // A write commits by itself only on a connection that keeps prepared statements.
    let options = fixture.options(POOL);
    let options = options.after_connect(|conn, _| Box::pin(sqlx::query("SELECT 1").execute(conn).map_ok(drop)));
    let pool = options.connect(&fixture.url).await.unwrap();
    idem::effects::set_namespace("tests");
    idem::Tenant::new(fixture.name()).unwrap().assign(&pool).unwrap();
    idem::migrate(&pool).await.unwrap();
    idem::DeadLetters::new(&pool).migrate().await.unwrap();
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
    let waiting = "pg_locks WHERE relation = 'idem_effects'::regclass AND NOT granted";
    for _ in 0..60 {
        sleep(Duration::from_secs(1)).await;
        let sessions = count(&observer, waiting).await;
        assert!(sessions <= (2 * POOL).into(), "{sessions} sessions wait");
    }

    lock.commit().await.unwrap();
    until("the charges", async || {
        count(&observer, "processed_messages").await == 3
    })
    .await;
}
