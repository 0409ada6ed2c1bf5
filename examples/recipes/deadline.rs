//! The recipe for a step that waits for two messages, and has a deadline. All messages have the order's id as their key.

use std::time::{Duration, SystemTime};

use idem::inbox::Filter;
use idem::operator::Actions;
use idem::prelude::*;
use idem::service::Harness;
use sqlx::SqlitePool;

const DAY: Duration = Duration::from_hours(24);

fn about(order: &str, kind: &str) -> Event {
    Event::new(kind, order).key(order)
}

#[idempotent(key = "order", consumer = "open-order")]
async fn open(tx: &mut Tx<Sqlite>, Json(order): Json<String>, inbox: Inbox<Sqlite>) -> anyhow::Result<()> {
    sqlx::query("INSERT INTO orders (id) VALUES (?)").bind(&order).execute(&mut *tx).await?;
    inbox.send(tx, &format!("remind-{order}"), about(&order, "order.reminder").delay(DAY)).await?;
    inbox.send(tx, &format!("expire-{order}"), about(&order, "order.timeout").delay(3 * DAY)).await?;
    Ok(())
}

#[idempotent(key = "order", consumer = "order-payment")]
async fn paid(tx: &mut Tx<Sqlite>, Json(order): Json<String>, inbox: Inbox<Sqlite>) -> anyhow::Result<()> {
    // If the order is not there yet, `RowNotFound` has the payment retried.
    let update = sqlx::query_scalar("UPDATE orders SET is_paid = true WHERE id = ? RETURNING state");
    let state: String = update.bind(&order).fetch_one(&mut *tx).await?;
    if state == "cancelled" {
        tx.publish(about(&order, "out.refund"))?;
        return Ok(());
    }
    inbox.cancel(tx, &format!("remind-{order}")).await?;
    ship_if_complete(tx, &order, &inbox).await
}

#[idempotent(key = "order", consumer = "order-stock")]
async fn in_stock(tx: &mut Tx<Sqlite>, Json(order): Json<String>, inbox: Inbox<Sqlite>) -> anyhow::Result<()> {
    let update = sqlx::query("UPDATE orders SET is_in_stock = true WHERE id = ? RETURNING id");
    update.bind(&order).fetch_one(&mut *tx).await?;
    ship_if_complete(tx, &order, &inbox).await
}

/// Whichever of the two messages comes second ships the order.
async fn ship_if_complete(tx: &mut Tx<'_, Sqlite>, order: &str, inbox: &Inbox<Sqlite>) -> anyhow::Result<()> {
    let ship = "UPDATE orders SET state = 'shipped' WHERE id = ? AND state = 'open' AND is_paid AND is_in_stock";
    if sqlx::query(ship).bind(order).execute(&mut *tx).await?.rows_affected() == 1 {
        inbox.cancel(tx, &format!("expire-{order}")).await?;
        tx.publish(about(order, "out.ship"))?;
    }
    Ok(())
}

#[idempotent(key = "order", consumer = "order-reminder")]
async fn remind(tx: &mut Tx<Sqlite>, Json(order): Json<String>) -> anyhow::Result<()> {
    tx.publish(about(&order, "out.remind"))?;
    Ok(())
}

#[idempotent(key = "order", consumer = "order-timeout")]
async fn expire(tx: &mut Tx<Sqlite>, Json(order): Json<String>) -> anyhow::Result<()> {
    let cancel = sqlx::query_scalar("UPDATE orders SET state = 'cancelled' WHERE id = ? AND state = 'open' RETURNING is_paid");
    if cancel.bind(&order).fetch_optional(&mut *tx).await? == Some(true) {
        tx.publish(about(&order, "out.refund"))?;
    }
    Ok(())
}

fn service(pool: &SqlitePool) -> Service<Sqlite> {
    Service::new(pool, "recipes")
        .on("order.placed", open)
        .on("order.paid", paid)
        .on("order.in_stock", in_stock)
        .on("order.reminder", remind)
        .on("order.timeout", expire)
        .ignore("out.*")
}

async fn shop_with(orders: &[&str]) -> anyhow::Result<(SqlitePool, Harness<Sqlite>)> {
    let pool = SqlitePool::connect("sqlite::memory:").await?;
    let table = "CREATE TABLE orders (id text PRIMARY KEY, state text DEFAULT 'open', is_paid boolean DEFAULT false, \
        is_in_stock boolean DEFAULT false)";
    sqlx::raw_sql(table).execute(&pool).await?;
    let shared = pool.clone();
    let mut app = Harness::new(move || service(&shared)).await;
    for order in orders {
        send(&mut app, order, &["order.placed"]).await;
    }
    app.settle().await;
    Ok((pool, app))
}

async fn send(app: &mut Harness<Sqlite>, order: &str, kinds: &[&str]) {
    for kind in kinds {
        app.send(&format!("{kind}-{order}"), about(order, kind)).await;
    }
}

async fn published(app: &mut Harness<Sqlite>, order: &str) -> Vec<String> {
    let events = app.events().await.into_iter().filter(|event| event.key() == Some(order));
    events.map(|event| event.name().to_owned()).collect()
}

/// Lets the reminder and the deadline pass while no worker runs.
async fn pass_the_deadline(pool: &SqlitePool, order: &str) -> anyhow::Result<()> {
    let mut tx = idem::begin(pool).await?;
    for id in [format!("remind-{order}"), format!("expire-{order}")] {
        assert!(Inbox::new(pool, "recipes").reschedule(&mut tx, &id, SystemTime::now()).await?);
    }
    Ok(tx.commit().await?)
}

#[test]
fn an_order_ships_once_both_messages_have_come_and_a_late_payment_is_refunded() -> anyhow::Result<()> {
    crate::sandbox::in_own_process(four_orders)
}

#[tokio::main]
async fn four_orders() -> anyhow::Result<()> {
    let (_pool, mut app) = shop_with(&["paid-first", "stock-first", "no-stock", "late"]).await?;
    send(&mut app, "paid-first", &["order.paid", "order.in_stock"]).await;
    send(&mut app, "stock-first", &["order.in_stock", "order.paid"]).await;
    send(&mut app, "no-stock", &["order.paid"]).await;
    app.advance(4 * DAY).await;
    send(&mut app, "late", &["order.in_stock", "order.paid"]).await;

    assert_eq!(published(&mut app, "paid-first").await, ["out.ship"]);
    assert_eq!(published(&mut app, "stock-first").await, ["out.ship"]);
    assert_eq!(published(&mut app, "no-stock").await, ["out.refund"]);
    assert_eq!(published(&mut app, "late").await, ["out.remind", "out.refund"]);
    Ok(())
}

#[test]
fn a_payment_that_arrived_in_time_wins_after_downtime_and_after_a_pause() -> anyhow::Result<()> {
    crate::sandbox::in_own_process(downtime_and_pause)
}

#[tokio::main]
async fn downtime_and_pause() -> anyhow::Result<()> {
    let (pool, mut app) = shop_with(&["down", "paused"]).await?;
    send(&mut app, "down", &["order.in_stock", "order.paid"]).await;
    pass_the_deadline(&pool, "down").await?;
    assert_eq!(published(&mut app, "down").await, ["out.ship"]);

    let actions = Actions::new(&pool, "test");
    actions.pause_handler("recipes", "order-payment", "a bad release").await?;
    send(&mut app, "paused", &["order.in_stock", "order.paid"]).await;
    pass_the_deadline(&pool, "paused").await?;
    let until_held_up = async {
        let reminder = Filter::all().id("remind-paused");
        while reminder.list(&pool, 1).await.is_ok_and(|found| found.iter().any(|one| one.held_up_by.is_none())) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    service(&pool).waive("durability").run_until(until_held_up).await?;
    actions.resume_handler("recipes", "order-payment").await?;
    assert_eq!(published(&mut app, "paused").await, ["out.ship"]);
    Ok(())
}
