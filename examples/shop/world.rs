//! What surrounds the shop: the storefront that sends its orders, and the payment provider.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use idem::effects::{EffectKey, Failed};
use idem::error::Marked;
use idem::service::Monitor;
use idem::{Backend, Event};
use serde::{Deserialize, Serialize};
use serde_json::json;
use sqlx::Pool;
use tokio::sync::Mutex;
use tokio::time::sleep;

pub(crate) const REVENUE: &str = "SELECT orders, cents FROM revenue";

/// How many of the first ten orders are paid. Later orders are not printed.
const PAID_ORDERS: usize = 8;

/// In your project, these belong in the migrations.
pub(crate) const TABLES: &str = "
    CREATE TABLE IF NOT EXISTS orders (id text PRIMARY KEY, cents bigint NOT NULL, state text NOT NULL);
    CREATE TABLE IF NOT EXISTS receipts (order_id text NOT NULL, charge text NOT NULL);
    CREATE TABLE IF NOT EXISTS revenue AS SELECT CAST(0 AS bigint) AS orders, CAST(0 AS bigint) AS cents";

#[derive(Serialize, Deserialize)]
pub(crate) struct Purchase {
    pub(crate) id: String,
    pub(crate) cents: i64,
}

/// A provider that charges once for each key, and loses its answer to every third charge.
#[derive(Clone, Default)]
pub(crate) struct Payments(Arc<Mutex<HashMap<String, usize>>>);

impl Payments {
    pub(crate) async fn charge(&self, key: &EffectKey, cents: i64) -> Result<String, Failed> {
        let mut charges = self.0.lock().await;
        if let Some(number) = charges.get(&key.to_string()) {
            return Ok(format!("ch-{number}"));
        }
        let number = charges.len() + 1;
        charges.insert(key.to_string(), number);
        if number <= PAID_ORDERS {
            println!("charged {cents} cents");
        }
        if number % 3 == 0 {
            return Err(Failed::unknown(Marked::transient("the provider's answer was lost")));
        }
        Ok(format!("ch-{number}"))
    }
}

/// Places ten orders, of which it cancels two and pays the others twice, and sends one message that is not an order.
/// Prints the revenue until it includes them.
pub(crate) async fn storefront<DB: Backend>(
    pool: &Pool<DB>,
    shop: Monitor,
    revenue: impl AsyncFn() -> sqlx::Result<(i64, i64)>,
) -> anyhow::Result<()> {
    while !shop.health().is_healthy() {
        sleep(Duration::from_millis(100)).await;
    }
    if let Some((address, link)) = shop.admin_address().zip(shop.console_link()) {
        println!("the shop is open: http://{address}/healthz");
        println!("its console: {link}");
    }
    let (before, _) = revenue().await?;
    let mut tx = pool.begin().await?;
    let run = std::process::id();
    idem::publish(&mut tx, Event::new("orders.placed", &json!({ "cents": "a lot" }))).await?;
    for number in 1..=10 {
        let order = Purchase {
            id: format!("order-{run}-{number}"),
            cents: 100 * number,
        };
        let next: &[&str] = if number % 5 == 0 {
            &["orders.cancelled"]
        } else {
            &["orders.paid"; 2]
        };
        for name in ["orders.placed"].iter().chain(next) {
            idem::publish(&mut tx, Event::new(*name, &order).key(&order.id)).await?;
        }
    }
    tx.commit().await?;
    let mut last = None;
    loop {
        let (orders, cents) = revenue().await?;
        if last.replace(orders) != Some(orders) {
            println!("revenue: {cents} cents from {orders} orders");
        }
        if usize::try_from(orders - before).is_ok_and(|orders| orders >= PAID_ORDERS) {
            return Ok(());
        }
        sleep(Duration::from_millis(200)).await;
    }
}
