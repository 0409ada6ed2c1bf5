//! The chapter on the inbox. It is only compiled; the suite `inbox` runs such services.
#![expect(dead_code, reason = "these programs run until they get a signal")]

use std::time::{Duration, SystemTime};

use idem::{Event, Tx, idempotent};
use idem_consume::inbox::{Waiting, Webhook};
use idem_consume::service::{Json, MessageId, State};
use idem_consume::{Broker, Consumer, Id, Inbox, Service};
use sqlx::{PgPool, Postgres};

#[derive(serde::Deserialize)]
struct Invoice { id: String }

#[idempotent(key = "invoice.id", consumer = "reminders", attempts = 5, retain = "forever")]
async fn issued(tx: &mut Tx<'_, Postgres>, Json(invoice): Json<Invoice>, State(inbox): State<Inbox<Postgres>>) -> anyhow::Result<()> {
    let reminder = Event::new("remind", &invoice.id).not_before(SystemTime::now() + Duration::from_hours(72));
    inbox.send(tx, &format!("remind-{}", invoice.id), reminder).await?;
    Ok(())
}

#[idempotent(key = "invoice.id", consumer = "books", attempts = 5, retain = "forever")]
async fn book(tx: &mut Tx<'_, Postgres>, Json(invoice): Json<Invoice>, State(inbox): State<Inbox<Postgres>>) -> anyhow::Result<()> {
    let was_in_time = inbox.cancel(tx, &format!("remind-{}", invoice.id)).await?;
    tracing::info!(was_in_time);
    Ok(())
}

#[idempotent(key = "id", consumer = "mails", attempts = 5, retain = "forever")]
async fn mail(tx: &mut Tx<'_, Postgres>, MessageId(id): MessageId) -> anyhow::Result<()> {
    sqlx::query("INSERT INTO mails VALUES ($1)").bind(&id).execute(&mut **tx).await?;
    Ok(())
}

async fn postpone(tx: &mut sqlx::PgConnection, inbox: &Inbox<Postgres>, id: String, time: SystemTime) -> anyhow::Result<()> {
    let reminder = Event::new("remind", &id).not_before(time);
    let was_moved = inbox.reschedule(tx, &id, time).await?;
    let is_new = inbox.send_if_new(tx, &id, reminder, "mails").await?;
    anyhow::ensure!(was_moved || is_new, "the reminder has already been sent");
    Ok(())
}

async fn without_a_broker(pool: PgPool, secret: String) -> anyhow::Result<()> {
    let inbox = Inbox::new(&pool, "billing");
    let routes = inbox.consumer().on("invoice.paid", book).on_lagging("invoice.paid", mail).on("nightly", mail);
    let service = Service::new(&pool, "billing-production")
        .state(inbox.clone())
        .consume(routes)
        .publish_to(inbox.clone())
        .schedule("nightly", "CRON_TZ=Europe/Berlin 0 3 * * *");

    let stripe = Webhook::stripe(&secret)?.key("/data/object/customer")?;
    let app = axum::Router::new().route("/stripe", inbox.webhook(stripe));
    service.serve("0.0.0.0:8080", app).run().await?;
    Ok(())
}

fn behind(queue: impl Broker) -> Consumer {
    let consumer = Consumer::new("billing", queue, Id::Producer).wait_in_inbox(Waiting::new());
    consumer.timeout(Duration::from_mins(1))
}
