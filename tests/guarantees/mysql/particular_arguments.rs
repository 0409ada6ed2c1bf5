//! Tests of the attribute's arguments that are specific to MariaDB and MySQL. A column counts how often a claim was
//! found again, and so tells a batch's new claims from others.

use super::contract::batch::{TOGETHER, batch_of};
use super::contract::*;

impl Test {
    /// How often a batch has found the claim; -1 if none has.
    async fn repeats_of(&self, message: &str) -> i64 {
        let sql = format!(
            "SELECT CAST(COALESCE(repeats, -1) AS SIGNED) FROM processed_messages WHERE message_id = '{message}'"
        );
        self.number(sql).await
    }
}

#[tokio::test]
async fn p2_a_batch_increments_the_repeats_column_only_for_messages_that_were_already_claimed() {
    let test = Test::new(1).await;
    let _ = on_connection(&test.pool, "single", Body::Succeeds).await.unwrap();
    for round in 0..6_i64 {
        let new = format!("new {round}");
        let messages = batch_of(["single", &new, "single", "first"]);
        let together = TOGETHER[usize::try_from(round % 2).unwrap()];
        let outcome = together.deliver(&test.pool, messages, Body::Succeeds).await.unwrap();
        let fresh: &[usize] = if round == 0 { &[1, 3] } else { &[1] };
        assert_eq!(outcome.fresh, fresh, "{round}");
        assert_eq!(test.repeats_of(&new).await, -1, "{round}: new");
        // If a batch of duplicates is rolled back, its count is too, which does no harm.
        assert_eq!(test.repeats_of("single").await, round + 1, "{round}");
        // A single delivery does not count.
        let outcome = on_connection(&test.pool, "single", Body::Panics).await;
        assert_eq!(outcome.unwrap(), Outcome::Duplicate);
        assert_eq!(test.repeats_of("single").await, round + 1, "{round}");
    }
    assert_eq!(test.repeats_of("first").await, 5);
}

/// If a batch claims in several statements, a later one may deadlock. The first one has set the fence, which would keep
/// a new transaction from beginning.
#[tokio::test]
async fn p2_a_large_batch_retries_its_claims_after_a_deadlock() {
    const CLAIM: &str = "INSERT INTO processed_messages (consumer, message_id) VALUES ('billing', '{}')";
    let test = Test::new(3).await;
    let messages: Vec<String> = (0..4_000).map(|index| format!("{index:04}")).collect();
    let mut other = test.pool.begin().await.unwrap();
    // The server rolls back who has changed less.
    run(
        &mut other,
        "INSERT INTO effects (message) WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 30) \
         SELECT 'weight' FROM n, n AS m, n AS o",
    )
    .await
    .unwrap();
    run(&mut other, CLAIM.replace("{}", "3999")).await.unwrap();
    let pool = test.pool.clone();
    let batch = messages.clone();
    let delivery = tokio::spawn(async move { TOGETHER[0].deliver(&pool, batch, Body::Succeeds).await });
    while test.number(db::WAITS_FOR_ROWS).await == 0 {
        assert!(!delivery.is_finished(), "it waits for the last message");
    }
    run(&mut other, CLAIM.replace("{}", "0000")).await.unwrap();
    other.rollback().await.unwrap();
    let outcome = delivery.await.unwrap().unwrap();
    assert_eq!(outcome.fresh.len(), messages.len());
    assert_eq!(test.claims().await, 4_000);
    test.assert_pool_is_clean("deadlock").await;
}

/// Within one transaction, one batch finds the claims of the one before.
#[tokio::test]
async fn p2_a_batch_finds_the_claims_of_earlier_batches_in_the_same_transaction() {
    for together in TOGETHER {
        let test = Test::new(1).await;
        let mut outer = test.pool.begin().await.unwrap();
        for (messages, expected) in [
            (["a", "b", "c"], vec![0, 1, 2]),
            (["c", "d", "a"], vec![1]),
            (["d", "e", "c"], vec![1]),
        ] {
            let failed = together.deliver(&mut outer, batch_of(messages), Body::Fails).await;
            assert!(matches!(failed, Err(Fail::Refused)), "{failed:?}");
            let outcome = together.deliver(&mut outer, batch_of(messages), Body::Succeeds).await;
            assert_eq!(outcome.unwrap().fresh, expected, "{together:?} {messages:?}");
        }
        idem::commit(outer).await.unwrap();
        for (message, repeats) in [("a", 1), ("b", -1), ("c", 2), ("d", 1), ("e", -1)] {
            assert_eq!(test.repeats_of(message).await, repeats, "{message}");
            assert_eq!(test.effects_of(message).await, 1, "{message}");
        }
    }
}

/// Begins a transaction that has read something, with this `innodb_snapshot_isolation` on MariaDB. MySQL lacks the setting.
async fn begin_with_snapshot(test: &Test, setting: &str) -> sqlx::Transaction<'static, sqlx::MySql> {
    let mut conn = test.pool.acquire().await.unwrap();
    let set = format!("SET @unused = 0 /*M!100618 , innodb_snapshot_isolation = {setting} */");
    sqlx::raw_sql(sqlx::AssertSqlSafe(set))
        .execute(&mut *conn)
        .await
        .unwrap();
    let mut outer = sqlx::Transaction::begin(conn, None).await.unwrap();
    assert_eq!(number(&mut outer, "SELECT count(*) FROM effects").await.unwrap(), 0);
    outer
}

#[tokio::test]
async fn p2_under_snapshot_isolation_a_duplicate_that_committed_after_the_callers_snapshot_ends_its_transaction() {
    let test = Test::new(2).await;
    let is_mariadb = test
        .number("SELECT CAST(VERSION() LIKE '%MariaDB%' AS SIGNED)".to_owned())
        .await
        == 1;
    let mut outer = begin_with_snapshot(&test, "ON").await;
    let _ = on_connection(&mut outer, "earlier", Body::Succeeds).await.unwrap();
    let _ = on_connection(&test.pool, "a", Body::Succeeds).await.unwrap();

    let outcome = on_connection(&mut outer, "a", Body::Panics).await;
    let expected = if is_mariadb { Err(true) } else { Ok(Outcome::Duplicate) };
    assert_eq!(outcome.map_err(|error| idem::is_transient(&error)), expected);
    assert_eq!(idem::commit(outer).await.is_err(), is_mariadb);
    assert_eq!(test.effects_of("earlier").await, i64::from(!is_mariadb));
    assert_eq!(test.effects_of("a").await, 1);
}

/// A claim is found even if the snapshot does not show it.
#[tokio::test]
async fn p2_a_batch_finds_claims_that_were_committed_after_its_snapshot() {
    let test = Test::new(2).await;
    let mut outer = begin_with_snapshot(&test, "OFF").await;
    for message in ["a", "b"] {
        let _ = on_connection(&test.pool, message, Body::Succeeds).await.unwrap();
    }
    let together = TOGETHER[0];
    let outcome = together
        .deliver(&mut outer, batch_of(["b", "c", "a"]), Body::Succeeds)
        .await;
    assert_eq!(outcome.unwrap().fresh, [1]);
    let outcome = on_connection(&mut outer, "a", Body::Panics).await;
    assert_eq!(outcome.unwrap(), Outcome::Duplicate);
    idem::commit(outer).await.unwrap();
    for message in ["a", "b", "c"] {
        assert_eq!(test.effects_of(message).await, 1, "{message}");
    }
}

#[idempotent(
    key = "message",
    consumer = "billing",
    allow_shared_consumer,
    in_flight = "fail",
    isolation = "serializable"
)]
async fn bounded(#[tx] tx: &mut Conn, message: &str) -> Result<u64, Fail> {
    effect(tx, message).await?;
    Ok(7)
}

/// The isolation level cannot be set in a transaction that was begun by hand, which sqlx does not know about.
#[tokio::test]
async fn p9_the_sessions_lock_timeout_is_restored_when_begin_fails() {
    let test = Test::new(1).await;
    let mut conn = test.pool.acquire().await.unwrap();
    run(&mut conn, db::SET_OWN_WAIT).await.unwrap();
    run(&mut conn, "BEGIN").await.unwrap();
    let failed = bounded(&mut *conn, "evt-1").await;
    assert!(failed.is_err(), "{failed:?}");
    assert_eq!(number(&mut conn, db::OWN_WAIT).await.unwrap(), db::SET);
    run(&mut conn, "ROLLBACK").await.unwrap();
    let outcome = bounded(&mut *conn, "evt-1").await.unwrap();
    assert_eq!(outcome, Outcome::Processed(7));
    assert_eq!(number(&mut conn, db::OWN_WAIT).await.unwrap(), db::SET);
}

/// COMMIT would seem to succeed, because the server has begun another transaction by itself.
#[tokio::test]
async fn p3_commit_fails_for_a_rolled_back_outer_transaction_with_autocommit_off() {
    let test = Test::new(1).await;
    let mut outer = test.pool.begin().await.unwrap();
    run(&mut outer, "SET autocommit = 0").await.unwrap();
    let outcome = on_connection(&mut outer, "evt-1", Body::Succeeds).await;
    // The delivery must be refused at once, or at the latest at the commit: nothing may be acknowledged.
    if outcome.is_ok() {
        run(&mut outer, "ROLLBACK").await.unwrap();
        let error = idem::commit(outer).await.unwrap_err();
        assert!(matches!(error, Error::OuterTransaction(_)), "{error:?}");
        assert!(error.is_transient(), "no message is at fault");
    }
    assert_eq!(test.effects_of("evt-1").await, 0);
}
