use idem::{Event, idempotent};
use sqlx::PgConnection;

#[idempotent(key = "id", consumer = "billing")]
async fn bill(tx: &mut PgConnection, id: u32) -> Result<(), idem::Error> {
    tx.publish(Event::new("billed", &id))?;
    Ok(())
}

fn main() {}
