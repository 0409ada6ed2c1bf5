//! Follows the remedy of a finding exactly as it is printed, and checks that the finding is gone.

use idem::doctor::{Finding, doctor_with};
use idem::retention::Windows;
use idem_tests::findings::steps;
use sqlx::{AssertSqlSafe, Pool};

use super::db::Db;
use super::pruner::WEEK;

/// The finding whose text contains `what`.
pub(crate) async fn find(pool: &Pool<Db>, what: &str) -> Finding {
    let report = doctor_with(pool, &Windows::new().default_window(WEEK)).await.unwrap();
    let finding = report.findings.iter().find(|finding| finding.what.contains(what));
    finding.unwrap_or_else(|| panic!("{what}: {report}")).clone()
}

/// Runs the remedy's statements and `idem migrate`. If the faulty table takes a claim, that has to survive unchanged.
pub(crate) async fn follow(pool: &Pool<Db>, finding: &Finding) {
    let steps = steps(finding);
    assert!(!steps.is_empty(), "nothing to be done: {finding}");
    let insert = "INSERT INTO processed_messages (consumer, message_id, version, result) VALUES ('remedy', 'Größe|7', 3, '\"é\"')";
    // A remedy for a second table of claims drops that table.
    let has_claim = finding.check != "search-path"
        && sqlx::raw_sql(insert).execute(pool).await.is_ok()
        && count_claims(pool).await == 1;
    for step in steps {
        if step.starts_with("idem::migrate(") || step == "idem migrate" {
            let migrated = idem::migrate(pool).await;
            migrated.unwrap_or_else(|error| panic!("{finding}: {error}"));
            continue;
        }
        let done = sqlx::raw_sql(AssertSqlSafe(step.to_owned())).execute(pool).await;
        done.unwrap_or_else(|error| panic!("{finding}: {step}: {error}"));
    }
    if has_claim {
        assert_eq!(count_claims(pool).await, 1, "{finding}");
        let delete = sqlx::raw_sql("DELETE FROM processed_messages WHERE consumer = 'remedy'");
        delete.execute(pool).await.unwrap();
    }
}

async fn count_claims(pool: &Pool<Db>) -> i64 {
    let select = "SELECT count(*) FROM processed_messages \
        WHERE consumer = 'remedy' AND message_id = 'Größe|7' AND version = 3 AND result = '\"é\"'";
    let count = sqlx::query_scalar(select).persistent(false).fetch_one(pool).await;
    count.unwrap_or(0)
}

pub(crate) async fn assert_gone(pool: &Pool<Db>, finding: &Finding) {
    let windows = Windows::new().default_window(WEEK);
    let report = doctor_with(pool, &windows).await.unwrap();
    let is_it = |other: &Finding| other.place() == finding.place();
    assert!(!report.findings.iter().any(is_it), "{finding}\n\n{report}");
}
