//! A replica that is suspended, and keeps its connections open, in a transaction that the others have to wait for.

use std::time::Duration;

use idem_consume::Service;
use idem_consume::service::Part;
use idem_tests::consuming::until;
use idem_tests::{Fixture, Proxy, Wire};
use sqlx::{PgPool, Postgres};

use crate::{Running, count, execute, shop};

fn ticking(fixture: &Fixture<Postgres>, pool: &PgPool) -> Service<Postgres> {
    shop(fixture, pool).schedule("bill", "* * * * * *")
}

/// A pool whose sessions have this setting, written as `[NAME]=VALUE`.
async fn pool_with(fixture: &Fixture<Postgres>, setting: &str) -> PgPool {
    let url = format!("{}&options{setting}", fixture.url);
    fixture.options(4).connect(&url).await.unwrap()
}

/// Runs a replica until it has sent a statement with this text. The server then hears nothing more on that connection.
async fn freeze_a_replica_after(fixture: &Fixture<Postgres>, text: &'static str) {
    let proxy = Proxy::start(Wire::Postgres, &fixture.url, Duration::ZERO).await;
    proxy.freeze_after(text);
    let pool = fixture.options(4).connect(&proxy.url(&fixture.url)).await.unwrap();
    let replica = Running::spawn(ticking(fixture, &pool));
    until("the statement", async || proxy.has_frozen()).await;
    replica.task.abort();
}

#[tokio::test]
async fn p20_a_replica_that_freezes_while_it_records_a_tick_does_not_stop_the_schedule() {
    let fixture = Fixture::new().await;
    freeze_a_replica_after(&fixture, "INSERT INTO idem_inbox").await;
    let pool = fixture.pool(4).await;
    let other = Running::start(ticking(&fixture, &pool)).await;
    until("three ticks", async || count(&pool, "processed_messages").await >= 3).await;
    other.stop().await;
}

#[tokio::test]
async fn p20_a_replica_that_freezes_while_it_records_its_declarations_does_not_keep_others_from_starting() {
    let fixture = Fixture::new().await;
    freeze_a_replica_after(&fixture, "UPDATE idem_declarations SET revision").await;
    let pool = fixture.pool(4).await;
    Running::start(ticking(&fixture, &pool)).await.stop().await;
}

/// Makes the server note its limit on idle transactions whenever a tick or a claim is inserted.
const NOTE_LIMITS: &str = "CREATE TABLE limits (source text, value text);
    CREATE FUNCTION note_limit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
      INSERT INTO limits VALUES (TG_TABLE_NAME, current_setting('idle_in_transaction_session_timeout'));
      RETURN NULL;
    END $$;
    CREATE TRIGGER note_limit AFTER INSERT ON idem_inbox FOR EACH ROW EXECUTE FUNCTION note_limit();
    CREATE TRIGGER note_limit AFTER INSERT ON processed_messages FOR EACH ROW EXECUTE FUNCTION note_limit()";

#[tokio::test]
async fn a_tick_may_idle_for_ten_seconds_or_the_sessions_shorter_limit_and_a_handler_keeps_the_sessions() {
    for (of_session, of_tick) in [("0", "10s"), ("1min", "10s"), ("9500ms", "9500ms")] {
        let fixture = Fixture::new().await;
        let pool = pool_with(&fixture, &format!("[idle_in_transaction_session_timeout]={of_session}")).await;
        let running = Running::start(ticking(&fixture, &pool)).await;
        execute(&fixture.pool(1).await, NOTE_LIMITS).await;
        until("a tick", async || count(&pool, "limits").await >= 4).await;
        running.stop().await;

        let limits = sqlx::query_scalar("SELECT DISTINCT source || ' ' || value FROM limits ORDER BY 1");
        let limits: Vec<String> = limits.fetch_all(&pool).await.unwrap();
        let expected = [
            format!("idem_inbox {of_tick}"),
            format!("processed_messages {of_session}"),
        ];
        assert_eq!(limits, expected);
    }
}

fn schedule(running: &Running) -> Part {
    let mut parts = running.monitor.health().parts.into_iter();
    parts.find(|part| part.name.starts_with("schedule")).unwrap()
}

/// Each try waits for longer than it takes the supervisor to believe that a loop runs again.
#[tokio::test]
async fn p16_a_schedule_that_keeps_failing_is_unhealthy_until_it_succeeds() {
    let fixture = Fixture::new().await;
    let pool = pool_with(&fixture, "[lock_timeout]=3s").await;
    let running = Running::start(ticking(&fixture, &pool)).await;
    until("a tick", async || count(&pool, "processed_messages").await > 0).await;

    let mut holder = fixture.pool(1).await.begin().await.unwrap();
    let lock = sqlx::query("SELECT FROM idem_leases WHERE name LIKE 'schedule %' FOR UPDATE");
    lock.execute(&mut *holder).await.unwrap();
    until("a failure", async || schedule(&running).last_failure.is_some()).await;
    let first = schedule(&running).last_failure;
    until("the next failure", async || {
        let part = schedule(&running);
        assert!(part.stall.is_some(), "the schedule looks healthy");
        part.last_failure != first
    })
    .await;

    holder.commit().await.unwrap();
    until("the recovery", async || schedule(&running).stall.is_none()).await;
    running.stop().await;
}
