//! Groups of `coalesce` on all nodes at once.

use futures_util::future::join_all;
use idem::idempotent;
use sqlx::MySqlConnection;

use crate::Failed;
use crate::cluster::{same_everywhere, turn};

/// Returns whether it sees more claims than effects, as it does only in a group.
#[idempotent(key = "message", consumer = "groups", coalesce)]
async fn bill(tx: &mut MySqlConnection, message: i64) -> Result<bool, Failed> {
    let insert = sqlx::query("INSERT INTO effects (message) VALUES (?)");
    insert.bind(message).execute(&mut *tx).await?;
    let is_in_group = "SELECT (SELECT COUNT(*) FROM processed_messages) > (SELECT COUNT(*) FROM effects)";
    Ok(sqlx::query_scalar(is_in_group).fetch_one(tx).await?)
}

/// Every node gets every message, so groups abort each other.
#[tokio::test]
async fn p2_groups_on_all_nodes_at_once() {
    const MESSAGES: i64 = 240;
    let cluster = turn().await;
    let pools = cluster.tables(1).await;
    let mut in_groups = 0;
    for first in (0..MESSAGES).step_by(8) {
        let deliveries = pools
            .iter()
            .flat_map(|pool| (first..first + 8).map(move |it| (pool, it)));
        let outcomes = join_all(deliveries.map(async |(pool, message)| {
            loop {
                match bill(pool, message).await {
                    Ok(outcome) => return outcome,
                    Err(error) => assert!(idem::is_transient(&error), "{error:?}"),
                }
            }
        }));
        let outcomes = outcomes.await;
        assert!(
            outcomes.iter().filter(|it| it.is_processed()).count() <= 8,
            "{outcomes:?}"
        );
        in_groups += outcomes
            .iter()
            .filter(|it| **it == idem::Outcome::Processed(true))
            .count();
    }
    assert!(in_groups > 0, "no group has formed");
    let rows = same_everywhere(&pools, "SELECT message FROM effects ORDER BY message").await;
    assert_eq!(rows, (0..MESSAGES).collect::<Vec<_>>());
}
