//! The recipe for a process of several steps.

use std::time::Duration;

use idem::effects::{EffectKey, Failed, Provider};
use idem::prelude::*;
use idem::service::Harness;
use sqlx::SqlitePool;

#[derive(serde::Serialize, serde::Deserialize)]
struct Purchase { id: String, cents: i64 }

const CARDS: Provider = Provider::keyed(Duration::from_hours(24));

#[derive(Clone)]
struct Cards { limit: i64 }

impl Cards {
    async fn charge(&self, _: &EffectKey, order: &Purchase) -> Result<bool, Failed> {
        Ok(order.cents <= self.limit)
    }
}

#[idempotent(key = "order.id", consumer = "reserve")]
async fn reserve(tx: &mut Tx<Sqlite>, Json(order): Json<Purchase>) -> anyhow::Result<()> {
    let taken = sqlx::query("UPDATE stock SET items = items - 1 WHERE items > 0").execute(&mut *tx).await?;
    let next = if taken.rows_affected() == 1 { "order.reserved" } else { "order.sold_out" };
    tx.publish(Event::new(next, &order))?;
    Ok(())
}

#[idempotent(key = "order.id", consumer = "charge")]
async fn charge(
    tx: &mut Tx<Sqlite>,
    Json(order): Json<Purchase>,
    State(cards): State<Cards>,
    #[effect(via = "CARDS", request = "order", call = "cards.charge(key, request)")] is_paid: bool,
) -> anyhow::Result<()> {
    let next = if is_paid { "order.paid" } else { "order.declined" };
    tx.publish(Event::new(next, &order))?;
    Ok(())
}

#[idempotent(key = "order.id", consumer = "release")]
async fn release(tx: &mut Tx<Sqlite>, Json(order): Json<Purchase>) -> anyhow::Result<()> {
    sqlx::query("UPDATE stock SET items = items + 1").execute(&mut *tx).await?;
    Ok(())
}

fn service(pool: &SqlitePool) -> Service<Sqlite, Cards> {
    Service::new(pool, "recipes")
        .state(Cards { limit: 1000 })
        .on("order.placed", reserve)
        .on("order.reserved", charge)
        .on("order.declined", release)
        .ignore("order.paid")
        .ignore("order.sold_out")
}

#[test]
fn a_paid_order_keeps_its_item_and_a_declined_one_releases_it() -> anyhow::Result<()> {
    crate::sandbox::in_own_process(send_messages)
}

#[tokio::main]
async fn send_messages() -> anyhow::Result<()> {
    let pool = SqlitePool::connect("sqlite::memory:").await?;
    sqlx::raw_sql("CREATE TABLE stock AS SELECT 2 AS items").execute(&pool).await?;
    let shared = pool.clone();
    let mut app = Harness::new(move || service(&shared)).await;

    for (id, cents) in [("paid", 500), ("declined", 5000)] {
        app.send(id, Event::new("order.placed", &Purchase { id: id.to_owned(), cents })).await;
    }
    app.settle().await;

    let items: i64 = sqlx::query_scalar("SELECT items FROM stock").fetch_one(&pool).await?;
    assert_eq!(items, 1);
    Ok(())
}
