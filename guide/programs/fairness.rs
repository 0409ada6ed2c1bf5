//! The settings that the chapter on slow handlers shows.

use std::time::Duration;

use idem::prelude::*;

#[idempotent(key = "id", consumer = "exports", timeout = "10m")]
async fn export(tx: &mut Tx<Postgres>, id: MessageId) -> anyhow::Result<()> {
    add(tx, 100).await
}

#[idempotent(key = "id", consumer = "books")]
async fn book(tx: &mut Tx<Postgres>, id: MessageId) -> anyhow::Result<()> {
    add(tx, 10).await
}

#[idempotent(key = "id", consumer = "mails")]
async fn mail(tx: &mut Tx<Postgres>, id: MessageId) -> anyhow::Result<()> {
    add(tx, 1).await
}

async fn add(tx: &mut sqlx::PgConnection, credits: i64) -> anyhow::Result<()> {
    sqlx::query("UPDATE accounts SET credits = credits + $1").bind(credits).execute(tx).await?;
    Ok(())
}

fn service(pool: &sqlx::PgPool) -> Service<Postgres> {
    let service = Service::new(pool, "shop")
        .on("invoice.paid", book)
        .on("export.requested", export)
        .on_lagging("invoice.paid", mail)
        .timeout(Duration::from_secs(30))
        .limit_of(export, 2)
        .rate_of(mail, 10, Duration::from_secs(1));
    service.waive("shared-consumer")
}

#[test]
fn a_service_with_settings_for_single_handlers_calls_each_of_them() -> anyhow::Result<()> {
    crate::sandbox::in_own_process(send_each_type)
}

#[tokio::main]
async fn send_each_type() -> anyhow::Result<()> {
    let sandbox = crate::sandbox::open().await?;
    let pool = sandbox.pool.clone();
    let mut app = idem::service::Harness::new(move || service(&pool)).await;
    app.send("m-1", Event::new("invoice.paid", &())).await;
    app.send("m-2", Event::new("export.requested", &())).await;
    app.settle().await;
    drop(app);
    sandbox.close_with(111).await
}
