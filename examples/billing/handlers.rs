//! The handlers of messages.

use axum::http::StatusCode;
use idem::prelude::*;
use serde::Deserialize;

use super::Db;
use super::world::{Charge, Charged, Debt, InvoiceId, MAIL, Providers};

type Connection = <Db as sqlx::Database>::Connection;

#[derive(Deserialize)]
pub(super) struct Transfer {
    #[serde(flatten)]
    to: InvoiceId,
    cents: u32,
}

#[idempotent(key = "id", consumer = "transfers", redelivery = "3d", retain = "30d")]
pub(super) async fn book(
    tx: &mut Tx<Db>,
    MessageId(id): MessageId,
    Json(transfer): Json<Transfer>,
) -> sqlx::Result<()> {
    record_payment(tx, &transfer.to, &id, transfer.cents.into()).await
}

/// Records a charge that the provider reports, in case `api::pay` got no answer and its client never returned. The two
/// have the same consumer and business key, so only the first to commit records it, and the client gets either's reply.
#[idempotent(
    key = "id",
    business_key = "(&event.paid.client, &event.paid.invoice)",
    consumer = "card-payments",
    allow_shared_consumer,
    replay,
    redelivery = "3d",
    retain = "7d",
    business_retain = "forever"
)]
pub(super) async fn charged(
    tx: &mut Tx<Db>,
    MessageId(id): MessageId,
    Json(event): Json<Charged>,
) -> sqlx::Result<Reply<Charge>> {
    record_payment(tx, &event.paid, &event.charge.id, event.charge.cents).await?;
    Ok(Reply(StatusCode::CREATED, event.charge.clone()))
}

#[idempotent(key = "(&id.client, &id.invoice)", consumer = "reminders", retain = "forever")]
pub(super) async fn remind(
    tx: &mut Tx<Db>,
    Json(id): Json<InvoiceId>,
    State(providers): State<Providers>,
    #[effect(via = "MAIL", read = "unpaid(tx, &id)", call = "providers.remind(key, request)")] mail: Option<()>,
) -> sqlx::Result<()> {
    let update = sqlx::query("UPDATE invoices SET is_reminded = $1 WHERE client = $2 AND id = $3");
    let update = update.bind(mail.is_some()).bind(&id.client).bind(&id.invoice);
    update.execute(tx).await?;
    Ok(())
}

#[idempotent(key = "night", consumer = "reports", retain = "forever")]
pub(super) async fn report(tx: &mut Tx<Db>, Json(night): Json<String>) -> sqlx::Result<()> {
    let insert = sqlx::query("INSERT INTO reports SELECT $1, coalesce(sum(due), 0) FROM invoices");
    insert.bind(&night).execute(tx).await?;
    Ok(())
}

pub(super) async fn unpaid(conn: &mut Connection, id: &InvoiceId) -> sqlx::Result<Option<Debt>> {
    let select = sqlx::query_as("SELECT email, due FROM invoices WHERE client = $1 AND id = $2 AND due > 0");
    let row = select.bind(&id.client).bind(&id.invoice).fetch_optional(conn).await?;
    let id = id.clone();
    Ok(row.map(|(email, cents)| Debt { id, email, cents }))
}

pub(super) async fn record_payment(tx: &mut Connection, id: &InvoiceId, source: &str, cents: i64) -> sqlx::Result<()> {
    // A transfer may arrive before its invoice is issued. `fetch_one` then fails, and the message is tried again.
    let update = sqlx::query("UPDATE invoices SET due = due - $1 WHERE client = $2 AND id = $3 RETURNING id");
    let update = update.bind(cents).bind(&id.client).bind(&id.invoice);
    update.fetch_one(&mut *tx).await?;
    let insert = sqlx::query("INSERT INTO payments (client, invoice, source, cents) VALUES ($1, $2, $3, $4)");
    let insert = insert.bind(&id.client).bind(&id.invoice).bind(source).bind(cents);
    insert.execute(tx).await?;
    Ok(())
}
