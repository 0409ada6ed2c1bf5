//! Things that have the name of the table of claims, and are something else.

use idem_tests::findings::Place;

use super::pruner::{assert_migrate_agrees, table};
use super::remedy;

pub(crate) async fn walk() -> Vec<Place> {
    let mut walked = Vec::new();
    for (sql, what) in [
        (
            "DROP TABLE processed_messages; CREATE TABLE processed_messages (id int)",
            "was not created by idem",
        ),
        (
            "ALTER TABLE processed_messages RENAME TO claims; CREATE VIEW processed_messages AS SELECT * FROM claims",
            "is a view",
        ),
    ] {
        let (_fixture, pool) = table(1).await;
        sqlx::raw_sql(sql).execute(&pool).await.unwrap();
        let mut finding = remedy::find(&pool, what).await;
        assert_migrate_agrees(&pool, &finding).await;
        // The remedy leaves the name of the table to its owner.
        finding.remedy = finding.remedy.replace('…', "claims");
        remedy::follow(&pool, &finding).await;
        remedy::assert_gone(&pool, &finding).await;
        walked.push(finding.place());
    }
    walked
}
