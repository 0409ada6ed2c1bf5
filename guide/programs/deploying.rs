//! The programs of the chapter on deploying.
#![expect(dead_code, reason = "the suite `declarations` runs such programs in two builds")]

use idem::{Event, Tx, idempotent};
use idem::service::{Json, MessageId, Service};
use sqlx::Postgres;

fn accepting(service: Service<Postgres>) -> Service<Postgres> {
    service.accept("billing:3f9a1c2e7b40")
}

async fn check_or_run(service: Service<Postgres>) -> anyhow::Result<()> {
    if std::env::args().any(|argument| argument == "--check") {
        for warning in service.check_declarations().await? {
            eprintln!("{warning}");
        }
        return Ok(());
    }
    Ok(service.run().await?)
}

#[idempotent(key = "id", consumer = "deploying-book", retain = "forever")]
async fn book(tx: &mut Tx<'_, Postgres>, MessageId(id): MessageId) -> anyhow::Result<()> {
    tx.publish(Event::new("order.booked", &id))?;
    Ok(())
}

#[idempotent(key = "order", consumer = "deploying-mail", retain = "forever")]
async fn mail(tx: &mut Tx<'_, Postgres>, Json(order): Json<String>) -> anyhow::Result<()> {
    let queue = sqlx::query("INSERT INTO mails (order_id) VALUES ($1)");
    queue.bind(&order).execute(&mut *tx).await?;
    Ok(())
}

fn safe_split(service: Service<Postgres>) -> Service<Postgres> {
    service.on("order.paid", book).on_lagging("order.booked", mail)
}
