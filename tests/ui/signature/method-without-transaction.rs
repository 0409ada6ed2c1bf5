use idem::idempotent;

struct Billing {
    pool: sqlx::PgPool,
}

impl Billing {
    #[idempotent(key = "id", consumer = "billing")]
    async fn paid(&self, id: &str) -> sqlx::Result<()> {
        sqlx::query("UPDATE accounts SET credits = credits + 1").execute(&self.pool).await?;
        Ok(())
    }
}

fn main() {}
