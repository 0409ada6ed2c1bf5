//! The tutorial's `main.rs` on PostgreSQL and NATS. It is only compiled; the suites `inbox` and `shop` run such services.
#![expect(dead_code, reason = "this program runs until it gets a signal")]

mod handlers;

use axum::{Router, routing::get};
use idem::nats::{Nats, Stream};
use idem::prelude::*;

type Db = Postgres;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().init();
    let pool = sqlx::PgPool::connect(&std::env::var("DATABASE_URL")?).await?;
    sqlx::raw_sql(handlers::TABLES).execute(&pool).await?;
    let secret = std::env::var("WEBHOOK_SECRET")?;
    let nats = std::env::var("NATS_URL")?;

    let app = Router::new().route("/accounts/{name}", get(handlers::account)).with_state(pool.clone());
    let service = Service::new(&pool, "tutorial")
        .webhook("/webhooks", Webhook::standard(&secret)?.name("bank")?)
        .on("bank:payment.received", handlers::credit)
        .on("payment.credited", handlers::receipt)
        .publish_to(Nats::new(&nats))
        .broker(Stream::new(&nats, "payments", "tutorial").declare(["payment.>"]), Id::Event)
        .serve("127.0.0.1:8080", app);
    Ok(service.admin("127.0.0.1:9090").run().await?)
}
