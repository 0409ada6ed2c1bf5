//! The handlers of the tutorial's service, for either database.

use axum::{extract::Path, http::StatusCode};
use idem::error::Marked;
use idem::prelude::*;

use super::Db;

pub const TABLES: &str = "
    CREATE TABLE IF NOT EXISTS accounts AS SELECT 'alice' AS name, CAST(0 AS bigint) AS credits;
    CREATE TABLE IF NOT EXISTS receipts (id text, account text)";

#[derive(serde::Serialize, serde::Deserialize)]
pub struct Payment { account: String, amount: i64 }

/// Handles the webhook: credits the account, and publishes an event.
#[idempotent(key = "id", consumer = "credits")]
pub async fn credit(tx: &mut Tx<Db>, id: MessageId, Json(payment): Json<Payment>) -> anyhow::Result<()> {
    let updated = sqlx::query("UPDATE accounts SET credits = credits + $1 WHERE name = $2")
        .bind(payment.amount).bind(&payment.account).execute(&mut *tx).await?;
    anyhow::ensure!(updated.rows_affected() == 1, Marked::permanent("no such account"));
    tx.publish(Event::new("payment.credited", &payment))?;
    Ok(())
}

/// Handles that event.
#[idempotent(key = "id", consumer = "receipts")]
pub async fn receipt(tx: &mut Tx<Db>, MessageId(id): MessageId, Json(payment): Json<Payment>) -> anyhow::Result<()> {
    sqlx::query("INSERT INTO receipts VALUES ($1, $2)").bind(&id).bind(&payment.account).execute(tx).await?;
    Ok(())
}

/// An ordinary axum handler.
pub async fn account(State(pool): State<sqlx::Pool<Db>>, Path(name): Path<String>) -> Result<String, StatusCode> {
    let sql = "SELECT credits, (SELECT count(*) FROM receipts WHERE account = name) FROM accounts WHERE name = $1";
    match sqlx::query_as::<_, (i64, i64)>(sql).bind(name).fetch_optional(&pool).await {
        Ok(Some((credits, receipts))) => Ok(format!("credits: {credits}, receipts: {receipts}\n")),
        Ok(None) => Err(StatusCode::NOT_FOUND),
        Err(_) => Err(StatusCode::INTERNAL_SERVER_ERROR),
    }
}
