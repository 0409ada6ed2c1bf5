//! The handlers of messages. Their extractors are the service's.

use idem::{Tx, idempotent};
use idem_consume::service::{Json, MessageId, State};
use serde::Deserialize;

use super::Db;
use super::world::{Debt, MAIL, Providers};

type Connection = <Db as sqlx::Database>::Connection;

#[derive(Deserialize)]
pub(super) struct Transfer {
    invoice: String,
    cents: u32,
}

#[idempotent(key = "id", consumer = "transfers", attempts = 5, redelivery = "3d", retain = "30d")]
pub(super) async fn book(
    tx: &mut Tx<'_, Db>,
    MessageId(id): MessageId,
    Json(transfer): Json<Transfer>,
) -> sqlx::Result<()> {
    record_payment(tx, &transfer.invoice, &id, transfer.cents.into()).await
}

#[idempotent(key = "invoice", consumer = "reminders", attempts = 5, retain = "forever")]
pub(super) async fn remind(
    tx: &mut Tx<'_, Db>,
    Json(invoice): Json<String>,
    State(providers): State<Providers>,
    #[effect(via = "MAIL", read = "unpaid(tx, &invoice)", call = "providers.remind(key, request)")] mail: Option<()>,
) -> sqlx::Result<()> {
    let update = sqlx::query("UPDATE invoices SET is_reminded = $1 WHERE id = $2");
    update.bind(mail.is_some()).bind(&invoice).execute(&mut **tx).await?;
    Ok(())
}

#[idempotent(key = "night", consumer = "reports", attempts = 5, retain = "forever")]
pub(super) async fn report(tx: &mut Tx<'_, Db>, Json(night): Json<String>) -> sqlx::Result<()> {
    let insert = sqlx::query("INSERT INTO reports SELECT $1, coalesce(sum(due), 0) FROM invoices");
    insert.bind(&night).execute(&mut **tx).await?;
    Ok(())
}

pub(super) async fn unpaid(conn: &mut Connection, invoice: &str) -> sqlx::Result<Option<Debt>> {
    let select = sqlx::query_as("SELECT id, email, due FROM invoices WHERE id = $1 AND due > 0");
    let row = select.bind(invoice).fetch_optional(conn).await?;
    Ok(row.map(|(invoice, email, cents)| Debt { invoice, email, cents }))
}

pub(super) async fn record_payment(tx: &mut Connection, invoice: &str, source: &str, cents: i64) -> sqlx::Result<()> {
    // A transfer may arrive before its invoice is issued. `fetch_one` then fails, and the message is tried again.
    let update = sqlx::query("UPDATE invoices SET due = due - $1 WHERE id = $2 RETURNING id");
    update.bind(cents).bind(invoice).fetch_one(&mut *tx).await?;
    let insert = sqlx::query("INSERT INTO payments (invoice, source, cents) VALUES ($1, $2, $3)");
    insert.bind(invoice).bind(source).bind(cents).execute(tx).await?;
    Ok(())
}
