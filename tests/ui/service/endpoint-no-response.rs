#![allow(unused)]
use idem_axum::{IdempotencyKey, Reply, endpoint};

#[idem::idempotent(key = "request.of(1)", consumer = "payments")]
async fn pay(tx: &mut sqlx::PgConnection, request: IdempotencyKey) -> anyhow::Result<u32> {
    todo!()
}

fn routes(pool: &sqlx::PgPool) -> axum::Router {
    axum::Router::new().route("/payments", axum::routing::post(endpoint(pool, pay)))
}

fn main() {}
