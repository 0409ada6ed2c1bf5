use idem::idempotent;

#[idempotent(key = "id", consumer = "billing")]
async fn paid(_: &mut sqlx::PgConnection, id: &str) -> Result<(), Box<dyn std::error::Error>> {
    Ok(())
}

fn spawn(_: impl Future + Send) {}

fn consume(pool: sqlx::PgPool) {
    spawn(async move { paid(&pool, "a").await.is_ok() });
}

fn main() {}
