//! The chapter on jobs. It is only compiled; the suite `inbox` runs such services.
#![expect(dead_code, reason = "these programs run until they get a signal")]

use std::time::Duration;

use idem::prelude::*;

async fn send_a_job(pool: &sqlx::PgPool, invoice: &Invoice) -> anyhow::Result<()> {
    let inbox = Inbox::new(pool, "billing-production"); // the service's namespace
    let mut tx = idem::begin(pool).await?;
    inbox.send(&mut tx, &format!("issued-{}", invoice.id), Event::new("invoice.issued", invoice)).await?;
    tx.commit().await?;
    Ok(())
}

#[derive(serde::Deserialize, serde::Serialize)]
pub(crate) struct Invoice { id: String }

#[idempotent(key = "invoice.id", consumer = "reminders")]
async fn issued(tx: &mut Tx<Postgres>, Json(invoice): Json<Invoice>, inbox: Inbox<Postgres>) -> anyhow::Result<()> {
    let reminder = Event::new("remind", &invoice.id).delay(Duration::from_hours(72));
    inbox.send(tx, &format!("remind-{}", invoice.id), reminder).await?;
    Ok(())
}

#[idempotent(key = "invoice.id", consumer = "books")]
pub(crate) async fn book(tx: &mut Tx<Postgres>, Json(invoice): Json<Invoice>, inbox: Inbox<Postgres>) -> anyhow::Result<()> {
    let was_in_time = inbox.cancel(tx, &format!("remind-{}", invoice.id)).await?;
    tracing::info!(was_in_time);
    Ok(())
}

#[idempotent(key = "id", consumer = "mails")]
pub(crate) async fn mail(tx: &mut Tx<Postgres>, MessageId(id): MessageId) -> anyhow::Result<()> {
    sqlx::query("INSERT INTO mails VALUES ($1)").bind(&id).execute(tx).await?;
    Ok(())
}

async fn without_a_broker(pool: sqlx::PgPool) -> anyhow::Result<()> {
    let service = Service::new(&pool, "billing-production")
        .on("invoice.issued", issued)
        .on("invoice.paid", book)
        .on_lagging("invoice.paid", mail)
        .on("remind", mail)
        .on("nightly", mail)
        .schedule("nightly", "CRON_TZ=Europe/Berlin 0 3 * * *");
    Ok(service.run().await?)
}
