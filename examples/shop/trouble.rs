//! A busy day with a few things going wrong, so that the console has something to show.

use std::collections::HashSet;
use std::sync::Mutex;
use std::time::Duration;

use idem::effects::{Failed, Provider};
use idem::error::Marked;
use idem::outbox::{Outgoing, PublishError, Publisher};
use idem::service::{Inbox, Json, Service};
use idem::{Event, Outbox, Tx, idempotent};
use serde::{Deserialize, Serialize};
use serde_json::json;
use sqlx::{Sqlite, SqlitePool};

use crate::world::{Payments, Purchase};

/// A card terminal knows no idempotency keys, so a charge that gets no answer is uncertain.
const TERMINAL: Provider = Provider::once();

#[derive(Serialize, Deserialize)]
struct Sale {
    id: String,
    cents: i64,
    currency: String,
}

/// The line drops during the charge of one sale.
async fn swipe(sale: &str, cents: i64) -> Result<String, Failed> {
    tokio::time::sleep(Duration::from_millis(20)).await;
    match sale {
        "sale-3" => Err(Failed::unknown(Marked::transient(
            "the terminal hung up before it answered",
        ))),
        _ => Ok(format!("slip-{cents}")),
    }
}

#[idempotent(key = "sale.id", consumer = "till", attempts = 3, retain = "forever")]
async fn sold(
    tx: &mut Tx<'_, Sqlite>,
    Json(sale): Json<Sale>,
    #[effect(via = "TERMINAL", request = "sale.cents", call = "swipe(&sale.id, *request)")] charge: String,
) -> anyhow::Result<()> {
    if sale.currency != "EUR" {
        return Err(Marked::permanent(format!("no exchange rate for the currency {:?}", sale.currency)).into());
    }
    let insert = sqlx::query("INSERT INTO receipts (order_id, charge) VALUES ($1, $2)");
    insert.bind(&sale.id).bind(charge).execute(&mut *tx).await?;
    Ok(())
}

/// A broker that refuses the first parcel it sees, once.
struct Moody(Inbox<Sqlite>, Mutex<HashSet<String>>);

impl Publisher for Moody {
    async fn publish(&self, event: &Outgoing) -> Result<(), PublishError> {
        let is_new = || self.1.lock().is_ok_and(|mut seen| seen.insert(event.id().to_owned()));
        match event.name() {
            "parcels.packed" if is_new() => Err(PublishError::refused("the queue `parcels` is full")),
            name if name.starts_with("parcels.") => Ok(()),
            _ => Publisher::publish(&self.0, event).await,
        }
    }

    fn isolates_refusals(&self) -> bool {
        true
    }
}

/// Adds a till with its own queue, and a relay that keeps what it has sent.
pub(crate) async fn extend(
    shop: Service<Sqlite, Payments>,
    pool: &SqlitePool,
    orders: Inbox<Sqlite>,
) -> anyhow::Result<Service<Sqlite, Payments>> {
    let sales = Inbox::new(pool, "counter");
    sales.migrate().await?;
    let mut tx = pool.begin().await?;
    for (number, currency) in (1..).zip(["EUR", "EUR", "EUR", "EURO", "EUR"]) {
        let id = format!("sale-{number}");
        let sale = json!({ "id": id, "cents": 1250 * number, "currency": currency });
        sales.send(&mut tx, &id, Event::new("sales.made", &sale)).await?;
    }
    tx.commit().await?;
    let relay = Outbox::new(pool).relay(Moody(orders, Mutex::default()));
    Ok(shop
        .consume(sales.consumer().on("sales.made", sold))
        .relay(relay.attempts(1).keep_sent(Duration::from_hours(24)))
        .replay_every(Duration::from_secs(1)))
}

/// Sends a parcel's events and some broken orders, and then a steady trickle of good ones.
pub(crate) async fn bustle(pool: &SqlitePool) -> anyhow::Result<()> {
    let mut tx = pool.begin().await?;
    for name in ["parcels.packed", "parcels.collected", "parcels.delivered"] {
        let parcel = json!({ "parcel": "parcel-7", "grams": 820 });
        idem::publish(&mut tx, Event::new(name, &parcel).key("parcel-7")).await?;
    }
    for (id, cents) in [("order-901", "12.50"), ("order-902", "8.00"), ("order-903", "31.90")] {
        let order = json!({ "id": id, "cents": cents });
        idem::publish(&mut tx, Event::new("orders.placed", &order).key(id)).await?;
    }
    tx.commit().await?;
    // A file from an earlier run already has orders.
    let earlier: i64 = sqlx::query_scalar("SELECT count(*) FROM orders")
        .fetch_one(pool)
        .await?;
    for number in 1000 + earlier.. {
        let order = Purchase {
            id: format!("order-{number}"),
            cents: 500 + number * 37 % 4000,
        };
        let mut tx = pool.begin().await?;
        for name in [
            "orders.placed",
            if number % 7 == 0 {
                "orders.cancelled"
            } else {
                "orders.paid"
            },
        ] {
            idem::publish(&mut tx, Event::new(name, &order).key(&order.id)).await?;
        }
        tx.commit().await?;
        // The pace changes every 40 orders, which gives the charts a shape.
        tokio::time::sleep(Duration::from_millis(700 + (number / 40 * 7 % 5).unsigned_abs() * 450)).await;
    }
    Ok(())
}
