// The shop's handlers and its wiring. `shop.rs` includes this file once for each database, which it calls `Db`.

use idem::effects::Provider;
use idem::{Event, Tx, idempotent};
use idem::consumer::{Consumer, Order};
use idem::service::{Json, MessageId, Service, State};
use sqlx::Pool;

use crate::world::{Payments, Purchase};

/// The provider remembers a key for longer than the broker redelivers.
const PAYMENTS: Provider = Provider::keyed(std::time::Duration::from_hours(30 * 24));

#[idempotent(key = "id", consumer = "orders", attempts = 5, retain = "forever")]
async fn placed(tx: &mut Tx<'_, Db>, MessageId(id): MessageId, Json(order): Json<Purchase>) -> anyhow::Result<()> {
    let insert = sqlx::query("INSERT INTO orders (id, cents, state) VALUES ($1, $2, 'placed')");
    insert.bind(&order.id).bind(order.cents).execute(&mut *tx).await?;
    Ok(())
}

#[idempotent(
    key = "order.id",
    consumer = "billing",
    attempts = 5,
    redelivery = "7d",
    retain = "forever"
)]
async fn paid(
    tx: &mut Tx<'_, Db>,
    Json(order): Json<Purchase>,
    State(payments): State<Payments>,
    #[effect(via = "PAYMENTS", request = "order.cents", call = "payments.charge(key, *request)")] charge: String,
) -> anyhow::Result<()> {
    let insert = sqlx::query("INSERT INTO receipts (order_id, charge) VALUES ($1, $2)");
    insert.bind(&order.id).bind(charge).execute(&mut *tx).await?;
    Ok(())
}

#[idempotent(key = "order.id", consumer = "shipping", attempts = 5, retain = "forever", coalesce)]
async fn ship(tx: &mut Tx<'_, Db>, Json(order): Json<Purchase>) -> anyhow::Result<()> {
    // If the order has not been placed, `fetch_one` fails, and the message is tried again.
    let update = sqlx::query("UPDATE orders SET state = 'shipped' WHERE id = $1 RETURNING id");
    update.bind(&order.id).fetch_one(&mut *tx).await?;
    tx.publish(Event::new("orders.shipped", &order))?;
    Ok(())
}

#[idempotent(key = "order.id", consumer = "cancellations", attempts = 5, retain = "forever")]
async fn cancelled(tx: &mut Tx<'_, Db>, Json(order): Json<Purchase>) -> anyhow::Result<()> {
    let update = sqlx::query("UPDATE orders SET state = 'cancelled' WHERE id = $1 RETURNING id");
    update.bind(&order.id).fetch_one(&mut *tx).await?;
    Ok(())
}

#[idempotent(key = "id", consumer = "revenue", attempts = 5, retain = "forever", coalesce)]
async fn project(tx: &mut Tx<'_, Db>, MessageId(id): MessageId, Json(order): Json<Purchase>) -> anyhow::Result<()> {
    let update = sqlx::query("UPDATE revenue SET orders = orders + 1, cents = cents + $1");
    update.bind(order.cents).execute(&mut *tx).await?;
    Ok(())
}

/// Builds the service. The caller adds `publish_to`, because where the events go depends on the broker.
pub(crate) fn shop(pool: &Pool<Db>, orders: Consumer) -> Service<Db, Payments> {
    let orders = orders
        .order(Order::EventKey)
        .on("orders.placed", placed)
        .on("orders.paid", paid)
        .on("orders.paid", ship)
        .on("orders.cancelled", cancelled)
        .on("orders.shipped", project);
    Service::new(pool, "shop-example")
        .state(Payments::default())
        .consume(orders)
        .keep_finished(std::time::Duration::from_hours(7 * 24))
        .admin(crate::setting("ADMIN", "127.0.0.1:9090"))
}
