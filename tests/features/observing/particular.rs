//! Failures that only some databases have, and the pruner's.

use std::time::{Duration, SystemTime};

use idem::retention::Days;
use idem::{Claimed, Isolation, Pruner};
use sqlx::Executor;

use crate::mysql::events as mysql;
use crate::postgres::events::{Body, WORKS, fresh, handler, of, set_up};
use crate::sqlite::events as sqlite;

const DAY: Duration = Duration::from_hours(24);

#[tokio::test]
async fn an_aborted_transaction_logs_one_event() {
    let (watch, _fixture, pool) = set_up().await;
    watch.failed("aborted", handler(&pool, "a", Body::Runs("SELECT 1 / 0")).await);
    let mut outer = pool.begin().await.unwrap();
    outer.execute("SELECT 1 / 0").await.unwrap_err();
    watch.failed("outer_transaction", handler(&mut outer, "a", WORKS).await);
}

#[tokio::test]
async fn a_message_without_a_daily_partition_logs_one_event() {
    let (watch, _fixture, pool) = set_up().await;
    Days::new(&pool).retain(DAY * 2).ahead(0).create().await.unwrap();
    let now = SystemTime::now();
    for (kind, time) in [
        ("expired", now - DAY * 9),
        ("no_day", now + DAY),
        ("too_far_ahead", now + DAY * 9),
    ] {
        watch.failed(kind, of("a").time(time).claim(&pool).await);
    }
}

#[tokio::test]
async fn single_statement_and_cached_deliveries_are_counted_once_in_the_metrics() {
    let (watch, _fixture, pool) = set_up().await;
    let memory = idem::Memory::new(&pool, 10, DAY);
    pool.execute("CREATE TABLE numbers (n int CHECK (n > 0))")
        .await
        .unwrap();
    let insert = |n: i32| sqlx::query("INSERT INTO numbers SELECT $1 WHERE {fresh}").bind(n);
    of("a").execute(&memory, insert(0)).await.unwrap_err();
    watch.failure("body", Some(false));
    assert!(of("a").execute(&memory, insert(1)).await.is_ok());
    assert!(of("a").execute(&memory, insert(1)).await.is_ok());
    assert!(of("a").execute(&pool, insert(1)).await.is_ok());
    for (outcome, count) in [("failed", 1), ("processed", 1), ("duplicate", 2)] {
        assert_eq!(watch.count("idem_deliveries_total", outcome), count, "{outcome}");
    }
}

#[tokio::test]
async fn a_postgres_session_with_an_unsupported_encoding_logs_one_event() {
    let (watch, _fixture, pool) = set_up().await;
    let mut conn = pool.acquire().await.unwrap();
    conn.execute("SET client_encoding = 'LATIN1'").await.unwrap();
    watch.failed("unfit", of("a").claim(&mut conn).await);
}

#[tokio::test]
async fn a_sqlite_database_without_a_journal_logs_one_event() {
    let (watch, _fixture, pool) = sqlite::set_up().await;
    let mut conn = pool.acquire().await.unwrap();
    conn.execute("PRAGMA journal_mode = OFF").await.unwrap();
    watch.failed("unfit", of("a").claim(&mut conn).await);
}

#[tokio::test]
async fn a_myisam_claims_table_logs_one_event() {
    let (watch, fixture, pool) = mysql::set_up().await;
    let table = "DROP TABLE processed_messages; CREATE TABLE processed_messages (consumer int) ENGINE = MyISAM";
    pool.execute(table).await.unwrap();
    watch.failed("unfit", of("a").claim(&fixture.pool(1).await).await);
}

#[tokio::test]
async fn a_body_that_commits_its_claim_on_mysql_logs_one_event() {
    let (watch, _fixture, pool) = mysql::set_up().await;
    let body = async |tx: &mut sqlx::MySqlConnection| {
        tx.execute("CREATE TABLE made_in_a_body (n int)").await?;
        anyhow::Ok(())
    };
    watch.failed("claim_committed", idem::once(&pool, "billing", "a", body).await);
}

#[idem::idempotent(key = "id", consumer = "accidental")]
async fn bill(_: &mut sqlx::SqliteConnection, id: &str) -> anyhow::Result<()> {
    Ok(())
}

#[idem::idempotent(key = "id", consumer = "accidental")]
async fn ship(_: &mut sqlx::SqliteConnection, id: &str) -> anyhow::Result<()> {
    Ok(())
}

#[tokio::test]
async fn a_duplicate_of_another_handlers_claim_logs_one_event() {
    let (watch, _fixture, pool) = sqlite::set_up().await;
    assert!(bill(&pool, "a").await.unwrap().is_processed());
    watch.take("idem");
    ship(&pool, "a").await.unwrap_err();
    watch.failure("shared_consumer", Some(true));
}

#[test]
fn every_error_variant_is_covered_by_a_test_of_its_log_event() {
    let tests = [
        include_str!("effects.rs"),
        include_str!("events.rs"),
        include_str!("letters.rs"),
        include_str!("particular.rs"),
    ]
    .concat()
    .replace('_', "");
    let source = crate::settings::read("idem-runtime/src/error.rs");
    let mut items = syn::parse_file(&source).unwrap().items.into_iter();
    let variants = items.find_map(|item| match item {
        syn::Item::Enum(item) if item.ident == "Error" => Some(item.variants),
        _ => None,
    });
    // `publish` returns `InvalidEvent` to the body, so the delivery fails with the kind `body`; `outbox.rs` tests
    // that. `Publisher` is only returned by a relay that does not start.
    let unlogged = ["InvalidEvent", "Publisher"];
    let is_logged = |variant: &&syn::Variant| !unlogged.iter().any(|name| variant.ident == name);
    for variant in variants.unwrap().iter().filter(is_logged) {
        let kind = format!("\"{}\"", variant.ident).to_lowercase();
        assert!(tests.contains(&kind), "no test expects an event for {}", variant.ident);
    }
}

#[tokio::test]
async fn a_claim_retried_after_a_conflict_is_counted_as_a_retry_rather_than_a_failure() {
    const WAITS: &str = "SELECT 1 FROM pg_stat_activity \
        WHERE wait_event = 'transactionid' AND application_name = current_setting('application_name')";
    let (watch, _fixture, pool) = set_up().await;
    let first = fresh(&pool, of("a")).await;
    let second = of("a")
        .isolation(Isolation::RepeatableRead)
        .in_flight(idem::InFlight::Within(DAY));
    let second = async { assert!(matches!(second.claim(&pool).await.unwrap(), Claimed::Duplicate)) };
    tokio::join!(second, async {
        while pool.fetch_optional(WAITS).await.unwrap().is_none() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        first.commit().await.unwrap();
    });
    assert_eq!(
        watch.count("idem_retries_total", r#"consumer="billing",scope="claim""#),
        1
    );
    assert_eq!(watch.take("idem"), []);
}

#[tokio::test]
async fn a_skipped_or_failed_pruner_run_does_not_advance_the_caught_up_metric() {
    let (watch, _fixture, pool) = set_up().await;
    let pruner = Pruner::new(&pool).default_window(DAY);
    let old = "INSERT INTO processed_messages (consumer, message_id, processed_at) VALUES ('old', 'a', '2001-01-01')";
    pool.execute(old).await.unwrap();
    let mut other = pool.begin().await.unwrap();
    let lock = "SELECT pg_advisory_xact_lock((7236837::bigint << 32) | 'processed_messages'::regclass::oid::bigint)";
    other.execute(lock).await.unwrap();
    assert!(pruner.run_once().await.unwrap().is_busy);
    other.rollback().await.unwrap();
    pool.execute("DROP TABLE processed_messages").await.unwrap();
    pruner.run_once().await.unwrap_err();
    let [event] = watch.take("idem").try_into().unwrap();
    assert_eq!(
        [&event["message"], &event["kind"], &event["transient"]],
        ["pruning failed", "schema", "true"]
    );
    for (outcome, runs) in [("busy", 1), ("failed", 1), ("completed", 0)] {
        assert_eq!(watch.count("idem_pruner_runs_total", outcome), runs, "{outcome}");
    }
    assert!(
        watch
            .exporter
            .render()
            .contains("\nidem_pruner_caught_up_timestamp_seconds 0\n")
    );
}
