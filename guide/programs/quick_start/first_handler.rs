//! The README's first handler, as a whole `main.rs`.

use idem::{Outcome, idempotent};
use sqlx::{SqliteConnection, sqlite::SqlitePoolOptions};

struct OrderPaid { id: String, amount: i64 }

#[idempotent(key = "event.id", consumer = "billing")]
async fn credit(tx: &mut SqliteConnection, event: &OrderPaid) -> sqlx::Result<i64> {
    sqlx::query_scalar("UPDATE account SET credits = credits + $1 RETURNING credits")
        .bind(event.amount).fetch_one(tx).await
}

#[tokio::main]
async fn main() -> sqlx::Result<()> {
    let pool = SqlitePoolOptions::new().max_connections(1).connect("sqlite::memory:").await?;
    idem::migrate(&pool).await?; // creates the table `processed_messages`
    sqlx::raw_sql("CREATE TABLE account AS SELECT CAST(0 AS bigint) AS credits").execute(&pool).await?;

    let event = OrderPaid { id: "evt-1".into(), amount: 100 };
    assert_eq!(credit(&pool, &event).await?, Outcome::Processed(100));
    assert_eq!(credit(&pool, &event).await?, Outcome::Duplicate);
    println!("delivered twice, credited once");
    Ok(())
}

#[test]
fn the_first_handler_credits_a_repeated_message_once() -> sqlx::Result<()> {
    main()
}
