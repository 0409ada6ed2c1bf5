//! The handlers of the tutorial's service, for either database.

use idem::{Event, Tx, idempotent};
use idem_consume::service::Json;
use idem_consume::{Consumer, Service};

use super::Db;

pub const TABLES: &str = "
    CREATE TABLE IF NOT EXISTS accounts AS SELECT 'alice' AS name, CAST(0 AS bigint) AS credits;
    CREATE TABLE IF NOT EXISTS receipts (payment text)";

#[derive(serde::Serialize, serde::Deserialize)]
struct Payment { id: String, account: String, amount: i64 }

#[idempotent(key = "payment.id", consumer = "credits", attempts = 3, retain = "forever")]
async fn credit(tx: &mut Tx<'_, Db>, Json(payment): Json<Payment>) -> anyhow::Result<()> {
    let updated = sqlx::query("UPDATE accounts SET credits = credits + $1 WHERE name = $2")
        .bind(payment.amount).bind(&payment.account).execute(&mut **tx).await?;
    anyhow::ensure!(updated.rows_affected() == 1, "no such account");
    tx.publish(Event::new("payments.credited", &payment))?;
    Ok(())
}

#[idempotent(key = "payment.id", consumer = "receipts", attempts = 3, retain = "forever")]
async fn receipt(tx: &mut Tx<'_, Db>, Json(payment): Json<Payment>) -> anyhow::Result<()> {
    sqlx::query("INSERT INTO receipts VALUES ($1)").bind(&payment.id).execute(&mut **tx).await?;
    Ok(())
}

pub fn service(pool: &sqlx::Pool<Db>, consumer: Consumer) -> Service<Db> {
    let routes = consumer.on("payments.received", credit).on("payments.credited", receipt);
    Service::new(pool, "tutorial").consume(routes)
}
