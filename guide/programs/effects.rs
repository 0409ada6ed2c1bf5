//! The chapter on effects. It is only compiled; the suite `effects` runs such handlers.
#![allow(dead_code, reason = "nothing delivers to this handler")]

use sqlx::PgConnection;

use std::time::Duration;

use idem::effects::{EffectKey, Failed, Provider};
use idem::error::Marked;
use idem::prelude::*;

const PAYMENTS: Provider = Provider::keyed(Duration::from_hours(24));

#[idempotent(key = "order.id", consumer = "charges")]
async fn bill(
    tx: &mut Tx<Postgres>,
    Json(order): Json<Order>,
    State(payments): State<Payments>,
    #[effect(via = "PAYMENTS", request = "order", call = "payments.charge(key, request)")] charge: Charge,
) -> anyhow::Result<()> {
    let insert = sqlx::query("INSERT INTO receipts (order_id, charge_id) VALUES ($1, $2)");
    insert.bind(&order.id).bind(&charge.id).execute(tx).await?;
    Ok(())
}

#[derive(serde::Serialize, serde::Deserialize)]
struct Order { id: String }

#[derive(serde::Serialize, serde::Deserialize)]
struct Charge { id: String }

#[derive(Clone)]
struct Payments { is_busy: bool }

impl Payments {
    async fn charge(&self, key: &EffectKey, order: &Order) -> Result<Charge, Failed> {
        if self.is_busy {
            return Err(Failed::rejected(Marked::outage("too many requests")));
        }
        Ok(Charge { id: format!("{}-{key}", order.id) })
    }
}

fn routes(pool: &sqlx::PgPool, payments: Payments) -> Service<Postgres, Payments> {
    Service::new(pool, "shop").state(payments).on("orders.placed", bill).on("remind", remind)
}

const MAIL: Provider = Provider::keyed(Duration::from_hours(24));

async fn send_mail(_key: &EffectKey, _to: &str) -> Result<u64, Failed> {
    std::future::ready(Ok(1)).await
}

async fn unpaid(conn: &mut PgConnection, id: &str) -> sqlx::Result<Option<String>> {
    let query = sqlx::query_scalar("SELECT email FROM invoices WHERE id = $1 AND NOT paid");
    query.bind(id).fetch_optional(conn).await
}

#[idempotent(key = "id", consumer = "reminders")]
async fn remind(
    tx: &mut Tx<Postgres>,
    Json(id): Json<String>,
    #[effect(via = "MAIL", read = "unpaid(tx, &id)", call = "send_mail(key, request)")] mail: Option<u64>,
) -> sqlx::Result<()> {
    let query = sqlx::query("UPDATE invoices SET reminded = $1 WHERE id = $2");
    query.bind(mail.is_some()).bind(&id).execute(tx).await?;
    Ok(())
}
