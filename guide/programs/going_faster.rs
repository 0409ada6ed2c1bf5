//! A batch handler, workers, single statements and the memory.

use std::time::Duration;

use idem::consumer::{Consumer, Id};
use idem::consumer::testing::InMemory;
use idem::prelude::*;
use sqlx::PgConnection;

#[derive(serde::Deserialize)]
struct Click { account: i64 }

#[idempotent(each = "(id, _) in clicks", key = "id.0", consumer = "totals")]
async fn count(tx: &mut PgConnection, clicks: Vec<(MessageId, Json<Click>)>) -> sqlx::Result<()> {
    let accounts: Vec<i64> = clicks.iter().map(|(_, Json(click))| click.account).collect();
    let sql = "UPDATE accounts SET credits = credits + sums.clicks
        FROM (SELECT id, count(*) AS clicks FROM unnest($1) AS id GROUP BY id ORDER BY id) AS sums
        WHERE accounts.id = sums.id";
    sqlx::query(sql).bind(accounts).execute(tx).await?;
    Ok(())
}

#[test]
fn a_batch_handler_counts_each_click_once() -> anyhow::Result<()> {
    #[tokio::main]
    async fn program() -> anyhow::Result<()> {
        let db = crate::sandbox::open().await?;
        let broker = InMemory::new();
        for number in 0..100 {
            broker.publish_to("clicked", &(number % 70).to_string(), &[], r#"{"account": 1}"#);
        }
        let routes = Consumer::new("clicks", broker.clone(), Id::Producer).on("clicked", count);
        let service = Service::new(&db.pool, "guide").waive("durability").waive("growth").waive("shared-consumer");
        Box::pin(service.consume(routes).run_until_settled(&broker)).await?;
        db.close_with(70).await
    }
    crate::sandbox::in_own_process(program)
}

#[idempotent(key = "id", consumer = "throughput")]
async fn credit(tx: &mut PgConnection, id: &str) -> sqlx::Result<()> {
    sqlx::query("UPDATE accounts SET credits = credits + 10").execute(tx).await?;
    Ok(())
}

#[tokio::test]
async fn workers_a_worker_a_single_statement_and_the_cache_each_credit_once() -> anyhow::Result<()> {
    let db = crate::sandbox::open().await?;
    let pool = db.pool.clone();
    idem::migrate(&pool).await?;

    let workers = idem::delivery::Workers::new(&pool, 8); // holds at most 8 connections
    let outcome = credit(workers.clone(), "evt-0").await?;
    assert!(outcome.is_processed());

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
    db.close_with(50).await
}
