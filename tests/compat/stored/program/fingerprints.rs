//! Claims with fingerprints of each kind of content.

use std::collections::HashMap;

use idem::{Delivery, Error, Outcome, Tx, idempotent};
use serde::Serialize;
use sqlx::Pool;

use crate::program::{Db, Seen, deliver};

/// The amount in the content of every stored fingerprint.
pub(crate) const CENTS: i64 = 100;

#[derive(Serialize)]
#[allow(
    clippy::option_option,
    clippy::zero_sized_map_values,
    reason = "the content has every kind of value"
)]
struct Order {
    cents: i64,
    note: &'static str,
    coupon: Option<Option<char>>,
    floats: (f32, f64, f64, f64, f64),
    limits: (u64, i64, i128),
    by_number: HashMap<i32, bool>,
    by_name: HashMap<&'static str, ()>,
    bytes: Vec<u8>,
    payments: [Payment; 4],
    extra: serde_json::Value,
}

#[derive(Serialize)]
enum Payment {
    Cash,
    Card(u8),
    Split(u8, u8),
    Voucher { value: u8, code: &'static str },
}

fn order(cents: i64) -> Order {
    Order {
        cents,
        note: "\"ä\"\n\\ \u{1}🎉",
        coupon: Some(None),
        floats: (9.99, 9.99, 2.0, -0.0, f64::NAN),
        limits: (u64::MAX, i64::MIN, -1),
        by_number: [(9, true), (10, false), (-1, true)].into(),
        by_name: [("b", ()), ("aa", ()), ("Z", ()), ("é", ())].into(),
        bytes: vec![0, 255],
        payments: [
            Payment::Cash,
            Payment::Card(1),
            Payment::Split(1, 2),
            Payment::Voucher { value: 5, code: "x" },
        ],
        extra: serde_json::json!({"z": [], "a": {"y": null, "b": 1.5}}),
    }
}

#[idempotent(
    key = "id",
    consumer = "payments",
    allow_shared_consumer,
    fingerprint = "(cents, \"EUR\")"
)]
pub(crate) async fn pay<DB: Db>(_: &mut Tx<'_, DB>, id: &str, cents: i64) -> Result<(), Error> {
    Ok(())
}

#[idempotent(key = "id", consumer = "orders", fingerprint = "order")]
async fn whole<DB: Db>(_: &mut Tx<'_, DB>, id: &str, order: &Order) -> Result<(), Error> {
    Ok(())
}

#[idempotent(
    key = "id",
    consumer = "parts",
    fingerprint = "(order.floats.0, (order, None::<u8>))"
)]
async fn parts<DB: Db>(_: &mut Tx<'_, DB>, id: &str, order: &Order) -> Result<(), Error> {
    Ok(())
}

#[idempotent(key = "id", consumer = "batches", each = "(id, cents) in all", fingerprint = "cents")]
async fn each<DB: Db>(_: &mut Tx<'_, DB>, all: Vec<(&str, i64)>) -> Result<usize, Error> {
    Ok(all.len())
}

#[idempotent(key = "id", consumer = "debits", fingerprint = "cents", replay)]
async fn debit<DB: Db>(_: &mut Tx<'_, DB>, id: &str, cents: i64) -> Result<i64, Error> {
    Ok(cents)
}

/// Only the last delivery has a stored value.
pub(crate) async fn deliver_all<DB: Db>(pool: &Pool<DB>, cents: i64) -> Vec<Seen> {
    let action = Delivery::with_business_key("charges", "evt-1", "order-1");
    let batch = each(pool, vec![("evt-2", CENTS), ("evt-1", cents)]).await;
    let batch = batch.map(|batch| match batch.fresh.len() {
        0 => Outcome::Duplicate,
        fresh => Outcome::Processed(fresh),
    });
    vec![
        Seen::of(pay(pool, "evt-1", cents).await),
        Seen::of(whole(pool, "evt-1", &order(cents)).await),
        Seen::of(parts(pool, "evt-1", &order(cents)).await),
        Seen::of(batch),
        deliver(pool, Delivery::of("orders", "evt-2").fingerprint(order(cents))).await,
        deliver(pool, action.fingerprint(cents)).await,
        Seen::of(debit(pool, "evt-1", cents).await),
    ]
}
