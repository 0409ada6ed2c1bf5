//! A program as it was written against the first release, 5681659.
#![allow(deprecated, reason = "these tests keep the deprecated items working")]

use idem::{
    Claim, ClaimedBatch, Deliveries, Error, Finding, Outcome, Pushed, Report, Retain, Severity, Tx, Windows, idempotent,
};
use idem_tests::Fixture;
use sqlx::{Postgres, Sqlite, SqlitePool};

async fn database() -> (Fixture<Sqlite>, SqlitePool) {
    let database = Fixture::<Sqlite>::new().await;
    let pool = database.pool(2).await;
    idem::migrate(&pool).await.unwrap();
    (database, pool)
}

/// `Lease` and `Harms` were plumbing, and only have to resolve.
fn has_no_lease<DB: idem::Backend + idem::testing::Harms>(lease: Option<&idem::Lease<'_, DB>>) -> bool {
    lease.is_none()
}

#[tokio::test]
async fn p17_deprecated_import_paths_still_compile_and_work() {
    let (_database, pool) = database().await;
    let mut batch = Deliveries::of("paths");
    let _: Pushed<'_, '_> = batch.push("a");
    batch.push("a");
    let ClaimedBatch { claim, fresh, .. } = batch.claim(&pool).await.unwrap();
    let claim: Claim<'_, Sqlite> = claim.unwrap();
    claim.commit().await.unwrap();
    assert_eq!(fresh, [0]);

    let windows = Windows::new().default_window(Retain::Forever);
    let report: Report = idem::doctor_with(&pool, &windows).await.unwrap();
    let is_error = |finding: &&Finding| finding.severity == Severity::Error && finding.check == "table";
    assert_eq!(report.findings.iter().find(is_error), None);

    let evidence = idem::testing::Report::default();
    let violations: &[idem::testing::Finding] = evidence.findings();
    assert!(violations.is_empty());
    assert!(has_no_lease::<Sqlite>(None));
}

#[idempotent(key = "key", consumer = "billing")]
async fn plain(tx: &mut Tx<'_, Sqlite>, key: impl idem::Key + Send + Sync) -> sqlx::Result<Vec<String>> {
    Ok(tx.idempotency_keys())
}

#[idempotent(key = "id", consumer = "orders", business_key = "(order, \"charge\")")]
async fn of_action(tx: &mut Tx<'_, Sqlite>, id: Option<&str>, order: u32) -> sqlx::Result<Vec<String>> {
    Ok(tx.idempotency_keys())
}

#[idempotent(key = "id", consumer = "stock", version = "version")]
async fn of_version(tx: &mut Tx<'_, Sqlite>, id: &str, version: i64) -> sqlx::Result<Vec<String>> {
    Ok(tx.idempotency_keys())
}

#[idempotent(key = "id", consumer = "mail", each = "id in ids")]
async fn of_batch(tx: &mut Tx<'_, Sqlite>, ids: Vec<&'static str>) -> sqlx::Result<Vec<String>> {
    assert_eq!(ids.len(), tx.keys().len());
    Ok(tx.idempotency_keys())
}

/// Providers remember these keys, so any other would charge a message that is under way twice. The expected keys are
/// those that 5681659 gives to the same handlers.
#[tokio::test]
async fn p17_idempotency_keys_for_external_calls_are_unchanged_since_the_first_release() {
    let (_database, pool) = database().await;
    let keys = |outcome: sqlx::Result<Outcome<Vec<String>>>| outcome.unwrap().value().unwrap();
    assert_eq!(keys(plain(&pool, "evt-1").await), ["billing:evt-1"]);
    assert_eq!(keys(plain(&pool, ("a|b\\", -7)).await), [r"billing:a\|b\\|-7"]);
    assert_eq!(keys(plain(&pool, [0xab_u8, 1]).await), ["billing:ab01"]);
    assert_eq!(keys(of_action(&pool, Some("req-1"), 8).await), ["orders:|8|charge"]);
    assert_eq!(keys(of_action(&pool, None, 9).await), ["orders:|9|charge"]);
    assert_eq!(keys(of_version(&pool, "a", 3).await), ["stock:a"]);
    let batch = async |ids| of_batch(&pool, ids).await.unwrap().value.unwrap();
    assert_eq!(batch(vec!["b", "a", "b"]).await, ["mail:b", "mail:a"]);
    assert_eq!(batch(vec!["a", "c"]).await, ["mail:c"]);
}

/// A missing partition is still a transient error.
#[tokio::test]
async fn p17_code_that_matches_the_deprecated_no_partition_error_still_compiles() {
    let database = Fixture::<Postgres>::new().await;
    let pool = database.pool(1).await;
    idem::migrate(&pool).await.unwrap();
    sqlx::raw_sql(idem::sql::POSTGRES_BY_DAY).execute(&pool).await.unwrap();
    let delivery = idem::Delivery::of("billing", "a").time(std::time::SystemTime::now());
    let error = delivery.once(&pool, async |_| Ok::<_, Error>(())).await.unwrap_err();
    assert!(
        !matches!(error, Error::NoPartition { .. }) && error.is_transient(),
        "{error:?}"
    );
    let Error::NoDay { day, cause, .. } = error else {
        panic!("{error:?}");
    };
    // Users' own tests may build the old variant.
    assert!(Error::NoPartition { day, cause }.is_transient());
}
