#![allow(unused)]
use idem_axum::{IdempotencyKey, Reply, endpoint};

static COUNT: std::sync::Mutex<u32> = std::sync::Mutex::new(0);

#[idem::idempotent(key = "request.of(1)", consumer = "payments")]
async fn pay(tx: &mut sqlx::PgConnection, request: IdempotencyKey) -> anyhow::Result<Reply<u32>> {
    let count = COUNT.lock().unwrap();
    sqlx::query("SELECT 1").execute(tx).await?;
    todo!()
}

fn routes(pool: &sqlx::PgPool) -> axum::Router {
    axum::Router::new().route("/payments", axum::routing::post(endpoint(pool, pay)))
}

fn main() {}
