use idem::idempotent;
use sqlx::PgConnection;

// These are the two methods of sqlx's trait that the attribute looks at. The trait itself needs sqlx's feature `any`,
// which the suites leave off, so that they notice if the library depends on it.
trait AnyConnectionBackend {
    async fn commit(&mut self) -> sqlx::Result<()> {
        Ok(())
    }

    fn start_rollback(&mut self) {}
}

impl AnyConnectionBackend for PgConnection {}

#[idempotent(key = "order", consumer = "shipping")]
async fn ship(tx: &mut PgConnection, order: i64) -> anyhow::Result<()> {
    tx.commit().await?;
    Ok(())
}

fn main() {}
