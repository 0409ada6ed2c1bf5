//! The settings with which PostgreSQL runs a claim, a body and a COMMIT. Triggers record them, so no test has to wait.

use std::time::Duration;

use idem::{Event, Outbox, Tx, Unprepared, Worker, idempotent};
use idem_tests::consuming::until;
use idem_tests::{Fixture, Proxy, Wire};
use sqlx::{AssertSqlSafe, PgConnection, PgPool, Postgres};

const TABLES: &str = "CREATE TABLE work (during_body text); CREATE TABLE seen (moment text, value text); \
    CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql SET search_path FROM CURRENT AS \
      $$ BEGIN INSERT INTO seen VALUES (TG_NAME, current_setting(TG_ARGV[0])); RETURN NEW; END $$; \
    CREATE TRIGGER claim BEFORE INSERT ON processed_messages FOR EACH ROW EXECUTE FUNCTION note('lock_timeout'); \
    CREATE CONSTRAINT TRIGGER commit AFTER INSERT ON work INITIALLY DEFERRED \
      FOR EACH ROW EXECUTE FUNCTION note('client_connection_check_interval')";

const WORK: &str = "INSERT INTO work VALUES (current_setting('client_connection_check_interval'))";

async fn database() -> (Fixture<Postgres>, PgPool) {
    let fixture = Fixture::<Postgres>::new().await;
    let pool = fixture.pool(2).await;
    idem::migrate(&pool).await.unwrap();
    Outbox::new(&pool).migrate().await.unwrap();
    sqlx::raw_sql(TABLES).execute(&pool).await.unwrap();
    (fixture, pool)
}

async fn texts(pool: &PgPool, query: &'static str) -> Vec<String> {
    sqlx::query_scalar(query).fetch_all(pool).await.unwrap()
}

#[idempotent(key = "id", consumer = "commits")]
async fn handle(tx: &mut Tx<'_, Postgres>, id: u32) -> sqlx::Result<()> {
    sqlx::query(WORK).execute(&mut *tx).await?;
    if id % 2 == 1 {
        tx.publish(Event::new("done", &id))?;
    }
    Ok(())
}

#[idempotent(key = "id", consumer = "nests", replay)]
async fn nests(tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    assert!(handle(&mut *tx, id).await?.is_processed());
    sqlx::query(WORK).execute(tx).await.map(drop)
}

#[tokio::test]
async fn p5_the_server_watches_the_connection_during_every_body_and_during_no_commit() {
    let (_fixture, pool) = database().await;
    let mut worker = Worker::new(&pool);
    for id in 0..4 {
        assert!(handle(&pool, id).await.is_ok());
        assert!(handle(Unprepared(&pool), 10 + id).await.is_ok());
        assert!(handle(&mut worker, 20 + id).await.is_ok());
        assert!(nests(&pool, 30 + id).await.is_ok());
        let mut tx = pool.begin().await.unwrap();
        assert!(handle(&mut tx, 40 + id).await.is_ok());
        tx.commit().await.unwrap();
    }
    assert_eq!(texts(&pool, "SELECT * FROM work").await, ["1s"; 24]);
    assert_eq!(
        texts(&pool, "SELECT value FROM seen WHERE moment = 'commit'").await,
        ["0"; 24]
    );
}

#[tokio::test]
async fn p5_a_call_that_is_dropped_during_a_slow_deferred_trigger_still_commits() {
    let (_fixture, pool) = database().await;
    let slow = "CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(3); RETURN NULL; END'; \
        CREATE CONSTRAINT TRIGGER slow AFTER INSERT ON work INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION slow()";
    sqlx::raw_sql(slow).execute(&pool).await.unwrap();
    let sleeping = "SELECT query FROM pg_stat_activity WHERE wait_event = 'PgSleep' \
        AND application_name = current_setting('application_name')";
    tokio::select! {
        _ = handle(&pool, 0) => {}
        () = until("the trigger", async || !texts(&pool, sleeping).await.is_empty()) => {}
    }
    assert!(handle(&pool, 0).await.unwrap().is_duplicate());
}

#[tokio::test]
async fn p5_a_server_that_was_built_with_meson_watches_the_connection_too() {
    let (fixture, pool) = database().await;
    let version =
        "CREATE FUNCTION meson_v() RETURNS text RETURN 'PostgreSQL 17.2 on x86_64-linux, compiled by gcc-12.2.0'";
    sqlx::raw_sql(version).execute(&pool).await.unwrap();
    let proxy = Proxy::start(Wire::Postgres, &fixture.url, Duration::ZERO).await;
    proxy.replace("version()", "meson_v()");
    let meson = fixture.options(1).connect(&proxy.url(&fixture.url)).await.unwrap();
    assert!(handle(&meson, 0).await.is_ok());
    assert_eq!(texts(&pool, "SELECT * FROM work").await, ["1s"]);
}

#[tokio::test]
async fn p23_a_claim_first_waits_250_ms_unless_its_session_has_a_shorter_timeout() {
    for (own, first) in [("0", "250ms"), ("5s", "250ms"), ("1500ms", "250ms"), ("100ms", "100ms")] {
        let (fixture, _) = database().await;
        let url = format!("{}&options[lock_timeout]={own}", fixture.url);
        let pool = fixture.options(2).connect(&url).await.unwrap();
        let mut worker = Worker::new(&pool);
        for id in [0, 2, 4] {
            assert!(handle(&pool, id).await.is_ok());
            assert!(handle(&mut pool.acquire().await.unwrap(), 10 + id).await.is_ok());
            assert!(handle(&mut worker, 20 + id).await.is_ok());
        }
        assert_eq!(
            texts(&pool, "SELECT value FROM seen WHERE moment = 'claim'").await,
            [first; 9]
        );
    }
}

#[idempotent(key = "id", consumer = "encoding")]
async fn runs(tx: &mut PgConnection, id: usize, sql: &'static str) -> sqlx::Result<()> {
    sqlx::raw_sql(sql).execute(tx).await.map(drop)
}

#[tokio::test]
async fn p2_a_body_that_changes_the_encoding_does_not_change_a_schemas_name_outside_ascii() {
    let (fixture, _) = database().await;
    let pool = fixture.pool(1).await;
    let path = format!("\"é\", {}", fixture.name());
    sqlx::raw_sql(AssertSqlSafe(format!("SET search_path = {path}")))
        .execute(&pool)
        .await
        .unwrap();
    for (id, sql) in ["SET NAMES 'LATIN1'", "SET search_path = other; SET NAMES 'LATIN1'"]
        .into_iter()
        .enumerate()
    {
        assert!(runs(&pool, id, sql).await.unwrap().is_processed());
        assert_eq!(texts(&pool, "SHOW search_path").await, [path.as_str()]);
        assert!(runs(&pool, id, sql).await.unwrap().is_duplicate());
    }
}
