//! The cheap checks of a plain delivery, and each objection after which the full checks take over.

use std::time::Duration;

use idem::{Error, Worker};
use idem_tests::Proxy;
use sqlx::Connection as _;

use crate::contract::*;

/// A test whose pool has one connection, through a proxy. Each new connection first runs these statements.
async fn watched(setup: &str) -> (Test, Proxy) {
    let mut test = Test::new(1).await;
    let url = test.fixture.url.clone();
    let setup = setup.replace("NAME", test.fixture.name());
    let proxy = Proxy::start(db::WIRE.unwrap(), &url, Duration::ZERO).await;
    let options = test.fixture.options(1);
    let options = options.after_connect(move |conn, _| Box::pin(run(conn, setup.clone())));
    test.pool = options.connect(&proxy.url(&url)).await.unwrap();
    (test, proxy)
}

/// The first word of each statement that was sent as text, up to COMMIT.
fn keywords(proxy: &Proxy) -> String {
    let packets = proxy.take().1.join("; ");
    let (packets, _) = packets[packets.find("BEGIN").unwrap()..]
        .split_once("; COMMIT")
        .unwrap();
    let words: Vec<_> = packets
        .split("; ")
        .filter_map(|packet| packet.split(' ').next())
        .collect();
    words.join(" ")
}

async fn process<'c>(source: impl idem::Source<'c, Database = Db>, message: &str) {
    let outcome = on_connection(source, message, Body::Succeeds).await;
    assert_eq!(outcome.unwrap(), Outcome::Processed(7), "{message}");
}

/// Lets a worker examine its session, and then prepare its statements for that session.
async fn warm_up(worker: &mut Worker<Db>) {
    process(&mut *worker, "examines").await;
    process(&mut *worker, "prepares").await;
}

#[tokio::test]
async fn a_plain_delivery_sends_no_statement_that_needs_query_planning() {
    let (test, proxy) = watched("SELECT").await;
    process(&test.pool, "warm").await;
    let _ = proxy.take();
    process(&test.pool, "on a pool").await;
    assert_eq!(keywords(&proxy), "BEGIN LOCK");

    let (test, proxy) = watched("SELECT").await;
    let mut worker = Worker::new(&test.pool);
    warm_up(&mut worker).await;
    let _ = proxy.take();
    process(&mut worker, "on a worker").await;
    assert_eq!(keywords(&proxy), "BEGIN SET EXECUTE SET SET EXECUTE");
}

/// The server plans a prepared statement five times, and goes on doing so if its parameters make those plans cheaper.
#[tokio::test]
async fn the_server_reuses_the_plans_of_prepared_claims() {
    #[idempotent(key = "message", consumer = "billing", allow_shared_consumer)]
    async fn most_plans(#[tx] tx: &mut Conn, message: u32) -> Result<i64, Fail> {
        Ok(number(tx, "SELECT max(custom_plans) FROM pg_prepared_statements").await?)
    }
    let test = Test::new(2).await;
    let mut worker = Worker::new(&test.pool);
    for message in 0..10 {
        let on_worker = most_plans(&mut worker, message).await.unwrap();
        let on_pool = most_plans(&test.pool, 10 + message).await.unwrap();
        for plans in [on_worker, on_pool] {
            assert!(matches!(plans, Outcome::Processed(1..=5)), "{message}: {plans:?}");
        }
    }
}

#[tokio::test]
async fn the_server_reuses_the_plans_of_a_claim_with_a_fingerprint_and_of_its_read() {
    #[idempotent(key = "message", consumer = "planned", fingerprint = "message", replay)]
    async fn replayed(#[tx] _: &mut Conn, message: u32) -> Result<u32, Fail> {
        Ok(message)
    }
    let test = Test::new(1).await;
    // On an empty table, the server would keep any plan.
    let fill = "INSERT INTO processed_messages (consumer, message_id) \
        SELECT 'planned', 'old-' || n FROM generate_series(1, 20000) AS n; ANALYZE processed_messages";
    sqlx::raw_sql(fill).execute(&test.pool).await.unwrap();

    assert_eq!(replayed(&test.pool, 1).await.unwrap(), Outcome::Processed(1));
    for _ in 0..10 {
        assert_eq!(replayed(&test.pool, 1).await.unwrap(), Outcome::Replayed(1));
    }
    let mut conn = test.pool.acquire().await.unwrap();
    let plans = number(&mut conn, "SELECT max(custom_plans) FROM pg_prepared_statements").await;
    assert_eq!(plans.unwrap(), 5);
}

#[tokio::test]
async fn a_worker_reuses_statements_that_an_earlier_delivery_prepared_on_its_connection() {
    let (test, proxy) = watched("SELECT").await;
    process(&test.pool, "on the pool").await;
    let mut worker = Worker::new(&test.pool);
    warm_up(&mut worker).await;
    let _ = proxy.take();
    process(&mut worker, "on a worker").await;
    assert_eq!(keywords(&proxy), "BEGIN SET EXECUTE SET SET EXECUTE");
}

#[tokio::test]
async fn a_role_without_the_privilege_to_lock_the_claims_table_tries_the_lock_only_once() {
    let grants = "DO $$ BEGIN CREATE ROLE NAME; EXCEPTION WHEN duplicate_object THEN END $$; \
        GRANT USAGE ON SCHEMA NAME TO NAME; GRANT ALL ON effects TO NAME; GRANT ALL ON ALL SEQUENCES IN SCHEMA NAME TO NAME; \
        GRANT SELECT, INSERT (consumer, message_id, processed_at) ON processed_messages TO NAME; SET ROLE NAME";
    for on_worker in [false, true] {
        let (test, proxy) = watched(grants).await;
        let mut worker = Worker::new(&test.pool);
        for message in ["evt-1", "evt-2", "evt-3"] {
            if on_worker {
                process(&mut worker, message).await;
            } else {
                process(&test.pool, message).await;
            }
            assert_eq!(test.effects_of(message).await, 1);
        }
        assert_eq!(proxy.take().1.iter().filter(|sql| sql.contains("; LOCK ")).count(), 1);
        drop(worker);
        let forget = format!("RESET ROLE; DROP OWNED BY {0}; DROP ROLE {0}", test.fixture.name());
        run(&mut test.pool.acquire().await.unwrap(), forget).await.unwrap();
    }
}

/// The claim reports the session's settings in lines.
#[tokio::test]
async fn a_search_path_containing_a_line_break_is_preserved() {
    let (test, _proxy) = watched("SET search_path = NAME, \"a\nb\"").await;
    process(&test.pool, "evt-1").await;
    let path = sqlx::query_scalar::<_, String>("SHOW search_path").fetch_one(&test.pool);
    assert_eq!(path.await.unwrap(), format!("{}, \"a\nb\"", test.fixture.name()));
    assert_eq!((test.claims().await, test.effects_of("evt-1").await), (1, 1));
}

#[idempotent(key = "message", consumer = "billing", allow_shared_consumer)]
async fn changes_path(#[tx] tx: &mut Conn, message: u32) -> Result<String, Fail> {
    let path = sqlx::query_scalar("SHOW search_path").fetch_one(&mut *tx).await?;
    run(tx, "SET search_path = pg_catalog").await?;
    Ok(path)
}

#[tokio::test]
async fn a_worker_restores_a_search_path_that_looks_like_sql_after_each_handler() {
    let (test, _proxy) = watched(r#"SET search_path = NAME, "$1 ' \ é""#).await;
    let expected = format!(r#"{}, "$1 ' \ é""#, test.fixture.name());
    let mut worker = Worker::new(&test.pool);
    for message in 0..4 {
        let path = changes_path(&mut worker, message).await.unwrap();
        assert_eq!(path, Outcome::Processed(expected.clone()), "{message}");
    }
}

/// Such a program is probably behind a pooler, which may change the session between any two transactions.
#[tokio::test]
async fn a_worker_rechecks_its_session_for_every_message_if_no_query_is_prepared() {
    #[idempotent(key = "message", consumer = "billing", allow_shared_consumer)]
    async fn unprepared(#[tx] tx: &mut Conn, message: u32) -> Result<(), Fail> {
        Ok(run(tx, "SELECT").await?)
    }
    let (test, proxy) = watched("SELECT").await;
    let mut worker = Worker::new(&test.pool);
    for message in 0..3 {
        let _ = proxy.take();
        assert!(unprepared(&mut worker, message).await.unwrap().is_processed());
    }
    assert_eq!(keywords(&proxy), "BEGIN LOCK EXECUTE SELECT EXECUTE");
}

/// The proxy makes the server report another process, as a pooler does that has switched sessions.
#[tokio::test]
async fn a_worker_rechecks_its_session_for_every_message_once_the_backend_pid_changes() {
    let (test, proxy) = watched("SELECT").await;
    proxy.replace("assigned(), pg_backend_pid()", "assigned(), 0               ");
    let mut worker = Worker::new(&test.pool);
    warm_up(&mut worker).await;
    let _ = proxy.take();
    process(&mut worker, "evt-1").await;
    assert_eq!(keywords(&proxy), "BEGIN LOCK WITH SELECT");
    assert_eq!((test.claims().await, test.effects_of("prepares").await), (3, 1));
}

#[idempotent(
    key = "message",
    consumer = "billing",
    allow_shared_consumer,
    isolation = "repeatable_read"
)]
async fn settings(#[tx] tx: &mut Conn, message: &str) -> Result<String, Fail> {
    effect(tx, message).await?;
    let select = "SELECT concat_ws(', ', current_setting('transaction_isolation'), current_setting('lock_timeout'), \
        current_setting('statement_timeout'), current_setting('tcp_keepalives_idle'))";
    Ok(sqlx::query_scalar(select).fetch_one(tx).await?)
}

#[tokio::test]
async fn the_handler_sees_the_same_session_settings_whether_or_not_its_claim_waited_for_a_lock() {
    let claim = "BEGIN; INSERT INTO processed_messages (consumer, message_id) VALUES ('billing', 'evt-1')";
    for (on_worker, is_warm) in [(false, false), (true, false), (true, true)] {
        for obstacle in [None, Some(claim), Some(db::LOCK_TABLE)] {
            let (test, proxy) = watched("SET lock_timeout = '5min'; SET statement_timeout = '7min'").await;
            let mut holder = Conn::connect(&test.fixture.url).await.unwrap();
            let mut worker = Worker::new(&test.pool);
            if is_warm {
                warm_up(&mut worker).await;
            }
            run(&mut holder, obstacle.unwrap_or("BEGIN")).await.unwrap();
            let delivery = async {
                if on_worker {
                    settings(&mut worker, "evt-1").await
                } else {
                    settings(&test.pool, "evt-1").await
                }
            };
            let release = async {
                // Only the full checks set `statement_timeout`.
                let is_bound = |sql: &String| sql.contains("set_config('statement_timeout'");
                while obstacle.is_some() && !proxy.take().1.iter().any(is_bound) {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                run(&mut holder, "ROLLBACK").await.unwrap();
            };
            let both = tokio::time::timeout(Duration::from_mins(1), async { tokio::join!(delivery, release) });
            let (seen, ()) = Box::pin(both).await.unwrap();
            let expected = Outcome::Processed("repeatable read, 5min, 7min, 30".to_owned());
            assert_eq!(seen.unwrap(), expected, "{on_worker} {is_warm} {obstacle:?}");
            assert_eq!(test.effects_of("evt-1").await, 1);
        }
    }
}

/// The lock on the table does not cover this, and the claim has set no bound yet when it opens the index.
#[tokio::test]
async fn p9_a_claim_times_out_when_the_primary_key_index_is_locked() {
    let (test, proxy) = watched("SELECT").await;
    let mut holder = Conn::connect(&test.fixture.url).await.unwrap();
    let lock = "BEGIN; ALTER INDEX processed_messages_pkey SET TABLESPACE pg_default";
    run(&mut holder, lock).await.unwrap();
    let error = on_connection(&test.pool, "evt-1", Body::Panics).await.unwrap_err();
    assert!(error.is_transient(), "{error:?}");
    run(&mut holder, "ROLLBACK").await.unwrap();
    let _ = proxy.take();
    process(&test.pool, "evt-1").await;
    assert!(
        keywords(&proxy).starts_with("BEGIN SELECT"),
        "the full checks have taken over"
    );
}

#[tokio::test]
async fn p9_a_held_connection_stays_usable_after_its_claim_has_timed_out_on_the_locked_index() {
    let (test, _proxy) = watched("SET lock_timeout = '200ms'").await;
    let mut conn = test.pool.acquire().await.unwrap();
    let mut holder = Conn::connect(&test.fixture.url).await.unwrap();
    let lock = "BEGIN; ALTER INDEX processed_messages_pkey SET TABLESPACE pg_default";
    run(&mut holder, lock).await.unwrap();
    let error = on_connection(&mut *conn, "evt-1", Body::Panics).await.unwrap_err();
    assert!(matches!(error, Fail::Delivery(Error::InFlight(_))), "{error:?}");
    run(&mut holder, "ROLLBACK").await.unwrap();
    let seen = settings(&mut *conn, "evt-1").await.unwrap();
    assert_eq!(seen, Outcome::Processed("repeatable read, 200ms, 0, 30".to_owned()));
}

#[tokio::test]
async fn deliveries_succeed_after_the_session_is_reset_between_them() {
    let (test, _proxy) = watched("SELECT").await;
    for reset in ["DEALLOCATE ALL", "RESET ALL", "DISCARD ALL"] {
        for number in 0..3 {
            process(&test.pool, &format!("{reset} {number}")).await;
        }
        let mut conn = test.pool.acquire().await.unwrap();
        conn.clear_cached_statements().await.unwrap();
        run(&mut conn, reset).await.unwrap();
    }
    process(&test.pool, "last").await;
}

#[tokio::test]
async fn p11_deliveries_succeed_when_pool_hooks_deallocate_prepared_statements() {
    let test = Test::new(1).await;
    let options = test.fixture.options(1).after_release(|conn, _| {
        Box::pin(async {
            conn.clear_cached_statements().await?;
            run(conn, "DEALLOCATE ALL").await.map(|()| true)
        })
    });
    let options = options.before_acquire(|conn, _| Box::pin(sqlx::query_scalar("SELECT true").fetch_one(conn)));
    let pool = options.connect(&test.fixture.url).await.unwrap();
    for number in 0..33 {
        process(&pool, &format!("on the pool {number}")).await;
    }
    let mut worker = Worker::new(&pool);
    for number in 0..3 {
        process(&mut worker, &format!("on a worker {number}")).await;
    }
}

#[tokio::test]
async fn p11_deliveries_succeed_after_deallocate_all_even_if_the_first_one_is_a_duplicate() {
    let (test, _proxy) = watched("SELECT").await;
    for message in ["evt-1", "evt-2"] {
        process(&test.pool, message).await;
    }
    let mut conn = test.pool.acquire().await.unwrap();
    conn.clear_cached_statements().await.unwrap();
    run(&mut conn, "DEALLOCATE ALL").await.unwrap();
    drop(conn);
    let again = on_connection(&test.pool, "evt-1", Body::Succeeds).await;
    assert_eq!(again.unwrap(), Outcome::Duplicate);
    process(&test.pool, "evt-3").await;
}

#[idempotent(key = "message", consumer = "billing", allow_shared_consumer)]
async fn deallocates(#[tx] tx: &mut Conn, message: &str) -> Result<(), Fail> {
    effect(tx, message).await?;
    tx.clear_cached_statements().await?;
    Ok(run(tx, "DEALLOCATE ALL").await?)
}

#[tokio::test]
async fn a_handler_that_deallocates_prepared_statements_is_processed() {
    let (test, _proxy) = watched("SELECT").await;
    process(&test.pool, "warm").await;
    for message in ["evt-1", "evt-2", "evt-3"] {
        assert_eq!(deallocates(&test.pool, message).await.unwrap(), Outcome::Processed(()));
    }
}
