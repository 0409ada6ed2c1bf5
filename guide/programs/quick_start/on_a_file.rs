//! The tutorial's `main.rs` on a SQLite file, without a broker.

mod handlers;

use idem_consume::Inbox;
use sqlx::sqlite::SqlitePoolOptions;

type Db = sqlx::Sqlite;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let pool = SqlitePoolOptions::new().max_connections(1).connect("sqlite:tutorial.db?mode=rwc").await?;
    sqlx::raw_sql(handlers::TABLES).execute(&pool).await?;
    let inbox = Inbox::new(&pool, "payments");
    inbox.migrate().await?;

    let payment = r#"{"id": "p-1", "account": "alice", "amount": 100}"#;
    let payment = idem::Event::bytes("payments.received", "application/json", payment);
    let mut tx = pool.begin().await?;
    inbox.send(&mut tx, "m-1", payment.clone()).await?;
    inbox.send(&mut tx, "m-2", payment).await?; // the producer sends it again
    tx.commit().await?;

    let totals = || sqlx::query_as("SELECT credits, (SELECT count(*) FROM receipts) FROM accounts").fetch_one(&pool);
    let is_done = async { while totals().await.ok() != Some((100, 1)) {} };
    handlers::service(&pool, inbox.consumer()).publish_to(inbox).run_until(is_done).await?;
    println!("100 credits and one receipt");
    Ok(())
}

#[test]
fn credits_once_and_writes_one_receipt() -> anyhow::Result<()> {
    crate::sandbox::in_own_process(|| {
        let directory = tempfile::tempdir()?;
        std::env::set_current_dir(&directory)?;
        main().and_then(|()| main())
    })
}
