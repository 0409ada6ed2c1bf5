//! How to use it, and what it says about wrong use.

use std::time::Duration;

use idem::idempotent;
use idem::testing::Proof;

use super::db::{Connection, Pool};
use super::fixture::{PAY, database, effect, fresh, lines, proof};

#[idempotent(key = "id", consumer = "billing", allow_shared_consumer)]
async fn pays(#[tx] tx: &mut Connection, id: &str) -> Result<(), sqlx::Error> {
    sqlx::query(PAY).execute(&mut *tx).await?;
    Ok(())
}

#[tokio::test]
async fn the_test_kit_fails_if_the_state_is_not_reset_between_steps() {
    let (_fixture, pool) = database().await;
    let report = Proof::new(&pool)
        .state(effect)
        .deliver(async |pool| pays(pool, "evt-1").await)
        .await;
    assert_eq!(
        lines(&report),
        ["delivered once more, from a fresh start: credits: 0 -> 10"]
    );
    assert!(report.findings()[0].advice().starts_with("`fresh` must reset"));
}

#[tokio::test]
async fn the_test_kit_fails_if_the_handler_does_not_change_the_observed_state() {
    let (_fixture, pool) = database().await;
    let report = Proof::new(&pool)
        .fresh(fresh)
        .state(async |_| Ok::<_, sqlx::Error>("nothing"))
        .deliver(async |pool| pays(pool, "evt-1").await)
        .await;
    let expected = "delivered once more, from a fresh start: it returned Ok but had no effect: \"nothing\"";
    assert_eq!(lines(&report), [expected]);
}

#[tokio::test]
async fn the_test_kit_reports_which_of_the_users_closures_failed() {
    let (_fixture, pool) = database().await;
    let nowhere = async |pool: &Pool| sqlx::raw_sql("DELETE FROM nowhere").execute(pool).await.map(drop);
    let report = Proof::new(&pool)
        .fresh(async |pool| nowhere(pool).await)
        .state(effect)
        .deliver(async |pool| pays(pool, "evt-1").await)
        .await;
    assert!(
        lines(&report)[0].starts_with("delivered once: `fresh` fails: "),
        "{report}"
    );
    let report = Proof::new(&pool)
        .fresh(fresh)
        .state(async |pool| nowhere(pool).await)
        .deliver(async |pool| pays(pool, "evt-1").await)
        .await;
    assert!(
        lines(&report)[0].starts_with("delivered once: `state` fails: "),
        "{report}"
    );
    let report = proof(&pool).deliver(async |pool| nowhere(pool).await).await;
    assert!(lines(&report)[0].starts_with("delivered once: it fails: "), "{report}");
    assert_eq!(report.findings().len(), 1);
}

#[tokio::test]
async fn the_test_kit_reports_a_handler_that_panics() {
    let (_fixture, pool) = database().await;
    let report = proof(&pool)
        .deliver(async |pool| {
            let _ = pays(pool, "evt-1").await?;
            // Like a panic, without a message on stderr.
            std::panic::resume_unwind(Box::new("no such account"));
            #[allow(unreachable_code, reason = "it names the type")]
            Ok::<_, sqlx::Error>(())
        })
        .await;
    assert_eq!(
        lines(&report),
        ["delivered once: it fails: it panicked: no such account"]
    );
}

#[tokio::test]
async fn the_test_kit_reports_that_it_cannot_see_a_delivery_on_a_spawned_task() {
    let (_fixture, pool) = database().await;
    let report = proof(&pool)
        .deliver(async |pool| {
            let pool = pool.clone();
            tokio::spawn(async move { pays(&pool, "evt-1").await }).await.unwrap()
        })
        .await;
    // The claim of the first delivery is unknown too, so the second is a duplicate.
    assert_eq!(
        lines(&report),
        ["delivered once more, from a fresh start: no message was claimed"]
    );
    assert!(report.findings()[0].advice().contains("what it spawns is not seen"));
}

#[tokio::test]
async fn the_test_kit_reports_a_delivery_that_never_ends() {
    let (_fixture, pool) = database().await;
    // The limit also applies to `fresh` and `state`, which have to finish on a busy machine.
    let report = proof(&pool)
        .time_limit(Duration::from_secs(4))
        .deliver(async |_| std::future::pending::<Result<(), sqlx::Error>>().await)
        .await;
    assert_eq!(lines(&report), ["delivered once: it does not finish within 4s"]);
}

#[tokio::test]
#[should_panic(expected = "the handler is not safe to redeliver: 1 finding in 2 steps")]
async fn asserting_on_a_test_kit_report_panics_if_it_has_a_finding() {
    let (_fixture, pool) = database().await;
    Proof::new(&pool)
        .state(effect)
        .deliver(async |pool| pays(pool, "evt-1").await)
        .await
        .assert();
}
