//! A handler that returns `sqlx::Result` reports a closed or exhausted pool with sqlx's own variants. The library
//! still knows them for an outage.

use std::error::Error as StdError;
use std::time::Duration;

use idem::error::{Marked, Step};
use idem::failures::{Reason, Rule};
use idem::{Error, Policy, Received, Verdict, idempotent};
use idem_tests::Fixture;
use metrics_exporter_prometheus::PrometheusBuilder;
use sqlx::{Sqlite, SqliteConnection, SqlitePool};

#[idempotent(key = "id", consumer = "pools")]
async fn handle(tx: &mut SqliteConnection, id: &str) -> sqlx::Result<()> {
    sqlx::query("SELECT ?").bind(id).execute(tx).await.map(drop)
}

/// Leaves only the text of the error in the chain of sources.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct Transparent(sqlx::Error);

fn gives_up_on_sqlx() -> Policy {
    Policy::new().attempts(1).on(|_: &sqlx::Error| Some(Rule::GiveUp))
}

/// Delivers three times, and asserts that no wrapper, mark or rule turns the pool's error into the message's fault.
async fn assert_outage(pool: &SqlitePool, is_expected: fn(&sqlx::Error) -> bool) {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let wrappers: [fn(sqlx::Error) -> Box<dyn StdError>; 3] = [
        |error| error.into(),
        |error| Transparent(error).into(),
        |error| Marked::permanent(error).into(),
    ];
    for wrap in wrappers {
        let received = Received::new("{}").policy(&gives_up_on_sqlx());
        let error = handle(received.on(pool), "a").await.unwrap_err();
        assert!(is_expected(&error), "{error:?}");
        let error = wrap(error);
        let found = Error::find(&*error);
        assert!(
            matches!(found, Some(Error::Database { step: Step::Acquire, source }) if is_expected(source)),
            "{error:?}"
        );
        assert!(idem::is_transient(&*error), "{error:?}");
        let verdict = received.verdict(&Err::<(), _>(error));
        assert!(
            matches!(
                verdict,
                Verdict::Redeliver {
                    reason: Reason::Outage,
                    ..
                }
            ),
            "{verdict:?}"
        );
    }
    let page = recorder.handle().render();
    let failures = r#"idem_failures{consumer="pools",error_type="database",transient="true"} 3"#;
    assert!(page.contains(failures), "{page}");
}

#[tokio::test]
async fn a_closed_pool_fails_with_sqlx_pool_closed() {
    let database = Fixture::<Sqlite>::new().await;
    let pool = database.pool(1).await;
    pool.close().await;
    assert_outage(&pool, |error| matches!(error, sqlx::Error::PoolClosed)).await;
}

#[tokio::test]
async fn an_exhausted_pool_fails_with_sqlx_pool_timed_out() {
    let database = Fixture::<Sqlite>::new().await;
    let pool = database.pool(1).await;
    let _only_connection = pool.acquire().await.unwrap();
    // The clock now skips each wait for the pool.
    tokio::time::pause();
    assert_outage(&pool, |error| matches!(error, sqlx::Error::PoolTimedOut)).await;
    tokio::time::resume();
}

#[idempotent(key = "id", consumer = "exhausts", attempts = 3)]
async fn exhausts_another_pool(tx: &mut SqliteConnection, id: &str) -> sqlx::Result<()> {
    sqlx::query("SELECT ?").bind(id).execute(tx).await?;
    Err(sqlx::Error::PoolTimedOut)
}

/// Under `attempts` the library knows which errors are the body's, so the policy's rules still decide about those.
#[tokio::test]
async fn a_retry_rule_applies_when_the_handlers_own_query_times_out_on_another_pool() {
    let database = Fixture::<Sqlite>::new().await;
    let pool = database.pool(2).await;
    idem::migrate(&pool).await.unwrap();
    idem::DeadLetters::new(&pool).migrate().await.unwrap();
    let after = Duration::from_secs(77);
    let policy = Policy::new().on(move |_: &sqlx::Error| Some(Rule::RetryAfter(after)));
    let received = Received::new("{}").policy(&policy);
    let verdict = received.verdict(&exhausts_another_pool(received.on(&pool), "a").await);
    let reason = Reason::Failed;
    assert_eq!(verdict, Verdict::Redeliver { after, reason });
}
