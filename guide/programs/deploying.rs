//! The programs of the chapter on deploying.
#![expect(dead_code, reason = "the suite `declarations` runs such programs in two builds")]

use idem::{Event, Tx, idempotent};
use idem::service::{Inbox, Json, MessageId, Router, Service};
use sqlx::{PgPool, Postgres};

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

async fn without_a_service(pool: &PgPool) -> anyhow::Result<()> {
    idem::migrate(pool).await?;
    idem::declare(pool, "shop-production").await?;
    Ok(())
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

fn safe_split(inbox: &Inbox<Postgres>) -> Router<Postgres> {
    inbox.consumer().on("order.paid", book).on_lagging("order.booked", mail)
}
