use idem::idempotent;
use sqlx::PgConnection;

#[idempotent(key = "topic/partition-offset", consumer = "mixed")]
async fn mixed(_: &mut PgConnection, topic: i64, partition: i64, offset: i64) -> sqlx::Result<()> {
    Ok(())
}

// Nothing below gets a message.

#[idempotent(key = "(time - start) / period", consumer = "in_brackets")]
async fn in_brackets(_: &mut PgConnection, time: i64, start: i64, period: i64) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "time / 60 - start", consumer = "with_a_number")]
async fn with_a_number(_: &mut PgConnection, time: i64, start: i64) -> sqlx::Result<()> {
    Ok(())
}

fn main() {}
