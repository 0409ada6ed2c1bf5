//! The programs of the chapter on web processes and workers.
#![expect(dead_code, reason = "the suite `replicas` runs such programs as processes")]

use idem::prelude::*;
use sqlx::PgPool;

#[idempotent(key = "id", consumer = "workers-book", retain = "forever")]
async fn book(tx: &mut Tx<'_, Postgres>, MessageId(id): MessageId) -> anyhow::Result<()> {
    tx.publish(Event::new("invoice.booked", &id))?;
    Ok(())
}

#[idempotent(key = "id", consumer = "workers-report", retain = "forever")]
async fn report(tx: &mut Tx<'_, Postgres>, MessageId(id): MessageId) -> anyhow::Result<()> {
    sqlx::query("INSERT INTO reports (tick) VALUES ($1)").bind(&id).execute(tx).await?;
    Ok(())
}

#[idempotent(key = "id", consumer = "workers-render", retain = "forever")]
async fn render(tx: &mut Tx<'_, Postgres>, id: MessageId, Json(invoice): Json<String>) -> anyhow::Result<()> {
    sqlx::query("INSERT INTO documents (invoice) VALUES ($1)").bind(invoice).execute(tx).await?;
    Ok(())
}

async fn one_binary(pool: PgPool, secret: &str, app: axum::Router) -> anyhow::Result<()> {
    let mut service = Service::new(&pool, "shop")
        .on("stripe:invoice.paid", book)
        .ignore("stripe:#")
        .on("nightly", report)
        .schedule("nightly", "0 3 * * *");

    if std::env::var("ROLE")? == "web" {
        service = service
            .webhook("/stripe", Webhook::stripe(secret)?)
            .serve("0.0.0.0:8080", app)
            .consume_elsewhere();
    }
    service.run().await?;
    Ok(())
}

async fn second_kind(pool: PgPool) -> anyhow::Result<()> {
    let service = Service::new(&pool, "shop")
        .inbox("pdfs")
        .on("pdf.render", render)
        .relay_elsewhere();
    Ok(service.run().await?)
}

fn first_kind(pool: &PgPool) -> Service<Postgres, Inbox<Postgres>> {
    Service::new(pool, "shop")
        .state(Inbox::new(pool, "pdfs"))
        .on("invoice.booked", order_pdf)
}

#[idempotent(key = "id", consumer = "order-pdf")]
async fn order_pdf(
    tx: &mut Tx<Postgres>,
    MessageId(id): MessageId,
    Json(invoice): Json<String>,
    State(pdfs): State<Inbox<Postgres>>,
) -> anyhow::Result<()> {
    pdfs.send(tx, &id, Event::new("pdf.render", &invoice)).await?;
    Ok(())
}
