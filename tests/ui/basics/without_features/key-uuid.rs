use idem::idempotent;
use sqlx::SqliteConnection;

#[idempotent(key = "id", consumer = "billing")]
async fn add_credits(_tx: &mut SqliteConnection, id: uuid::Uuid) -> Result<(), sqlx::Error> {
    Ok(())
}

fn main() {}
