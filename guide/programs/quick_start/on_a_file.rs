//! The tutorial's `main.rs` on a SQLite file, without a broker, and the test that the chapter on testing shows.
#![expect(dead_code, reason = "`main` runs until it gets a signal")]

mod handlers;

use axum::{Router, routing::get};
use idem::prelude::*;
use sqlx::sqlite::SqlitePoolOptions;

type Db = Sqlite;

fn service(pool: &sqlx::Pool<Db>, secret: &str) -> anyhow::Result<Service<Db>> {
    let app = Router::new().route("/accounts/{name}", get(handlers::account)).with_state(pool.clone());
    Ok(Service::new(pool, "tutorial")
        .webhook("/webhooks", Webhook::standard(secret)?.name("bank")?)
        .on("bank:payment.received", handlers::credit)
        .on("payment.credited", handlers::receipt)
        .serve("127.0.0.1:8080", app))
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().init();
    let pool = SqlitePoolOptions::new().max_connections(1).connect("sqlite:tutorial.db?mode=rwc").await?;
    sqlx::raw_sql(handlers::TABLES).execute(&pool).await?;
    let secret = std::env::var("WEBHOOK_SECRET")?;
    Ok(service(&pool, &secret)?.admin("127.0.0.1:9090").run().await?)
}

#[test]
fn credits_once_and_writes_one_receipt() -> anyhow::Result<()> {
    crate::sandbox::in_own_process(send_twice)
}

#[tokio::main]
async fn send_twice() -> anyhow::Result<()> {
    use idem::service::Harness;

    let pool = sqlx::SqlitePool::connect("sqlite::memory:").await?;
    sqlx::raw_sql(handlers::TABLES).execute(&pool).await?;
    let mut app = Harness::new(move || service(&pool, "whsec_dGVzdA==").expect("a valid secret")).await;

    let payment = r#"{"account": "alice", "amount": 100}"#;
    for _ in 0..2 {
        app.send("msg-1", Event::bytes("bank:payment.received", "application/json", payment)).await;
        app.settle().await;
    }

    let response = app.request(axum::http::Request::get("/accounts/alice").body("")?).await;
    assert_eq!(response.body(), "credits: 100, receipts: 1\n");
    Ok(())
}
