//! The chapter on the inbox. It is only compiled; the suite `inbox` runs such services.
#![expect(dead_code, reason = "these programs run until they get a signal")]

use std::time::{Duration, SystemTime};

use idem::consumer::{Broker, Consumer};
use idem::prelude::*;
use idem::service::Waiting;
use sqlx::PgPool;

#[derive(serde::Deserialize, serde::Serialize)]
struct Invoice { id: String }

#[idempotent(key = "invoice.id", consumer = "reminders")]
async fn issued(tx: &mut Tx<Postgres>, Json(invoice): Json<Invoice>, inbox: Inbox<Postgres>) -> anyhow::Result<()> {
    let reminder = Event::new("remind", &invoice.id).delay(Duration::from_hours(72));
    inbox.send(tx, &format!("remind-{}", invoice.id), reminder).await?;
    Ok(())
}

#[idempotent(key = "invoice.id", consumer = "books")]
async fn book(tx: &mut Tx<Postgres>, Json(invoice): Json<Invoice>, inbox: Inbox<Postgres>) -> anyhow::Result<()> {
    let was_in_time = inbox.cancel(tx, &format!("remind-{}", invoice.id)).await?;
    tracing::info!(was_in_time);
    Ok(())
}

#[idempotent(key = "id", consumer = "mails")]
async fn mail(tx: &mut Tx<Postgres>, MessageId(id): MessageId) -> anyhow::Result<()> {
    sqlx::query("INSERT INTO mails VALUES ($1)").bind(&id).execute(tx).await?;
    Ok(())
}

async fn postpone(tx: &mut sqlx::PgConnection, inbox: &Inbox<Postgres>, id: String, time: SystemTime) -> anyhow::Result<()> {
    let reminder = Event::new("remind", &id).not_before(time);
    let was_moved = inbox.reschedule(tx, &id, time).await?;
    let is_new = inbox.send_if_new(tx, &id, reminder, "mails").await?;
    anyhow::ensure!(was_moved || is_new, "the reminder has already been sent");
    Ok(())
}

async fn send_a_job(pool: &PgPool, invoice: Invoice) -> anyhow::Result<()> {
    let mut tx = idem::begin(pool).await?;
    let inbox = Inbox::new(pool, "billing-production");
    inbox.send(&mut tx, "invoice-17", Event::new("invoice.issued", &invoice)).await?;
    tx.commit().await?;
    Ok(())
}

async fn without_a_broker(pool: PgPool) -> anyhow::Result<()> {
    let service = Service::new(&pool, "billing-production")
        .on("invoice.issued", issued)
        .on("invoice.paid", book)
        .on_lagging("invoice.paid", mail)
        .on("nightly", mail)
        .schedule("nightly", "CRON_TZ=Europe/Berlin 0 3 * * *");
    Ok(service.run().await?)
}

fn long_form(pool: &PgPool, stripe: Webhook, queue: impl Broker) -> Service<Postgres> {
    let inbox = Inbox::new(pool, "payments");
    let app = axum::Router::new().route("/stripe", inbox.webhook(stripe));
    Service::new(pool, "shop")
        .consume(inbox.consumer().on("invoice.paid", book))
        .consume(Consumer::new("orders", queue, Id::Producer).on("invoice.issued", mail))
        .publish_to(inbox)
        .serve("0.0.0.0:8080", app)
}

fn short_form(pool: &PgPool, stripe: Webhook, queue: impl Broker) -> Service<Postgres> {
    Service::new(pool, "shop")
        .inbox("payments")
        .webhook("/stripe", stripe.unnamed())
        .broker_with(Consumer::new("orders", queue, Id::Producer))
        .on("invoice.paid", book)
        .on("invoice.issued", mail)
        .serve("0.0.0.0:8080", ())
}

fn behind(queue: impl Broker) -> Consumer {
    let consumer = Consumer::new("billing", queue, Id::Producer).wait_in_inbox(Waiting::new());
    consumer.timeout(Duration::from_mins(1))
}
