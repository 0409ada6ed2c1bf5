//! `coalesce` on all nodes at once.

use futures_util::future::join_all;
use idem::{Outcome, idempotent};
use sqlx::MySqlConnection;

use crate::Failed;
use crate::cluster::{same_everywhere, turn};

/// Returns whether it sees more claims than effects, as it does only in a group. The server can answer NULL if Galera aborts the
/// transaction during that query, so such an answer must never be committed.
#[idempotent(
    key = "message",
    consumer = "groups",
    allow_shared_consumer,
    coalesce,
    isolation = "read committed"
)]
async fn bill(tx: &mut MySqlConnection, message: i64) -> Result<Option<bool>, Failed> {
    let insert = sqlx::query("INSERT INTO effects (message) VALUES (?)");
    insert.bind(message).execute(&mut *tx).await?;
    let is_in_group = "SELECT (SELECT COUNT(*) FROM processed_messages) > (SELECT COUNT(*) FROM effects)";
    Ok(sqlx::query_scalar(is_in_group).fetch_one(tx).await?)
}

/// The limit: a group is an XA transaction, which Galera refuses. Its deliveries run alone, and each message applies once.
#[tokio::test]
async fn limit_shared_transactions_are_not_used_on_galera() {
    const MESSAGES: i64 = 32;
    let cluster = turn().await;
    let pools = cluster.tables(1).await;
    let refusal = sqlx::raw_sql("XA START 'x'").execute(&pools[0]).await.unwrap_err();
    assert!(refusal.to_string().contains("Galera"), "{refusal}");
    let findings = idem::doctor(&pools[0]).await.unwrap().findings;
    assert!(
        findings
            .iter()
            .any(|finding| finding.check == "coalesce" && finding.what.contains("Galera")),
        "{findings:?}"
    );
    let deliveries = pools
        .iter()
        .flat_map(|pool| (0..MESSAGES).map(move |message| (pool, message)));
    let outcomes = join_all(deliveries.map(async |(pool, message)| {
        loop {
            match bill(pool, message).await {
                Ok(outcome) => return outcome,
                Err(error) => assert!(idem::is_transient(&error), "{error:?}"),
            }
        }
    }));
    let outcomes = outcomes.await;
    assert!(!outcomes.contains(&Outcome::Processed(Some(true))));
    assert!(!outcomes.contains(&Outcome::Processed(None)));
    let rows = same_everywhere(&pools, "SELECT message FROM effects ORDER BY message").await;
    assert_eq!(rows, (0..MESSAGES).collect::<Vec<_>>());
}
