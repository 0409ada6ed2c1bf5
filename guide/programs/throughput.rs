//! Workers, single statements and the memory.

use std::time::Duration;

use idem::{Outcome, idempotent};
use sqlx::PgConnection;

#[idempotent(key = "id", consumer = "throughput")]
async fn credit(tx: &mut PgConnection, id: &str) -> sqlx::Result<()> {
    sqlx::query("UPDATE accounts SET credits = credits + 10").execute(tx).await?;
    Ok(())
}

#[tokio::test]
async fn each_way_credits_once() -> anyhow::Result<()> {
    let db = crate::sandbox::open().await?;
    let pool = db.pool.clone();
    idem::migrate(&pool).await?;

    let mut worker = idem::Worker::new(&pool);
    for id in ["evt-1", "evt-2", "evt-1"] {
        match credit(&mut worker, id).await {
            Ok(_) => println!("acknowledge {id}"),
            Err(error) => println!("redeliver {id}: {error}"), // the worker stays usable
        }
    }

    let update = sqlx::query("UPDATE accounts SET credits = credits + $1 WHERE id = 1 AND {fresh}");
    let delivery = idem::Delivery::of("billing", "evt-3");
    let outcome = delivery.execute(&mut worker, update.bind(10)).await?;
    assert_eq!(outcome, Outcome::Processed(1)); // the number of rows

    let memory = idem::Memory::new(&pool, 100_000, Duration::from_secs(30));
    assert!(credit(&memory, "evt-4").await?.is_processed());
    assert!(credit(&memory, "evt-4").await?.is_duplicate());
    db.close_with(40).await
}
