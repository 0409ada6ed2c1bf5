//! P2, P3: a body's changes to its session do not affect later statements, neither the delivery's own nor the next
//! one's.

use crate::contract::kinds::{Act, From, Kind, SOURCES};
use crate::contract::*;
use idem::Error;

const KINDS: [Kind; 5] = [Kind::Plain, Kind::Replay, Kind::BusinessKey, Kind::Batch, Kind::Part];

/// After each of these, the table of claims is another one or out of reach, or statements have another meaning.
/// `{other}` is a database with its own table of claims.
const CHANGES: [&str; 7] = [
    "USE {other}",
    // Later claims would get that time, and be pruned too early.
    "SET timestamp = 1000000000",
    "USE {other}; SET timestamp = 2000000000.5",
    "SET ROLE NONE",
    "SET completion_type = 1",
    "SET completion_type = 'RELEASE'",
    "USE {other}; SET completion_type = 'CHAIN'",
];

struct Two {
    test: Test,
    other: Fixture<Db>,
}

impl Two {
    async fn new() -> Self {
        let test = Test::new(1).await;
        let other = Fixture::new().await;
        let pool = other.pool(1).await;
        db::migrate(&pool).await.unwrap();
        sqlx::raw_sql(db::EFFECTS).execute(&pool).await.unwrap();
        pool.close().await;
        Self { test, other }
    }

    /// Asserts that the tables of the other database are untouched, and the session is as before: in no transaction.
    async fn assert_as_before(&self, what: &str) {
        let other = self.other.name();
        for table in ["processed_messages", "effects"] {
            let rows = format!("SELECT count(*) FROM {other}.{table}");
            assert_eq!(self.test.number(rows).await, 0, "{what}");
        }
        let mut conn = self.test.pool.acquire().await.unwrap();
        let is_as_before = format!(
            "SELECT CAST(DATABASE() = '{}' AND @@completion_type = 'NO_CHAIN' AND @@autocommit = 1 \
             /*M!100000 AND @@in_transaction = 0 AND @@tx_read_only = 0 *//*!80000 AND @@transaction_read_only = 0 */ AND ABS(TIMESTAMPDIFF(SECOND, NOW(), SYSDATE())) < 60 AS SIGNED)",
            self.test.fixture.name()
        );
        let is_as_before = number(&mut conn, is_as_before).await.unwrap();
        assert_eq!(is_as_before, 1, "{what}");
    }
}

#[tokio::test]
async fn p2_a_redelivery_is_a_duplicate_even_if_the_handler_changed_session_settings() {
    let two = Two::new().await;
    let test = &two.test;
    for from in SOURCES {
        for kind in KINDS {
            for change in CHANGES {
                let change = change.replace("{other}", two.other.name());
                let message = format!("{from:?} {kind:?} {change}");
                let acts = [Act::Writes, Act::Runs(&change)];
                let expected = [Outcome::Processed(7), kind.again(), kind.again()];
                if from == From::Joined {
                    let mut outer = test.pool.begin().await.unwrap();
                    for expected in expected {
                        let outcome = kind.deliver(&mut outer, &message, &acts).await;
                        assert_eq!(outcome.expect(&message), expected, "{message}");
                    }
                    idem::commit(outer).await.unwrap();
                } else {
                    for expected in expected {
                        let (outcome, _) = from.deliver(test, kind, &message, &acts).await;
                        assert_eq!(outcome.expect(&message), expected, "{message}");
                    }
                }
                assert_eq!(test.effects_of(&message).await, 1, "{message}");
                two.assert_as_before(&message).await;
                test.assert_pool_is_clean(&message).await;
            }
        }
    }
}

/// A body that fails after the change.
#[tokio::test]
async fn p4_session_settings_are_restored_after_a_handler_changes_them_and_fails() {
    let two = Two::new().await;
    let test = &two.test;
    for from in SOURCES {
        for kind in KINDS {
            for change in CHANGES {
                let change = change.replace("{other}", two.other.name());
                let message = format!("{from:?} {kind:?} {change}");
                let acts = [
                    Act::Writes,
                    Act::Runs(&change),
                    Act::Runs("SELECT * FROM nowhere.nothing"),
                ];
                let (result, committed) = from.deliver(test, kind, &message, &acts).await;
                let Err(Fail::Database(_)) = result else {
                    panic!("{message}: {result:?}");
                };
                assert!(committed.is_none_or(|committed| committed.is_ok()), "{message}");
                two.assert_as_before(&message).await;
                let (again, _) = from.deliver(test, kind, &message, &[Act::Writes]).await;
                assert_eq!(again.unwrap(), Outcome::Processed(7), "{message}");
                assert_eq!(test.effects_of(&message).await, 1, "{message}");
            }
        }
    }
}

/// LOCK TABLES ends the transaction, and the next user of the connection would inherit its locks.
#[tokio::test]
async fn p5_table_locks_taken_by_a_handler_are_released_when_the_delivery_ends() {
    let test = Test::new(1).await;
    for from in SOURCES {
        for kind in KINDS {
            for lock in [
                "LOCK TABLES effects READ",
                "LOCK TABLES effects WRITE, processed_messages WRITE",
                "FLUSH TABLES effects WITH READ LOCK",
            ] {
                let message = format!("{from:?} {kind:?} {lock}");
                let acts = [Act::Runs(lock)];
                let (result, committed) = from.deliver(&test, kind, &message, &acts).await;
                assert!(result.is_err(), "{message}: {result:?}");
                let is_committed = committed.is_some_and(|committed| committed.is_ok());
                assert!(!is_committed, "{message}");
                // Another session can read and write at the same time.
                let mut held = test.pool.acquire().await.unwrap();
                let other = test.fixture.pool(1).await;
                let mut conn = other.acquire().await.unwrap();
                run(&mut conn, "SET lock_wait_timeout = 2").await.unwrap();
                effect(&mut conn, "beside").await.expect(&message);
                // And the connection itself can use every table: the claims, the format's record and the effects.
                let others = "SELECT count(*) FROM information_schema.tables WHERE table_schema = DATABASE()";
                assert_eq!(number(&mut held, others).await.unwrap(), 3, "{message}");
                drop(held);
                test.assert_pool_is_clean(&message).await;
            }
        }
    }
}

/// A documented limit: this is a COMMIT. Everything before it stays, including the claim. In sqlx's own transaction,
/// where autocommit is on already, it changes nothing.
#[tokio::test]
async fn p3_turning_autocommit_on_in_a_handler_counts_as_a_manual_commit() {
    let test = Test::new(1).await;
    for from in SOURCES {
        let message = format!("{from:?}");
        let acts = [Act::Writes, Act::Runs("SET autocommit = 1"), Act::Writes];
        let (result, committed) = from.deliver(&test, Kind::Plain, &message, &acts).await;
        if from == From::Joined {
            assert_eq!(result.unwrap(), Outcome::Processed(7));
            committed.unwrap().unwrap();
            assert_eq!(test.effects_of(&message).await, 2);
        } else {
            let error = result.unwrap_err();
            let is_committed = matches!(error, Fail::Delivery(Error::ClaimCommitted { .. }));
            assert!(is_committed, "{from:?}: {error:?}");
        }
        test.assert_pool_is_clean(&message).await;
    }
}

/// An isolation level cannot be set within a transaction, so each delivery shows that the last one has left none.
#[tokio::test]
async fn a_worker_leaves_no_transaction_open_whatever_the_sessions_commit_settings() {
    let test = Test::new(1).await;
    for set in [
        "SET autocommit = 0",
        "SET completion_type = 'CHAIN'",
        "SET completion_type = 'RELEASE'",
    ] {
        let options = test
            .fixture
            .options(1)
            .after_connect(move |conn, _| Box::pin(run(conn, set)));
        let mut worker = idem::Worker::new(&options.connect(&test.fixture.url).await.unwrap());
        for (number, expected) in [
            (1, Outcome::Processed(())),
            (1, Outcome::Duplicate),
            (2, Outcome::Processed(())),
        ] {
            let delivery = Delivery::of("billing", (set, number)).isolation(idem::Isolation::ReadCommitted);
            let outcome = delivery.once(&mut worker, async |tx: &mut Conn| effect(tx, set).await);
            assert_eq!(outcome.await.unwrap(), expected, "{set}");
        }
        assert_eq!(test.effects_of(set).await, 2, "{set}");
    }
}
