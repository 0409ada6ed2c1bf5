//! P3: a body that commits its own claim and then fails. A redelivery would be a duplicate, so the error is permanent.

use std::time::Duration;

use idem::failures::{Filter, On, Put, Reason, Replaying, Rule};
use idem::{BatchOutcome, DeadLetters, Policy, Received, Verdict};
use idem_tests::{Proxy, Wire};
use sqlx::Connection as _;

use crate::contract::*;

/// It writes in its second transaction, because MySQL lets a procedure write in its first.
const PROCEDURE: &str = "CREATE PROCEDURE book() \
    BEGIN START TRANSACTION; COMMIT; START TRANSACTION; INSERT INTO effects VALUES ('booked'); COMMIT; END";
const CALL: &str = "CALL book()";
const WRITE: &str = "INSERT INTO effects VALUES ('booked')";

async fn with_procedure() -> Test {
    let test = Test::new(3).await;
    sqlx::raw_sql(PROCEDURE).execute(&test.pool).await.unwrap();
    DeadLetters::new(&test.pool).migrate().await.unwrap();
    test
}

#[idempotent(key = "message", consumer = "procedures", allow_shared_consumer)]
async fn runs(#[tx] tx: &mut Conn, message: &str, sql: &str) -> Result<(), Fail> {
    Ok(run(tx, sql).await?)
}

#[idempotent(key = "message", consumer = "procedures", allow_shared_consumer, retries = 3)]
async fn retried(tx: &mut Transaction<'_, Db>, message: &str, sql: &str) -> sqlx::Result<()> {
    run(tx, sql).await
}

/// A handler with `attempts` would make `migrate` create more tables for every test of this suite.
async fn counted(source: On<&Pool<Db>>, message: &str, sql: &str) -> Result<Outcome<()>, Fail> {
    let body = async |tx: &mut Conn| Ok(run(tx, sql).await?);
    Delivery::of("procedures", message).attempt(5, source, body).await
}

#[idempotent(
    key = "message",
    version = "u32::try_from(sql.len()).unwrap()",
    consumer = "versioned-procedures"
)]
async fn versioned(#[tx] tx: &mut Conn, message: &str, sql: &str) -> anyhow::Result<()> {
    Ok(run(tx, sql).await?)
}

#[idempotent(
    key = "message",
    each = "message in messages",
    consumer = "procedures",
    allow_shared_consumer
)]
async fn batched(#[tx] tx: &mut Conn, messages: Vec<&str>, sql: &str) -> Result<(), Fail> {
    for _ in messages {
        run(tx, sql).await?;
    }
    Ok(())
}

#[track_caller]
fn assert_committed(error: &(dyn std::error::Error + 'static)) {
    assert!(!idem::is_transient(error), "{error}");
    let text = Error::find(error).expect("an error of idem").to_string();
    for part in ["stored procedure", "DDL", "may be committed", "`idem forget`"] {
        assert!(text.contains(part), "{text}");
    }
}

/// The error must be the server's own, which lets the message run again.
#[track_caller]
fn assert_unchanged(error: &Fail) {
    assert!(matches!(error, Fail::Database(_)) && error.is_transient(), "{error:?}");
}

#[tokio::test]
async fn p3_a_body_that_fails_after_committing_its_claim_gets_a_permanent_error() {
    let test = with_procedure().await;
    let locks = "LOCK TABLES effects READ; INSERT INTO effects VALUES ('booked')";
    for sql in [CALL, "TRUNCATE effects", locks] {
        let id = |form| format!("{form} {sql}");
        assert_committed(&runs(&test.pool, &id("pool"), sql).await.unwrap_err());
        assert_committed(&retried(&test.pool, &id("retries"), sql).await.unwrap_err());
        assert_committed(&*versioned(&test.pool, &id("version"), sql).await.unwrap_err());
        let mut worker = idem::Worker::new(&test.pool);
        assert_committed(&runs(&mut worker, &id("worker"), sql).await.unwrap_err());
        drop(worker);
        let mut outer = idem::begin(&test.pool).await.unwrap();
        assert_committed(&runs(&mut outer, &id("joined"), sql).await.unwrap_err());
        drop(outer);

        test.assert_pool_is_clean(sql).await;
        let again = runs(&test.pool, &id("pool"), WRITE).await.unwrap();
        assert_eq!(again, Outcome::Duplicate, "{sql}");
    }
    assert_eq!(test.effects_of("booked").await, 0);
}

/// MariaDB refuses the procedure's write. MySQL lets it pass, so the body returns `Ok` after a final COMMIT.
#[tokio::test]
async fn p3_a_procedure_with_one_transaction_fails_permanently_whether_or_not_it_has_written() {
    let test = Test::new(1).await;
    let procedure = format!("CREATE PROCEDURE book() BEGIN START TRANSACTION; {WRITE}; COMMIT; END");
    sqlx::raw_sql(AssertSqlSafe(procedure))
        .execute(&test.pool)
        .await
        .unwrap();
    let error = runs(&test.pool, "evt-1", CALL).await.unwrap_err();
    assert_committed(&error);
    assert!(error.to_string().contains("drop the dead letter"), "{error}");
    let is_mysql = test.number("SELECT version() NOT LIKE '%MariaDB%'").await;
    assert_eq!(test.effects_of("booked").await, is_mysql);
}

#[tokio::test]
async fn p3_a_committed_claim_is_found_whatever_fails_afterwards() {
    let test = with_procedure().await;
    let endings = [
        ("signals", "SIGNAL SQLSTATE '45000'"),
        ("times_out", "SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1205"),
        ("deadlocks", "SIGNAL SQLSTATE '40001' SET MYSQL_ERRNO = 1213"),
        (
            "is_interrupted",
            "KILL QUERY CONNECTION_ID(); DO SLEEP(1); SIGNAL SQLSTATE '45000'",
        ),
        ("is_disconnected", "KILL CONNECTION_ID()"),
        (
            "swallows",
            "BEGIN DECLARE CONTINUE HANDLER FOR SQLEXCEPTION DO 0; SIGNAL SQLSTATE '45000'; END",
        ),
    ];
    for (name, ending) in endings {
        let procedure = format!("CREATE PROCEDURE {name}() BEGIN START TRANSACTION; {ending}; END");
        sqlx::raw_sql(AssertSqlSafe(procedure))
            .execute(&test.pool)
            .await
            .unwrap();
        let sql = &format!("CALL {name}()");
        let id = |form| format!("{form} {name}");

        assert_committed(&runs(&test.pool, &id("pool"), sql).await.unwrap_err());
        assert_committed(&retried(&test.pool, &id("retries"), sql).await.unwrap_err());
        assert_committed(&*versioned(&test.pool, &id("version"), sql).await.unwrap_err());
        let batch: Result<BatchOutcome<()>, _> = batched(&test.pool, vec![&id("pool"), &id("batch")], sql).await;
        assert_committed(&batch.unwrap_err());
        let replaces = async |tx: &mut Conn| run(tx, sql).await.map_err(|_| Fail::Refused);
        let once = idem::once(&test.pool, "procedures", id("once"), replaces).await;
        assert_committed(&once.unwrap_err());
    }
}

#[tokio::test]
async fn p3_a_claim_reports_that_a_statement_has_committed_it() {
    let test = with_procedure().await;
    let committed = async |received: &Received, key| {
        let idem::Claimed::Fresh(mut claim) = idem::claim(received.on(&test.pool), "procedures", key).await.unwrap()
        else {
            panic!("{key} is new");
        };
        run(&mut claim, CALL).await.unwrap_err();
        claim
    };
    let received = Received::new("");
    assert_committed(&committed(&received, "commit").await.commit().await.unwrap_err());
    let claim = committed(&received, "value").await;
    assert_committed(&claim.commit_with(&7_u32).await.unwrap_err());
    assert_committed(&committed(&received, "rollback").await.try_rollback().await.unwrap_err());
    test.assert_pool_is_clean("claim").await;
}

#[tokio::test]
async fn p3_a_call_that_times_out_after_committing_its_claim_becomes_a_dead_letter() {
    let test = with_procedure().await;
    for (message, sql, is_committed) in [("open", WRITE, false), ("ended", "START TRANSACTION", true)] {
        let received = Received::new(message);
        let (has_run, runs) = tokio::sync::oneshot::channel();
        let hangs = async |tx: &mut Conn| {
            run(tx, sql).await?;
            has_run.send(()).unwrap();
            std::future::pending::<Result<(), Fail>>().await
        };
        tokio::select! {
            _ = Delivery::of("procedures", message).attempt(5, received.on(&test.pool), hangs) => panic!("it hangs"),
            _ = runs => {}
        }

        assert!(received.time_out("timed out"));
        let result = counted(received.on(&test.pool), message, WRITE).await;
        let is_given_up = matches!(received.verdict(&result), Verdict::Acknowledge { .. });
        assert_eq!(is_given_up, is_committed, "{result:?}");
        assert_eq!(
            test.number("SELECT count(*) FROM idem_dead_letters").await,
            i64::from(is_committed)
        );
    }
}

#[tokio::test]
async fn p3_a_committed_claim_is_found_although_the_error_of_a_closure_cannot_be_examined() {
    let test = with_procedure().await;
    for is_kept_prepared in [true, false] {
        let body = async |tx: &mut Conn| {
            sqlx::query(CALL).persistent(is_kept_prepared).execute(tx).await?;
            Ok::<_, Fail>(())
        };
        let key = u8::from(is_kept_prepared);
        let delivery = Delivery::with_business_key("procedures", key, key);
        assert_committed(&delivery.once(&test.pool, body).await.unwrap_err());
    }

    let refuses = async |tx: &mut Conn| {
        run(tx, "COMMIT").await?;
        Err::<(), _>(Fail::Refused)
    };
    let error = idem::once(&test.pool, "procedures", "refused", refuses).await;
    assert_committed(&error.unwrap_err());
    test.assert_pool_is_clean("once").await;
}

#[tokio::test]
async fn p3_a_claim_that_is_committed_inside_a_savepoint_or_an_inner_handler_is_found() {
    #[idempotent(key = "way", consumer = "nested-procedures")]
    async fn nests(#[tx] tx: &mut Conn, way: &str) -> Result<(), Fail> {
        match way {
            "begin" => {
                let mut nested = tx.begin().await?;
                run(&mut nested, CALL).await?;
                drop(nested);
                Ok(())
            }
            "savepoint" => idem::savepoint(tx, async |tx: &mut Conn| Ok(run(tx, CALL).await?)).await,
            _ => runs(tx, way, CALL).await.map(drop),
        }
    }
    let test = with_procedure().await;
    for way in ["begin", "savepoint", "handler"] {
        let error = nests(&test.pool, way).await.unwrap_err();
        assert_committed(&error);
        assert!(error.to_string().contains("`nested-procedures`"), "{way}: {error}");
        test.assert_pool_is_clean(way).await;
    }
}

#[tokio::test]
async fn p4_a_refused_write_stays_transient_if_the_claim_is_not_committed() {
    let test = with_procedure().await;
    let rolls_back = "ROLLBACK; INSERT INTO effects VALUES ('booked')";
    // Here the claim's transaction goes on, as if the error had come from a replica.
    let signals = "SIGNAL SQLSTATE '25006' SET MYSQL_ERRNO = 1792";
    for sql in [rolls_back, signals] {
        assert_unchanged(&runs(&test.pool, sql, sql).await.unwrap_err());
        let once = idem::once(&test.pool, "procedures", sql, async |tx: &mut Conn| {
            Ok(run(tx, sql).await?)
        });
        let result: Result<_, Fail> = once.await;
        assert_unchanged(&result.unwrap_err());
        assert!(runs(&test.pool, sql, WRITE).await.unwrap().is_processed());
    }
}

#[tokio::test]
async fn p4_a_deadlock_stays_transient_although_another_delivery_has_committed_the_claim_since() {
    async fn overtaken(tx: &mut Conn, pool: &Pool<Db>, message: &str) -> Result<(), Fail> {
        let lost = db::conflict(pool, tx).await;
        assert!(runs(pool, message, WRITE).await?.is_processed());
        Ok(lost?)
    }
    #[idempotent(key = "message", consumer = "procedures", allow_shared_consumer, allow_pool)]
    async fn handler(#[tx] tx: &mut Conn, pool: &Pool<Db>, message: &str) -> Result<(), Fail> {
        Box::pin(overtaken(tx, pool, message)).await
    }
    let test = with_procedure().await;
    let pool = &test.pool;
    sqlx::raw_sql(db::CONFLICTS).execute(pool).await.unwrap();
    assert_unchanged(&handler(pool, pool, "attribute").await.unwrap_err());
    let once = idem::once(pool, "procedures", "once", async |tx| overtaken(tx, pool, "once").await);
    assert_unchanged(&Box::pin(once).await.unwrap_err());
}

#[tokio::test]
async fn p4_a_rivals_claim_is_not_taken_for_the_deliverys_own() {
    let test = with_procedure().await;
    for (message, ending) in [("rolled back", "ROLLBACK"), ("disconnected", "KILL CONNECTION_ID()")] {
        let overtaken = async |tx: &mut Conn| {
            run(tx, ending).await.ok();
            assert!(runs(&test.pool, message, WRITE).await?.is_processed());
            Ok::<_, Fail>(run(tx, WRITE).await?)
        };
        let result = Box::pin(idem::once(&test.pool, "procedures", message, overtaken)).await;
        assert_unchanged(&result.unwrap_err());
    }
}

#[tokio::test]
async fn a_body_that_fails_with_another_error_is_rolled_back_in_one_round_trip() {
    let test = with_procedure().await;
    let url = &test.fixture.url;
    let proxy = Proxy::start(Wire::MySql, url, Duration::ZERO).await;
    let mut conn = Conn::connect(&proxy.url(url)).await.unwrap();
    runs(&mut conn, "evt-1", "SELECT missing").await.unwrap_err();
    let (_, sent) = proxy.take();
    let after_body: Vec<_> = sent.iter().skip_while(|sql| *sql != "SELECT missing").skip(1).collect();
    assert!(after_body[0].contains("; ROLLBACK; "), "{sent:?}");
    assert!(
        !after_body.iter().any(|sql| sql.contains("processed_messages")),
        "{sent:?}"
    );
}

#[tokio::test]
async fn p3_each_message_of_a_batch_that_has_committed_its_claims_gets_the_error() {
    let test = with_procedure().await;
    assert!(runs(&test.pool, "a", WRITE).await.unwrap().is_processed());
    let whole: Result<BatchOutcome<()>, _> = batched(&test.pool, vec!["a", "b", "c"], CALL).await;
    assert_committed(&whole.unwrap_err());

    let results = idem::batch(vec!["d", "e", "f"], |messages| batched(&test.pool, messages, CALL)).await;
    assert_eq!(results.len(), 3);
    for result in results {
        assert_committed(&result.unwrap_err());
    }
}

#[tokio::test]
async fn p15_no_policy_has_a_message_with_a_committed_claim_redelivered() {
    /// Keeps only the text of idem's errors, which makes them unmarked.
    #[derive(Debug, thiserror::Error)]
    enum Flat {
        #[error("{0}")]
        Delivery(String),
        #[error("database")]
        Database(#[from] sqlx::Error),
    }
    impl From<Error> for Flat {
        fn from(error: Error) -> Self {
            Self::Delivery(error.to_string())
        }
    }
    #[idempotent(key = "message", consumer = "flat-procedures")]
    async fn flat(#[tx] tx: &mut Conn, message: &str) -> Result<(), Flat> {
        Ok(run(tx, CALL).await?)
    }

    let test = with_procedure().await;
    let policy = Policy::new().retry_unmarked_errors();
    let policy = policy.on(|_: &sqlx::Error| Some(Rule::Retry));
    let received = || Received::new("").attempt(1).policy(&policy);
    let dead = Verdict::DeadLetter {
        reason: Reason::Permanent,
    };
    assert_eq!(received().verdict(&retried(&test.pool, "a", CALL).await), dead);
    let received = received();
    assert_eq!(received.verdict(&flat(received.on(&test.pool), "b").await), dead);
}

/// Marks all dead letters, replays them with this statement, and returns the errors of those that are left.
async fn replay(test: &Test, sql: &'static str) -> Vec<String> {
    let letters = DeadLetters::new(&test.pool);
    letters.replay(&Filter::all()).await.unwrap();
    let deliver = async move |letter: Replaying<Db>| {
        let message = str::from_utf8(letter.payload()).unwrap();
        counted(letter.source(), message, sql).await
    };
    let worker = DeadLetters::worker(&test.pool).on("procedures", deliver);
    worker.run_once().await.unwrap();
    let left = letters.list(&Filter::all(), 10).await.unwrap();
    left.into_iter().map(|letter| letter.error).collect()
}

async fn forget(test: &Test, message: &str) {
    let operator = idem::operator::Operator::new(&test.pool);
    let claims = operator.find(idem::operator::Table::Plain, "procedures", message);
    let actions = idem::operator::Actions::new(&test.pool, "tests");
    let plan = actions.plan_forget(&claims.await.unwrap()).await.unwrap();
    assert!(actions.apply_forget(&plan).await.unwrap().is_complete());
}

/// The only dead letter, that of `evt-1`, has to stay until the handler is fixed and the claim is forgotten.
async fn assert_kept_until_fixed_and_forgotten(test: &Test) {
    let assert_kept = |errors: Vec<String>| {
        assert_eq!(errors.len(), 1);
        assert!(
            errors[0].contains("`idem forget`") && errors[0].contains("`evt-1`"),
            "{errors:?}"
        );
    };
    assert_kept(replay(test, WRITE).await);
    forget(test, "evt-1").await;
    assert_kept(replay(test, CALL).await);
    assert_kept(replay(test, WRITE).await);
    assert_eq!(test.effects_of("booked").await, 0);

    forget(test, "evt-1").await;
    assert_eq!(replay(test, WRITE).await, [""; 0]);
    assert_eq!(test.effects_of("booked").await, 1);
}

#[tokio::test]
async fn p15_with_attempts_a_committed_claim_becomes_a_dead_letter_at_once() {
    let test = with_procedure().await;
    let received = Received::new("evt-1").redelivered(true);
    let result = counted(received.on(&test.pool), "evt-1", CALL).await;
    let reason = Reason::GivenUp;
    assert_eq!(received.verdict(&result), Verdict::Acknowledge { reason });
    assert_committed(&result.unwrap_err());
    assert_eq!(test.number("SELECT count(*) FROM idem_attempts").await, 0);
    assert_kept_until_fixed_and_forgotten(&test).await;
}

#[tokio::test]
async fn p15_put_stores_a_message_whose_handler_has_committed_its_claim() {
    let test = with_procedure().await;
    let received = Received::new("evt-1");
    let error = runs(received.on(&test.pool), "evt-1", CALL).await.unwrap_err();
    let letters = DeadLetters::new(&test.pool);
    let put = letters.put(Delivery::of("procedures", "evt-1"), &received, error).await;
    assert!(matches!(put, Ok(Put::Stored(_))), "{put:?}");
    assert_kept_until_fixed_and_forgotten(&test).await;
}

#[tokio::test]
async fn p15_an_ordinary_dead_letter_is_kept_if_its_replay_commits_the_claim() {
    let test = with_procedure().await;
    let received = Received::new("evt-1");
    let refused = counted(received.on(&test.pool), "evt-1", "SIGNAL SQLSTATE '45000'").await;
    assert!(matches!(refused, Err(Fail::Delivery(Error::GivenUp { .. }))));

    // After a rollback, the dead letter's own claim is back. That is not one which the body has committed.
    let errors = replay(&test, "ROLLBACK; INSERT INTO effects VALUES ('booked')").await;
    assert!(!errors[0].contains("`idem forget`"), "{errors:?}");
    assert_eq!(replay(&test, CALL).await.len(), 1);
    assert_kept_until_fixed_and_forgotten(&test).await;
}

#[tokio::test]
async fn p3_a_committed_claim_is_found_in_a_table_whose_times_have_fewer_digits() {
    let test = with_procedure().await;
    for kind in [
        "timestamp NOT NULL DEFAULT CURRENT_TIMESTAMP",
        "datetime(3) NOT NULL DEFAULT CURRENT_TIMESTAMP(3)",
    ] {
        let alter = format!("ALTER TABLE processed_messages MODIFY processed_at {kind}");
        sqlx::raw_sql(AssertSqlSafe(alter)).execute(&test.pool).await.unwrap();
        assert_committed(&runs(&test.pool, kind, CALL).await.unwrap_err());

        // A later version writes its time itself, which MySQL rounds.
        assert!(versioned(&test.pool, kind, "DO 0").await.unwrap().is_processed());
        assert_committed(&*versioned(&test.pool, kind, CALL).await.unwrap_err());
    }
}
