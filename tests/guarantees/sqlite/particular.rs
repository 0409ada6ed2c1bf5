//! Tests specific to SQLite.

use std::time::Duration;

use idem::Error;

use crate::contract::*;

/// Runs a statement, ignores its error, and returns `Ok`.
#[idempotent(key = "message", consumer = "billing", allow_shared_consumer)]
async fn swallows(#[tx] tx: &mut Conn, message: &str, sql: &'static str) -> Result<u64, Fail> {
    effect(tx, message).await?;
    sqlx::raw_sql(sql).execute(tx).await.ok();
    Ok(7)
}

/// A conflict can roll the transaction back, and another can take its place.
#[tokio::test]
async fn p3_a_delivery_fails_with_transaction_lost_if_sqlite_rolled_back_its_transaction() {
    let test = Test::new(1).await;
    let table = "CREATE TABLE one (id integer PRIMARY KEY); INSERT INTO one VALUES (1)";
    sqlx::raw_sql(table).execute(&test.pool).await.unwrap();
    for sql in [
        "INSERT OR ROLLBACK INTO one VALUES (1)",
        "ROLLBACK; BEGIN",
        "ROLLBACK; SAVEPOINT something",
    ] {
        for held in [false, true] {
            let message = format!("{sql} {held}");
            let result = if held {
                let mut conn = test.pool.acquire().await.unwrap();
                swallows(&mut conn, &message, sql).await
            } else {
                swallows(&test.pool, &message, sql).await
            };
            let error = result.unwrap_err();
            assert!(
                matches!(error, Fail::Delivery(Error::TransactionLost(_))),
                "{sql}: {error:?}"
            );
            test.assert_pool_is_clean(&message).await;
            assert_eq!(test.effects_of(&message).await, 0, "{message}");
            let again = swallows(&test.pool, &message, "SELECT 1").await.unwrap();
            assert_eq!(again, Outcome::Processed(7), "{message}");
            assert_eq!(test.effects_of(&message).await, 1, "{message}");
        }
    }
}

#[idempotent(key = "message", consumer = "billing", allow_shared_consumer)]
async fn references(#[tx] tx: &mut Conn, message: &str, parent: i32) -> Result<u64, Fail> {
    effect(tx, message).await?;
    sqlx::query("INSERT INTO child VALUES (?)")
        .bind(parent)
        .execute(tx)
        .await?;
    Ok(7)
}

#[tokio::test]
async fn p1_a_deferred_constraint_violation_at_commit_rolls_back_the_delivery() {
    let test = Test::new(1).await;
    let tables = "CREATE TABLE parent (id integer PRIMARY KEY); INSERT INTO parent VALUES (1); \
        CREATE TABLE child (parent integer REFERENCES parent DEFERRABLE INITIALLY DEFERRED)";
    sqlx::raw_sql(tables).execute(&test.pool).await.unwrap();
    let error = references(&test.pool, "evt-1", 2).await.unwrap_err();
    assert!(matches!(error, Fail::Delivery(Error::Database { .. })), "{error:?}");
    assert!(!error.is_transient());
    test.assert_pool_is_clean("deferred").await;
    assert_eq!(test.effects_of("evt-1").await, 0);
    let again = references(&test.pool, "evt-1", 1).await.unwrap();
    assert_eq!(again, Outcome::Processed(7));
}

/// The database has one writer at a time; others get an error after their `busy_timeout`.
#[tokio::test]
async fn p9_waiting_for_another_worker_times_out_as_in_flight() {
    let test = Test::new(2).await;
    let Claimed::Fresh(first) = idem::claim(&test.pool, "billing", "evt-1").await.unwrap() else {
        panic!("it is new");
    };
    let options: sqlx::sqlite::SqliteConnectOptions = test.fixture.url.parse().unwrap();
    let options = options.busy_timeout(Duration::from_millis(50));
    let impatient = test.fixture.options(1).connect_with(options).await.unwrap();
    let error = on_connection(&impatient, "evt-1", Body::Panics).await.unwrap_err();
    assert!(matches!(error, Fail::Delivery(Error::InFlight(_))), "{error:?}");
    assert!(error.is_transient());
    first.rollback().await;
    let outcome = on_connection(&impatient, "evt-1", Body::Succeeds).await.unwrap();
    assert!(outcome.is_processed());
}

/// SQLite ends the transaction by itself, and sqlx does not notice: neither the connection nor its pool may continue to
/// believe in it.
#[tokio::test]
async fn p3_the_connection_is_not_left_in_a_transaction_after_an_automatic_rollback() {
    let test = Test::new(1).await;
    let trigger = "CREATE TRIGGER guard BEFORE INSERT ON effects WHEN NEW.message LIKE 'bad%' \
        BEGIN SELECT RAISE(ROLLBACK, 'over the limit'); END";
    sqlx::raw_sql(trigger).execute(&test.pool).await.unwrap();
    for form in FORMS {
        for source in ["pool", "held", "plain"] {
            let name = |what: &str| format!("{what} {form:?} {source}");
            let mut conn = test.fixture.pool(1).await.acquire().await.unwrap();
            for what in ["good 1", "bad", "good 1", "good 2", "bad", "good 3"] {
                let message = name(what);
                let result = match source {
                    "pool" => deliver(form, &test.pool, &message, Body::Succeeds).await,
                    "held" => deliver(form, &mut conn, &message, Body::Succeeds).await,
                    _ => deliver(form, &mut *conn, &message, Body::Succeeds).await,
                };
                assert_eq!(result.is_ok(), what != "bad", "{message}: {result:?}");
                let effects = test.effects_of(&message).await;
                assert_eq!(effects, i64::from(what != "bad"), "{message}");
            }
            test.assert_pool_is_clean(source).await;
        }
    }
}

#[tokio::test]
async fn p3_a_rolled_back_outer_transaction_refuses_deliveries_and_commit() {
    let test = Test::new(1).await;
    let trigger = "CREATE TRIGGER guard BEFORE INSERT ON effects WHEN NEW.message LIKE 'bad%' \
        BEGIN SELECT RAISE(ROLLBACK, 'over the limit'); END";
    sqlx::raw_sql(trigger).execute(&test.pool).await.unwrap();
    for form in FORMS {
        let messages = ["before", "bad", "after"].map(|what| format!("{what} {form:?}"));
        let [before, bad, after] = &messages;
        let mut outer = test.pool.begin().await.unwrap();
        assert!(
            deliver(form, &mut outer, before, Body::Succeeds)
                .await
                .unwrap()
                .is_processed()
        );
        assert!(deliver(form, &mut outer, bad, Body::Succeeds).await.is_err());
        let error = deliver(form, &mut outer, after, Body::Succeeds).await.unwrap_err();
        assert!(matches!(error, Fail::Delivery(Error::OuterTransaction(_))), "{error:?}");
        let error = idem::commit(outer).await.unwrap_err();
        assert!(matches!(error, Error::OuterTransaction(_)), "{error:?}");
        test.assert_pool_is_clean("outer").await;
        for message in [before, after] {
            assert!(
                deliver(form, &test.pool, message, Body::Succeeds)
                    .await
                    .unwrap()
                    .is_processed()
            );
            assert_eq!(test.effects_of(message).await, 1, "{message}");
        }
        // Only on 0.9.0 does sqlx's own commit report this, which is why `idem::commit` exists. Nothing is committed
        // either way.
        let mut outer = test.pool.begin().await.unwrap();
        assert!(deliver(form, &mut outer, bad, Body::Succeeds).await.is_err());
        let _ = outer.commit().await;
        assert_eq!(test.effects_of(bad).await, 0, "{bad}");
        // 0.9.0 returns the connection as it is; the next delivery closes it.
        let closes = deliver(form, &test.pool, &format!("closes {form:?}"), Body::Succeeds).await;
        assert!(closes.as_ref().is_ok() || closes.is_err_and(|error| error.is_transient()));
        test.assert_pool_is_clean("plain commit").await;
    }
}

/// A table that would merge or repeat messages is refused, even an old one.
#[tokio::test]
async fn p8_a_claims_table_with_the_wrong_primary_key_is_refused() {
    let test = Test::new(1).await;
    for key in [", PRIMARY KEY (message_id)", ""] {
        let table = format!(
            "DROP TABLE processed_messages; CREATE TABLE processed_messages \
             (consumer text NOT NULL, message_id text NOT NULL, processed_at text{key})"
        );
        sqlx::raw_sql(sqlx::AssertSqlSafe(table))
            .execute(&test.pool)
            .await
            .unwrap();
        let error = on_connection(&test.pool, "evt-1", Body::Succeeds).await.unwrap_err();
        assert!(matches!(error, Fail::Delivery(Error::Schema(_))), "{key}: {error:?}");
    }
}

/// A delivery that is dropped while it finds this out must not revive the transaction.
#[tokio::test]
async fn p5_committing_a_rolled_back_outer_transaction_fails_even_after_a_cancelled_delivery_in_it() {
    let test = Test::new(1).await;
    let table = "CREATE TABLE one (id integer PRIMARY KEY); INSERT INTO one VALUES (1)";
    sqlx::raw_sql(table).execute(&test.pool).await.unwrap();
    for form in FORMS {
        for polls in 0..8 {
            let [before, dropped, after] =
                ["before", "dropped", "after"].map(|what| format!("{what} {form:?} {polls}"));
            let mut outer = test.pool.begin().await.unwrap();
            let outcome = deliver(form, &mut outer, &before, Body::Succeeds).await;
            assert!(outcome.unwrap().is_processed());
            let conflict = run(&mut outer, "INSERT OR ROLLBACK INTO one VALUES (1)").await;
            assert!(conflict.is_err(), "it rolls back");
            let delivery = deliver(form, &mut outer, &dropped, Body::Succeeds);
            let _ = idem_tests::cancelled_after(polls, delivery).await;
            let joined = deliver(form, &mut outer, &after, Body::Succeeds).await;
            assert!(joined.is_err(), "{after}: {joined:?}");
            let committed = idem::commit(outer).await;
            assert!(committed.is_err(), "{before} was lost");
            test.assert_pool_is_clean(&after).await;
            for message in [&before, &dropped, &after] {
                let again = deliver(form, &test.pool, message, Body::Succeeds).await;
                assert!(again.unwrap().is_processed(), "{message}");
                assert_eq!(test.effects_of(message).await, 1, "{message}");
            }
        }
    }
}

/// An older table in an attached database is upgraded there. An empty table must not hide it, because all duplicates
/// would then be new.
#[tokio::test]
async fn p12_migrate_does_not_shadow_an_existing_claims_table_with_a_new_one() {
    let front = Fixture::<Db>::new().await;
    let test = Test::new(1).await;
    let _ = on_connection(&test.pool, "evt-1", Body::Succeeds).await.unwrap();
    let behind = test.fixture.url.trim_start_matches("sqlite://");
    let behind = behind.split('?').next().unwrap();
    let pool = front.pool(1).await;
    let mut conn = pool.acquire().await.unwrap();
    let older = format!(
        "ATTACH '{behind}' AS behind; DROP INDEX behind.processed_messages_processed_at; ALTER TABLE processed_messages DROP COLUMN version"
    );
    run(&mut conn, older).await.unwrap();
    idem::migrate(&mut *conn).await.unwrap();
    let in_front = "SELECT count(*) FROM main.sqlite_master";
    assert_eq!(number(&mut conn, in_front).await.unwrap(), 0);
    let again = on_connection(&mut *conn, "evt-1", Body::Panics).await;
    assert_eq!(again.unwrap(), Outcome::Duplicate);
    // If there are two tables, the error names both.
    run(&mut conn, idem::sql::SQLITE).await.unwrap();
    let error = idem::migrate(&mut *conn).await.unwrap_err().to_string();
    drop(conn);
    let report = idem::doctor(&pool).await.unwrap().to_string();
    for said in [error, report] {
        for table in ["\"main\".processed_messages", "\"behind\".processed_messages"] {
            assert!(said.contains(table), "{said}");
        }
    }
}

/// Whatever an older table's default is, a claim has its real age, and is not pruned before its window is over.
#[tokio::test]
async fn p12_a_claims_timestamp_ignores_the_columns_default_value() {
    for default in ["CURRENT_DATE", "(datetime('now', '-3 days', 'localtime'))", "''"] {
        let test = Test::new(1).await;
        let statement = idem::sql::SQLITE.replace("(strftime('%Y-%m-%d %H:%M:%f', 'now'))", default);
        assert!(statement.contains(default));
        let anew = format!("DROP TABLE processed_messages; {statement}");
        let mut conn = test.pool.acquire().await.unwrap();
        run(&mut conn, anew).await.unwrap();
        drop(conn);
        let fresh = idem::Delivery::of("billing", "plain").claim(&test.pool).await;
        let Ok(Claimed::Fresh(claim)) = fresh else {
            panic!("{default}")
        };
        claim.commit().await.unwrap();
        let fresh = idem::Delivery::of("billing", "version")
            .version(1)
            .claim(&test.pool)
            .await;
        let Ok(Claimed::Fresh(claim)) = fresh else {
            panic!("{default}")
        };
        claim.commit().await.unwrap();
        let mut batch = idem::Batch::of("billing");
        batch.push("in a batch");
        let claimed = batch.claim(&test.pool).await.unwrap();
        claimed.claim.unwrap().commit().await.unwrap();
        // A claim of an older version, from today: without a time of day, its age is unknown.
        let legacy = "INSERT INTO processed_messages (consumer, message_id, processed_at) VALUES ('billing', 'legacy', date('now'))";
        sqlx::query(legacy).execute(&test.pool).await.unwrap();
        let pruner = idem::Pruner::new(&test.pool).default_window(Duration::from_mins(1));
        assert_eq!(pruner.run_once().await.unwrap().claims, 0, "{default}");
        assert_eq!(test.claims().await, 4, "{default}");
    }
}
