//! P2, P3: a body's changes to its session do not affect later statements, neither the delivery's own nor the next
//! one's.

use crate::contract::kinds::{Act, From, Kind, SOURCES};
use crate::contract::*;

const KINDS: [Kind; 5] = [Kind::Plain, Kind::Replay, Kind::BusinessKey, Kind::Batch, Kind::Part];

/// After each of these, the table of claims is another one or out of reach, or the key is read in another encoding.
/// `{other}` is a schema with its own table of claims.
const CHANGES: [&str; 14] = [
    "SET LOCAL search_path = {other}",
    "SET search_path = {other}",
    "SELECT set_config('search_path', '{other}, pg_catalog', true)",
    "SET LOCAL search_path = {other}, pg_catalog",
    "SET search_path = ''",
    "RESET search_path; SET LOCAL search_path = {other}",
    "SET LOCAL ROLE pg_monitor",
    "SET ROLE pg_monitor",
    "SET search_path = {other}; SET ROLE pg_monitor",
    "SET LOCAL ROLE pg_monitor; SET LOCAL search_path = {other}",
    "SET client_encoding = 'LATIN1'",
    "SET LOCAL client_encoding = 'WIN1252'",
    "SET SESSION AUTHORIZATION pg_monitor",
    "SET ROLE pg_monitor; SET LOCAL SESSION AUTHORIZATION pg_monitor",
];

/// Each of these changes the session, and hides that until COMMIT behind a `SET LOCAL`. `{own}` is the test's schema.
const HIDDEN_CHANGES: [&str; 4] = [
    "SET search_path = {other}; SET LOCAL search_path = {own}",
    "SET search_path = {other}; SELECT set_config('search_path', '{own}', true)",
    "SET ROLE pg_monitor; SET LOCAL ROLE NONE",
    "SET client_encoding = 'LATIN1'; SET LOCAL client_encoding = 'UTF8'",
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

    fn hidden_changes(&self) -> [String; 4] {
        HIDDEN_CHANGES.map(|change| {
            let change = change.replace("{other}", self.other.name());
            change.replace("{own}", self.test.fixture.name())
        })
    }

    /// Asserts that the table of the other schema is untouched, and the session is as before.
    async fn assert_as_before(&self, what: &str) {
        let other = self.other.name();
        let claims = format!("SELECT count(*) FROM {other}.processed_messages");
        assert_eq!(self.test.number(claims).await, 0, "{what}");
        let mut conn = self.test.pool.acquire().await.unwrap();
        let is_as_before = format!(
            "SELECT (current_setting('search_path') = '{}' AND current_setting('client_encoding') = 'UTF8' AND current_setting('role') = 'none' \
               AND session_user = (SELECT usename FROM pg_stat_activity WHERE pid = pg_backend_pid()))::int4::int8",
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
                let message = format!("{from:?} {kind:?} {change} \u{e9}\u{1f980}");
                let acts = [Act::Writes, Act::Runs(&change)];
                let expected = [Outcome::Processed(7), kind.again(), kind.again()];
                if from == From::Joined {
                    let mut outer = test.pool.begin().await.unwrap();
                    for expected in expected {
                        let outcome = kind.deliver(&mut outer, &message, &acts).await;
                        assert_eq!(outcome.unwrap(), expected, "{message}");
                    }
                    idem::commit(outer).await.unwrap();
                } else {
                    for expected in expected {
                        let (outcome, _) = from.deliver(test, kind, &message, &acts).await;
                        assert_eq!(outcome.unwrap(), expected, "{message}");
                    }
                }
                assert_eq!(test.effects_of(&message).await, 1, "{message}");
                two.assert_as_before(&message).await;
                test.assert_pool_is_clean(&message).await;
            }
        }
    }
}

#[tokio::test]
async fn p2_a_redelivery_is_a_duplicate_even_if_a_local_setting_hid_the_handlers_change() {
    let two = Two::new().await;
    let test = &two.test;
    for from in [From::Pool, From::Held, From::Plain] {
        for kind in KINDS {
            for change in two.hidden_changes() {
                let message = format!("{from:?} {kind:?} {change} \u{e9}\u{1f980}");
                let acts = [Act::Writes, Act::Runs(&change)];
                for expected in [Outcome::Processed(7), kind.again()] {
                    let (outcome, _) = from.deliver(test, kind, &message, &acts).await;
                    assert_eq!(outcome.unwrap(), expected, "{message}");
                }
                assert_eq!(test.effects_of(&message).await, 1, "{message}");
                two.assert_as_before(&message).await;
            }
        }
    }
}

/// From its second message on, a worker no longer reads its session's settings.
#[tokio::test]
async fn p2_a_worker_undoes_a_change_that_a_local_setting_hid() {
    let two = Two::new().await;
    let mut worker = idem::Worker::new(&two.test.pool);
    for kind in KINDS {
        for change in two.hidden_changes() {
            let message = format!("{kind:?} {change} \u{e9}\u{1f980}");
            let acts = [Act::Writes, Act::Runs(&change)];
            for expected in [Outcome::Processed(7), kind.again()] {
                let outcome = kind.deliver(&mut worker, &message, &acts).await;
                assert_eq!(outcome.unwrap(), expected, "{message}");
            }
        }
    }
    drop(worker);
    two.assert_as_before("the worker's last message").await;
}

#[tokio::test]
async fn p2_an_outer_transaction_undoes_a_change_that_a_local_setting_hid() {
    let two = Two::new().await;
    let test = &two.test;
    for change in two.hidden_changes() {
        let mut outer = idem::begin(&test.pool).await.unwrap();
        let acts = [Act::Writes, Act::Runs(&change)];
        let outcome = Kind::Plain.deliver(&mut outer, &change, &acts).await;
        assert_eq!(outcome.unwrap(), Outcome::Processed(7), "{change}");
        outer.commit().await.unwrap();
        two.assert_as_before(&change).await;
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
                let message = format!("{from:?} {kind:?} {change} \u{e9}\u{1f980}");
                let acts = [Act::Writes, Act::Runs(&change), Act::Runs("SELECT 1 / 0")];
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

/// A delivery leaves the settings that the caller has made for its transaction, and they last no longer than the
/// transaction.
#[tokio::test]
async fn p2_a_delivery_preserves_the_local_settings_of_the_callers_transaction() {
    let two = Two::new().await;
    let test = &two.test;
    for kind in KINDS {
        for change in CHANGES {
            let change = change.replace("{other}", two.other.name());
            let message = format!("{kind:?} {change} \u{e9}\u{1f980}");
            let mut outer = test.pool.begin().await.unwrap();
            let name = test.fixture.name();
            let own = format!("SET LOCAL search_path = {name}, pg_catalog; SET LOCAL ROLE postgres");
            run(&mut outer, own).await.unwrap();
            let acts = [Act::Writes, Act::Runs(&change)];
            for expected in [Outcome::Processed(7), kind.again()] {
                let outcome = kind.deliver(&mut outer, &message, &acts).await;
                assert_eq!(outcome.unwrap(), expected, "{message}");
                let is_kept = format!(
                    "SELECT (current_setting('search_path') = '{name}, pg_catalog' AND current_setting('role') = 'postgres')::int4::int8"
                );
                let is_kept = number(&mut outer, is_kept).await.unwrap();
                assert_eq!(is_kept, 1, "{message}");
            }
            // A `SET` without LOCAL changes the session, whatever is restored for the transaction.
            if change.starts_with("SET s") || change.starts_with("SET R") {
                outer.rollback().await.unwrap();
            } else {
                idem::commit(outer).await.unwrap();
                assert_eq!(test.effects_of(&message).await, 1, "{message}");
            }
            two.assert_as_before(&message).await;
        }
    }
}

/// Statements that reset or discard the whole session. PostgreSQL refuses DISCARD ALL within a transaction.
#[tokio::test]
async fn p3_a_handler_that_resets_its_session_commits_all_or_nothing() {
    const RESETS: [&str; 6] = [
        "RESET ALL",
        "DISCARD PLANS",
        "DISCARD TEMP",
        "DISCARD SEQUENCES",
        "CLOSE ALL",
        "UNLISTEN *",
    ];
    let two = Two::new().await;
    let test = &two.test;
    for from in SOURCES {
        for kind in KINDS {
            for reset in RESETS {
                // It removes the mark of a joined delivery, so that delivery fails each time.
                let breaks = from == From::Joined && reset == "RESET ALL";
                let message = format!("{from:?} {kind:?} {reset}");
                let acts = [Act::Writes, Act::Runs(reset)];
                for expected in [Outcome::Processed(7), kind.again()] {
                    let (outcome, committed) = from.deliver(test, kind, &message, &acts).await;
                    if breaks {
                        assert!(outcome.is_err(), "{message}");
                    } else {
                        assert_eq!(outcome.unwrap(), expected, "{message}");
                        assert!(committed.is_none_or(|committed| committed.is_ok()), "{message}");
                    }
                }
                let effects = i64::from(!breaks);
                assert_eq!(test.effects_of(&message).await, effects, "{message}");
                two.assert_as_before(&message).await;
            }
            let message = format!("{from:?} {kind:?} DISCARD ALL");
            let acts = [Act::Writes, Act::Runs("DISCARD ALL")];
            let (refused, _) = from.deliver(test, kind, &message, &acts).await;
            assert!(matches!(refused, Err(Fail::Database(_))), "{refused:?}");
            let (again, _) = from.deliver(test, kind, &message, &acts[..1]).await;
            assert_eq!(again.unwrap(), Outcome::Processed(7), "{message}");
            assert_eq!(test.effects_of(&message).await, 1, "{message}");
            test.assert_pool_is_clean(&message).await;
        }
    }
}

/// The time limit of a claim's wait ends with its transaction, whoever learns of its end.
#[tokio::test]
async fn p5_a_cancelled_claim_that_later_times_out_leaves_the_callers_connection_unchanged() {
    let bound = crate::dropped_wait::SHORT;
    crate::dropped_wait::assert_no_mark_on_a_held_connection(bound, false).await;
}
