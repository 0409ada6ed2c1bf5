//! PostgreSQL makes the inserts of webhooks wait.

use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::http::Request;
use idem::inbox::Queue;
use idem_consume::Inbox;
use idem_consume::inbox::{Acceptance, Verified, Webhook};
use idem_tests::Fixture;
use idem_tests::consuming::until;
use sqlx::{AssertSqlSafe, Executor as _, PgPool, Postgres};
use tokio::time::sleep;
use tower::ServiceExt as _;

/// A request's body has the ids of its messages, such as `ann/1 ann/2`, each of which begins with its key.
async fn webhooks(pool: &PgPool) -> Router {
    Queue::new(pool, "billing").migrate().await.unwrap();
    let verify = async |request: Request<Bytes>| {
        let ids = str::from_utf8(request.body()).unwrap().split(' ');
        let message = |id: &str| Verified::new(id, "paid").key(id.split_once('/').unwrap().0);
        Ok(Acceptance::new(ids.map(message)))
    };
    Router::new().route("/", Inbox::new(pool, "billing").webhook(Webhook::from_fn(verify)))
}

async fn post(routes: Router, ids: &str) -> u16 {
    let request = Request::post("/").body(Body::from(ids.to_owned())).unwrap();
    routes.oneshot(request).await.unwrap().status().as_u16()
}

async fn count(pool: &PgPool, rows: &str) -> i64 {
    let select = AssertSqlSafe(format!("SELECT count(*) FROM {rows}"));
    sqlx::query_scalar(select).fetch_one(pool).await.unwrap()
}

#[tokio::test]
async fn p19_a_webhook_waits_for_the_stalled_insert_of_its_own_key_only() {
    // The id is drawn after the wait, as it is behind a lock on the table.
    const STALL: &str = "CREATE TABLE gate (); \
        CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
          LOCK TABLE gate IN ACCESS SHARE MODE; \
          NEW.id := nextval(pg_get_serial_sequence('idem_inbox', 'id')); RETURN NEW; END $$; \
        CREATE TRIGGER stall BEFORE INSERT ON idem_inbox FOR EACH ROW WHEN (NEW.message_id = 'ann/1') \
          EXECUTE FUNCTION stall()";
    for (first, second) in [("ann/1", "ann/2 ann/3"), ("ann/1 ann/2", "ann/3"), ("ann/1", "ann/2")] {
        let fixture = Fixture::<Postgres>::new().await;
        let pool = fixture.pool(10).await;
        let routes = webhooks(&pool).await;
        pool.execute(STALL).await.unwrap();
        let mut gate = pool.begin().await.unwrap();
        gate.execute("LOCK TABLE gate").await.unwrap();

        let first_answer = tokio::spawn(post(routes.clone(), first));
        let waiting = "pg_locks WHERE relation = 'gate'::regclass AND NOT granted";
        until("the stall", async || count(&pool, waiting).await == 1).await;
        let second_answer = tokio::spawn(post(routes.clone(), second));
        sleep(Duration::from_millis(300)).await;
        assert_eq!(post(routes, "bob/1").await, 204);
        gate.commit().await.unwrap();
        assert_eq!([first_answer.await.unwrap(), second_answer.await.unwrap()], [204; 2]);

        let stored = sqlx::query_scalar("SELECT string_agg(message_id, ' ' ORDER BY id) FROM idem_inbox");
        let stored: String = stored.fetch_one(&pool).await.unwrap();
        assert_eq!(stored, format!("bob/1 {first} {second}"));
    }
}
