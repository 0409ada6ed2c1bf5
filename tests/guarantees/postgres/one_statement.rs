//! The promises for `Delivery::execute`: claim and effect as one statement, on PostgreSQL.

use std::time::Duration;

use idem::{InFlight, Source, Unprepared, Worker};
use idem_tests::{Proxy, Wire};

use crate::contract::cancel::is_done_within;
use crate::contract::*;

const EFFECT: &str = "INSERT INTO effects (message) SELECT $1 WHERE {fresh}";

async fn execute<'c>(
    source: impl Source<'c, Database = Db>,
    message: &str,
    sql: &'static str,
) -> sqlx::Result<Outcome<u64>> {
    Delivery::of("billing", message)
        .execute(source, sqlx::query(sql).bind(message))
        .await
}

async fn through_a_proxy() -> (Test, Proxy) {
    let mut test = Test::new(1).await;
    let proxy = Proxy::start(Wire::Postgres, &test.fixture.url, Duration::ZERO).await;
    let options = test.fixture.options(1).test_before_acquire(false);
    test.pool = options.connect(&proxy.url(&test.fixture.url)).await.unwrap();
    (test, proxy)
}

#[tokio::test]
async fn a_single_statement_delivery_takes_one_round_trip() {
    let (test, proxy) = through_a_proxy().await;
    let mut worker = Worker::new(&test.pool);
    assert!(on_connection(&mut worker, "known", Body::Succeeds).await.is_ok());
    assert_eq!(execute(&mut worker, "known", EFFECT).await.unwrap(), Outcome::Duplicate);
    let _ = proxy.take();
    // After five runs, the server switches to a generic plan.
    for message in ["a", "A", "a ", "á", "'", "{fresh}"] {
        for expected in [Outcome::Processed(1), Outcome::Duplicate] {
            assert_eq!(execute(&mut worker, message, EFFECT).await.unwrap(), expected);
            assert_eq!((proxy.take().0, test.effects_of(message).await), (1, 1));
        }
    }
    assert_eq!(
        on_connection(&mut worker, "á", Body::Panics).await.unwrap(),
        Outcome::Duplicate
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p2_racing_single_statement_deliveries_apply_each_message_once() {
    let test = Test::new(6).await;
    let racer = |pool: Pool<Db>| async move {
        let mut processed = 0;
        for number in 0..50 {
            processed += execute(&pool, &number.to_string(), EFFECT)
                .await
                .unwrap()
                .value()
                .unwrap_or(0);
        }
        processed
    };
    let racers: tokio::task::JoinSet<u64> = (0..6).map(|_| racer(test.pool.clone())).collect();
    assert_eq!(racers.join_all().await.iter().sum::<u64>(), 50);
    assert_eq!(test.number("SELECT count(*) FROM effects").await, 50);
}

#[tokio::test]
async fn p2_a_duplicate_has_no_effect_even_if_its_statement_writes_outside_the_fresh_condition() {
    const ESCAPES: &str = "CREATE TABLE watched (message text); \
        CREATE FUNCTION write(text) RETURNS bool LANGUAGE sql AS 'INSERT INTO effects VALUES ($1) RETURNING true'; \
        CREATE FUNCTION watch() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM write(TG_WHEN); RETURN NULL; END'; \
        CREATE TRIGGER early BEFORE INSERT ON watched EXECUTE FUNCTION watch(); \
        CREATE TRIGGER late AFTER DELETE ON watched EXECUTE FUNCTION watch()";
    let test = Test::new(1).await;
    sqlx::raw_sql(ESCAPES).execute(&test.pool).await.unwrap();
    for (message, sql) in [
        ("or", "INSERT INTO effects SELECT $1 WHERE 1 = 1 OR 1 = 2 AND {fresh};"),
        ("comment", "INSERT INTO effects SELECT $1 -- WHERE {fresh}"),
        ("BEFORE", "INSERT INTO watched SELECT $1 WHERE {fresh}"),
        (
            "function",
            "UPDATE watched SET message = '' WHERE CASE WHEN write($1) THEN {fresh} END",
        ),
        ("AFTER", "DELETE FROM watched WHERE message <> $1 AND {fresh}"),
    ] {
        for expected in [Outcome::Processed(1), Outcome::Duplicate] {
            assert_eq!(execute(&test.pool, message, sql).await.unwrap(), expected, "{sql}");
            assert_eq!(test.effects_of(message).await, 1, "{sql}");
        }
    }
    test.assert_pool_is_clean("read-only").await;
}

#[tokio::test]
async fn execute_refuses_a_statement_that_cannot_be_made_conditional_on_the_claim() {
    let test = Test::new(1).await;
    let error = execute(&test.pool, "evt-1", db::EFFECT).await.unwrap_err();
    assert!(matches!(Error::find(&error), Some(Error::Combination(_))), "{error:?}");
    for sql in [
        "SELECT $1 WHERE {fresh}",
        "INSERT INTO effects SELECT $1 WHERE {fresh} RETURNING message",
        "WITH other AS (INSERT INTO effects VALUES ($1)) DELETE FROM effects WHERE {fresh}",
        // A parameter without a value must not get one of the claim's.
        "INSERT INTO effects SELECT $1 || $2 WHERE {fresh}",
    ] {
        let error = execute(&test.pool, "evt-1", sql).await.unwrap_err();
        assert!(!idem::is_transient(&error), "{sql}: {error:?}");
        assert_eq!(
            error.to_string().contains("`execute` needs"),
            !sql.contains("$2"),
            "{error}"
        );
    }
    assert_eq!((test.claims().await, test.effects_of("evt-1").await), (0, 0));
}

#[tokio::test]
async fn p3_a_single_statement_delivery_commits_even_on_a_connection_with_a_leaked_transaction() {
    let test = Test::new(1).await;
    for message in ["unprepared", "prepared"] {
        sqlx::raw_sql("BEGIN").execute(&test.pool).await.unwrap();
        assert_eq!(
            execute(&test.pool, message, EFFECT).await.unwrap(),
            Outcome::Processed(1)
        );
        assert_eq!(test.effects_of(message).await, 1);
    }
}

#[tokio::test]
async fn p4_a_single_statement_delivery_returns_the_same_errors_as_a_transactional_delivery() {
    let test = Test::new(2).await;
    let fails_alike = async |message: &str| {
        let delivery = Delivery::of("billing", message).in_flight(InFlight::Fail);
        let found = delivery
            .clone()
            .execute(&test.pool, sqlx::query(EFFECT).bind(message))
            .await;
        let expected = delivery
            .once(&test.pool, async |tx: &mut Conn| effect(tx, message).await)
            .await;
        assert_eq!(found.unwrap_err().to_string(), expected.unwrap_err().to_string());
    };
    let constraints = "INSERT INTO effects VALUES ('at commit'); \
        ALTER TABLE effects ADD CHECK (message <> 'at once'), ADD UNIQUE (message) INITIALLY DEFERRED";
    sqlx::raw_sql(constraints).execute(&test.pool).await.unwrap();
    let claimed = idem::claim(&test.pool, "billing", "in flight").await.unwrap();
    for message in ["at once", "at commit", "in flight", ""] {
        fails_alike(message).await;
    }
    drop(claimed);
    assert_eq!(test.claims().await, 0);
    sqlx::raw_sql("DROP TABLE processed_messages")
        .execute(&test.pool)
        .await
        .unwrap();
    fails_alike("no table").await;
}

/// The retry is a duplicate.
#[tokio::test]
async fn p4_a_lost_response_to_execute_fails_with_commit_unknown() {
    let (test, proxy) = through_a_proxy().await;
    proxy.cut_answer_to("evt-1");
    let error = execute(&test.pool, "evt-1", EFFECT).await.unwrap_err();
    assert!(
        matches!(Error::find(&error), Some(Error::CommitUnknown(_))),
        "{error:?}"
    );
    assert_eq!(execute(&test.pool, "evt-1", EFFECT).await.unwrap(), Outcome::Duplicate);
    assert_eq!(test.effects_of("evt-1").await, 1);
}

/// The pool stays clean.
#[tokio::test]
async fn p5_a_cancelled_execute_is_applied_exactly_once_after_a_retry() {
    let test = Test::slow(1).await;
    for polls in 0.. {
        let message = polls.to_string();
        let done = is_done_within(polls, false, execute(&test.pool, &message, EFFECT)).await;
        test.assert_pool_is_clean(&message).await;
        assert!(execute(&test.pool, &message, EFFECT).await.is_ok());
        assert_eq!(test.effects_of(&message).await, 1);
        if done {
            break;
        }
    }
}

#[tokio::test]
async fn p9_a_single_statement_delivery_runs_with_the_sessions_lock_timeout() {
    const WAIT: &str = "INSERT INTO effects SELECT $1 || current_setting('lock_timeout') WHERE {fresh}";
    let test = Test::new(1).await;
    sqlx::raw_sql(db::SET_OWN_WAIT).execute(&test.pool).await.unwrap();
    assert!(execute(&test.pool, "waits ", WAIT).await.is_ok());
    assert_eq!(test.effects_of("waits 7s").await, 1);
}

/// In these cases it falls back to a transaction.
#[tokio::test]
async fn p11_execute_also_works_with_versions_business_keys_and_outer_transactions() {
    let test = Test::new(1).await;
    let mut outer = idem::begin(&test.pool).await.unwrap();
    assert_eq!(
        execute(&mut outer, "evt-1", EFFECT).await.unwrap(),
        Outcome::Processed(1)
    );
    outer.rollback().await;
    assert_eq!(
        execute(Unprepared(&test.pool), "evt-1", EFFECT).await.unwrap(),
        Outcome::Processed(1)
    );
    for (delivery, expected) in [
        (Delivery::of("billing", "aggregate").version(2), Outcome::Processed(1)),
        (Delivery::of("billing", "aggregate").version(1), Outcome::Stale),
        (
            Delivery::with_business_key("billing", "one", "action"),
            Outcome::Processed(1),
        ),
        (
            Delivery::with_business_key("billing", "other", "action"),
            Outcome::Duplicate,
        ),
    ] {
        assert_eq!(
            delivery
                .execute(&test.pool, sqlx::query(EFFECT).bind("more"))
                .await
                .unwrap(),
            expected
        );
    }
}

/// Behind a pooler, an unnamed statement could be replaced by another client's.
#[tokio::test]
async fn p11_execute_falls_back_to_a_transaction_when_the_statement_cache_is_off() {
    let (test, proxy) = through_a_proxy().await;
    let options = (*test.pool.connect_options()).clone().statement_cache_capacity(0);
    let pool = test.fixture.options(1).connect_lazy_with(options);
    assert_eq!(execute(&pool, "evt-1", EFFECT).await.unwrap(), Outcome::Processed(1));
    let (_, statements) = proxy.take();
    assert!(
        !statements.iter().any(|sql| sql.contains("idem_gate")),
        "{statements:?}"
    );
}
