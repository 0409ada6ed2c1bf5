//! A handler with `coalesce` that changes an effect's result, whose type is not `Clone`.

use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::join_all;
use idem::effects::Provider;
use idem::idempotent;
use idem_tests::consuming::database;
use sqlx::PgConnection;

#[derive(serde::Serialize, serde::Deserialize)]
struct Receipt {
    cents: i64,
}

async fn charge() -> std::io::Result<Receipt> {
    tokio::task::yield_now().await;
    Ok(Receipt { cents: 100 })
}

/// Fails for odd ids, which would make the other members of a group run again.
#[idempotent(key = "id", consumer = "fees", retain = "forever", coalesce)]
async fn add_fee(
    tx: &mut PgConnection,
    id: i32,
    totals: &Mutex<Vec<i64>>,
    #[effect(via = "Provider::once()", call = "charge()")] mut receipt: Receipt,
) -> sqlx::Result<()> {
    receipt.cents += 5;
    totals.lock().unwrap().push(receipt.cents);
    sqlx::query("SELECT 1 / (1 - $1 % 2)").bind(id).execute(tx).await?;
    Ok(())
}

#[tokio::test]
async fn a_handler_with_coalesce_runs_alone_if_its_mut_result_is_not_clone() {
    idem::effects::set_namespace("coalescing");
    let (fixture, _) = database().await;
    // With one connection, the calls wait for each other, and would form groups.
    let pool = fixture.pool(1).await;
    idem::coalescing::set_turn_limit(&pool, Duration::from_mins(1));
    let totals = Mutex::default();

    let results = join_all((0..20).map(|id| add_fee(&pool, id, &totals))).await;

    assert_eq!(results.iter().filter(|result| result.is_ok()).count(), 10);
    assert_eq!(totals.into_inner().unwrap(), [105; 20]);
}
