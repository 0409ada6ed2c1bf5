//! Tests that need a database server: default isolation levels, killed connections, lost answers, round trips.

use std::time::Duration;

use idem::Error;
use idem_tests::Proxy;
use sqlx::{AssertSqlSafe, Connection as _};

use crate::contract::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p2_concurrent_deliveries_process_a_message_once_at_every_default_isolation_level() {
    for level in ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"] {
        let mut test = Test::new(1).await;
        let set = format!("{} {level}", db::SET_ISOLATION);
        let options = test.fixture.options(6).after_connect(move |conn, _| {
            let set = AssertSqlSafe(set.clone());
            Box::pin(async move { sqlx::raw_sql(set).execute(conn).await.map(drop) })
        });
        test.pool = options.connect(&test.fixture.url).await.unwrap();
        race::race(&test, 3).await;
    }
}

async fn id(conn: &mut Conn) -> i64 {
    sqlx::query_scalar(db::CONNECTION_ID).fetch_one(conn).await.unwrap()
}

/// Ends the connection from outside, and waits until the server has done so.
async fn kill(test: &Test, id: i64) {
    let other = test.fixture.pool(1).await;
    let sql = AssertSqlSafe(db::KILL.replace("{}", &id.to_string()));
    sqlx::raw_sql(sql).execute(&other).await.unwrap();
    let sql = db::IS_CONNECTED.replace("{}", &id.to_string());
    loop {
        let count: i64 = sqlx::query_scalar(AssertSqlSafe(sql.clone()))
            .fetch_one(&other)
            .await
            .unwrap();
        if count == 0 {
            return other.close().await;
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Kills its own connection after the effect, and then either continues to use it or returns `Ok` at once.
#[idempotent(key = "message", consumer = "billing", allow_shared_consumer)]
async fn is_killed_on_connection(#[tx] tx: &mut Conn, message: &str, test: &Test, goes_on: bool) -> Result<u64, Fail> {
    effect(tx, message).await?;
    kill(test, id(tx).await).await;
    if goes_on {
        effect(tx, message).await?;
    }
    Ok(7)
}

#[idempotent(key = "message", consumer = "billing", allow_shared_consumer)]
async fn is_killed_on_transaction(
    tx: &mut Transaction<'_, Db>,
    message: &str,
    test: &Test,
    goes_on: bool,
) -> Result<u64, Fail> {
    effect(tx, message).await?;
    kill(test, id(tx).await).await;
    if goes_on {
        effect(tx, message).await?;
    }
    Ok(7)
}

#[tokio::test]
async fn p4_a_connection_killed_before_commit_causes_a_transient_error_and_commits_nothing() {
    let test = Test::new(1).await;
    for goes_on in [true, false] {
        for form in [Form::Connection, Form::Transaction] {
            let message = format!("{form:?} {goes_on}");
            let result = match form {
                Form::Connection => is_killed_on_connection(&test.pool, &message, &test, goes_on).await,
                _ => is_killed_on_transaction(&test.pool, &message, &test, goes_on).await,
            };
            let error = result.unwrap_err();
            assert!(error.is_transient(), "{message}: {error:?}");
            let is_unknown = matches!(error, Fail::Delivery(Error::CommitUnknown(_)));
            assert_eq!(is_unknown, !goes_on, "{message}: {error:?}");
            test.assert_pool_is_clean(&message).await;
            assert_eq!(test.effects_of(&message).await, 0, "{message}");
            let again = deliver(form, &test.pool, &message, Body::Succeeds).await;
            assert_eq!(again.unwrap(), Outcome::Processed(7), "{message}");
            assert_eq!(test.effects_of(&message).await, 1, "{message}");
        }
    }
}

#[tokio::test]
async fn p4_a_connection_killed_before_the_claim_is_a_transient_error() {
    let mut test = Test::new(1).await;
    // Without the ping on acquire, the delivery is the first to notice.
    let options = test.fixture.options(1).test_before_acquire(false);
    test.pool = options.connect(&test.fixture.url).await.unwrap();
    for form in FORMS {
        let message = format!("{form:?}");
        let mut conn = test.pool.acquire().await.unwrap();
        let victim = id(&mut conn).await;
        drop(conn);
        // Otherwise its return to the pool would notice.
        while test.pool.num_idle() == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        kill(&test, victim).await;
        let error = deliver(form, &test.pool, &message, Body::Succeeds).await.unwrap_err();
        assert!(error.is_transient(), "{form:?}: {error:?}");
        let again = deliver(form, &test.pool, &message, Body::Succeeds).await;
        assert_eq!(again.unwrap(), Outcome::Processed(7), "{form:?}");
        assert_eq!(test.effects_of(&message).await, 1, "{form:?}");
    }
}

#[tokio::test]
async fn p4_a_worker_keeps_its_connection_until_it_breaks() {
    let test = Test::new(1).await;
    let mut worker = idem::Worker::new(&test.pool);
    let connection = async |worker: &mut idem::Worker<Db>, message| {
        let outcome = db::once(worker, "billing", message, async |tx: &mut Conn| {
            Ok::<_, Fail>(id(tx).await)
        });
        outcome.await.unwrap().value().unwrap()
    };
    let first = connection(&mut worker, 1).await;
    on_connection(&mut worker, "fails", Body::Fails).await.unwrap_err();
    assert_eq!(connection(&mut worker, 2).await, first);

    let killed = is_killed_on_connection(&mut worker, "killed", &test, false).await;
    assert!(killed.unwrap_err().is_transient());
    let second = connection(&mut worker, 3).await;

    // A connection that broke while the worker was idle costs no delivery.
    kill(&test, second).await;
    tokio::time::sleep(Duration::from_millis(1001)).await;
    assert_ne!(connection(&mut worker, 4).await, second);
}

/// The connection is cut while an answer is on its way, so the client cannot know the result.
#[tokio::test]
async fn p4_a_connection_cut_during_a_server_response_is_a_transient_error() {
    let mut test = Test::new(1).await;
    let url = test.fixture.url.clone();
    let proxy = Proxy::start(db::WIRE.unwrap(), &url, Duration::ZERO).await;
    test.pool = test.fixture.options(1).connect(&proxy.url(&url)).await.unwrap();
    for form in FORMS {
        for (index, (answer, redelivered)) in [
            (db::BEGIN_SENT, Outcome::Processed(7)),
            ("processed_messages", Outcome::Processed(7)),
            ("INSERT INTO effects", Outcome::Processed(7)),
            ("COMMIT", Outcome::Duplicate),
        ]
        .into_iter()
        .enumerate()
        {
            // The key must not contain the text that the proxy looks for.
            let message = format!("{form:?} {index}");
            // A new connection prepares its statements, so their text is visible.
            let mut conn = test.pool.acquire().await.unwrap();
            conn.close_on_drop();
            drop(conn);
            proxy.cut_answer_to(answer);
            let error = deliver(form, &test.pool, &message, Body::Succeeds).await.unwrap_err();
            assert!(proxy.has_cut(), "{message}");
            assert!(error.is_transient(), "{message}: {error:?}");
            let is_unknown = matches!(error, Fail::Delivery(Error::CommitUnknown(_)));
            assert_eq!(is_unknown, answer == "COMMIT", "{message}: {error:?}");
            let again = deliver(form, &test.pool, &message, Body::Succeeds).await;
            assert_eq!(again.unwrap(), redelivered, "{message}");
            assert_eq!(test.effects_of(&message).await, 1, "{message}");
            test.assert_pool_is_clean(&message).await;
        }
    }
}

/// The round trips of the body's only statement, and those that the library adds.
#[tokio::test]
async fn a_delivery_takes_the_expected_number_of_round_trips() {
    let mut test = Test::new(1).await;
    let url = test.fixture.url.clone();
    let proxy = Proxy::start(db::WIRE.unwrap(), &url, Duration::ZERO).await;
    let options = test.fixture.options(1).test_before_acquire(false);
    test.pool = options.connect(&proxy.url(&url)).await.unwrap();
    // The first deliveries prepare the statements of the cheap checks and of the full ones.
    let _ = on_connection(&test.pool, "warm", Body::Succeeds).await.unwrap();
    let held = on_connection(&mut test.pool.acquire().await.unwrap(), "held", Body::Succeeds).await;
    assert!(held.is_ok());
    let full = deliver(Form::Transaction, &test.pool, "full", Body::Succeeds).await;
    assert!(full.is_ok());
    for form in FORMS {
        let message = format!("{form:?}");
        let count = async |body, held: bool| {
            let mut conn = test.pool.acquire().await.unwrap();
            if !held {
                drop(conn);
                // Its return to the pool must be complete, so that it is not counted.
                conn = test.pool.acquire().await.unwrap();
                drop(conn);
                while test.pool.num_idle() == 0 {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                let _ = proxy.take();
                deliver(form, &test.pool, &message, body).await.ok();
                return proxy.take();
            }
            let _ = proxy.take();
            deliver(form, &mut conn, &message, body).await.ok();
            // On MySQL, resetting sqlx's depth is left for the connection's next use.
            conn.ping().await.unwrap();
            let (round_trips, statements) = proxy.take();
            (round_trips - 1, statements)
        };
        let (fails, statements) = count(Body::Fails, false).await;
        assert_eq!(
            fails,
            3 + db::STATEMENTS,
            "BEGIN, claim, body, ROLLBACK: {statements:?}"
        );
        let (processed, statements) = count(Body::Succeeds, false).await;
        // On MySQL, the seal is sent with COMMIT.
        let seal = usize::from(db::WIRE == Some(idem_tests::Wire::Postgres));
        assert_eq!(
            processed,
            2 + db::STATEMENTS + seal + db::COMMIT_SENT.len(),
            "BEGIN, claim, body, seal, COMMIT: {statements:?}"
        );
        // Claims are prepared on PostgreSQL, and sent as text on MySQL.
        let sent: Vec<_> = statements
            .iter()
            .filter(|sql| !sql.contains("INTO processed_messages"))
            .collect();
        assert!(sent[0].starts_with(db::BEGIN_SENT), "{statements:?}");
        assert_eq!(sent.len(), 1 + db::COMMIT_SENT.len(), "{statements:?}");
        for (sql, part) in sent[1..].iter().zip(db::COMMIT_SENT) {
            assert!(sql.contains(part), "{statements:?}");
        }
        let (duplicate, statements) = count(Body::Panics, false).await;
        // On PostgreSQL, nobody waits for the ROLLBACK. The proxy shares this thread, so it has not seen that yet.
        let rollback = usize::from(db::WIRE == Some(idem_tests::Wire::MySql));
        assert_eq!(duplicate, 1 + db::STATEMENTS + rollback, "BEGIN, claim: {statements:?}");
        sqlx::raw_sql(db::FORGET).execute(&test.pool).await.unwrap();
        let (held, statements) = count(Body::Succeeds, true).await;
        assert_eq!(
            held,
            4 + db::STATEMENTS,
            "a held connection is left as it was: {statements:?}"
        );
        let (duplicate, statements) = count(Body::Panics, true).await;
        assert_eq!(duplicate, 2 + db::STATEMENTS, "BEGIN, claim, ROLLBACK: {statements:?}");
    }
}
