//! The tutorial's `main.rs` on SQLite and the broker in memory.

mod handlers;

use idem_consume::testing::InMemory;
use sqlx::sqlite::SqlitePoolOptions;

type Db = sqlx::Sqlite;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let pool = SqlitePoolOptions::new().max_connections(1).connect("sqlite::memory:").await?;
    sqlx::raw_sql(handlers::TABLES).execute(&pool).await?;

    let broker = InMemory::new();
    let payment = r#"{"id": "p-1", "account": "alice", "amount": 100}"#;
    broker.publish_to("payments.received", "m-1", &[], payment);
    broker.publish_to("payments.received", "m-2", &[], payment); // the producer sends it again

    let service = handlers::service(&pool, broker.clone()).publish_to(broker.clone());
    service.run_until_settled(&broker).await?;

    let totals = sqlx::query_as("SELECT credits, (SELECT count(*) FROM receipts) FROM accounts");
    assert_eq!(totals.fetch_one(&pool).await.ok(), Some((100, 1)));
    println!("100 credits and one receipt");
    Ok(())
}

#[test]
fn credits_once_and_writes_one_receipt() -> anyhow::Result<()> {
    crate::sandbox::in_own_process(main)
}
