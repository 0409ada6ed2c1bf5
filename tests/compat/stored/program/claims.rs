//! Claims with each type of key, with business keys, with versions and with stored values.

use std::collections::BTreeMap;

use idem::{Delivery, Error, KafkaKey, Tx, idempotent};
use serde::{Deserialize, Serialize};
use sqlx::Pool;

use crate::program::{Db, Seen, deliver};

async fn all<DB: Db>(pool: &Pool<DB>, deliveries: Vec<Delivery<'_>>) -> Vec<Seen> {
    let mut seen = Vec::new();
    for delivery in deliveries {
        seen.push(deliver(pool, delivery).await);
    }
    seen
}

#[idempotent(key = "(shop, (order, \"paid\"))", consumer = "keys")]
async fn by_attribute<DB: Db>(_: &mut Tx<'_, DB>, shop: &str, order: u32) -> Result<(), Error> {
    Ok(())
}

pub(crate) async fn keys<DB: Db>(pool: &Pool<DB>) -> Vec<Seen> {
    let texts = ["a", "A", "a ", "á", "日本語 🎉", "|a", "a|b", "a\\", "it's \"quoted\""];
    let mut deliveries = Vec::from(texts.map(|text| Delivery::of("keys", text)));
    let position = KafkaKey {
        topic: "orders",
        partition: 3,
        offset: 1 << 40,
    };
    deliveries.extend([
        Delivery::of("another.consumer", "a"),
        Delivery::of("keys", "x".repeat(1024)),
        Delivery::of("keys", 0_u8),
        Delivery::of("keys", -7_i32),
        Delivery::of("keys", i128::MIN),
        Delivery::of("keys", u128::MAX),
        Delivery::of("keys", [0_u8, 171, 255]),
        Delivery::of("keys", b"bytes".to_vec()),
        Delivery::of("keys", uuid::Uuid::from_u128(0x0193_7f2a_5c3e_7abc_8def_0123_4567_89ab)),
        Delivery::of("keys", ("a", "b")),
        Delivery::of("keys", ("a|", 1, ("\\", [1_u8]))),
        Delivery::of("keys", position),
    ]);
    let mut seen = all(pool, deliveries).await;
    seen.push(Seen::of(by_attribute(pool, "shop", 4711).await));
    seen
}

pub(crate) async fn business_keys<DB: Db>(pool: &Pool<DB>) -> Vec<Seen> {
    let deliveries = vec![
        Delivery::with_business_key("actions", "evt-1", (4711, "charge")),
        Delivery::with_business_key("actions", None::<&str>, "refund|1"),
    ];
    all(pool, deliveries).await
}

/// Delivers the versions that are this far ahead of the stored ones.
pub(crate) async fn versions<DB: Db>(pool: &Pool<DB>, ahead: i64) -> Vec<Seen> {
    let deliveries = vec![
        Delivery::of("versions", "order-1").version(7 + ahead),
        Delivery::of("versions", ("order", 2)).version(-5 + ahead),
        Delivery::of("versions", "order-3").version(i64::MAX - 1 + ahead),
    ];
    all(pool, deliveries).await
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Receipt {
    total: u64,
    rate: f64,
    note: Option<String>,
    lines: BTreeMap<String, Line>,
}

#[derive(Debug, Serialize, Deserialize)]
enum Line {
    Free,
    Paid { cents: i32 },
}

pub(crate) fn receipt() -> Receipt {
    let lines = [("b", Line::Free), ("a \"ä\"\n", Line::Paid { cents: -1 })];
    Receipt {
        total: u64::MAX,
        rate: 0.1 + 0.2,
        note: None,
        lines: lines.map(|(name, line)| (name.to_owned(), line)).into(),
    }
}

#[idempotent(key = "id", consumer = "values", business_key = "(id, 1)", replay)]
async fn with_receipt<DB: Db>(_: &mut Tx<'_, DB>, id: &str) -> Result<Receipt, Error> {
    Ok(receipt())
}

#[idempotent(key = "id", consumer = "texts", replay)]
async fn with_text<DB: Db>(_: &mut Tx<'_, DB>, id: &str, text: Option<&str>) -> Result<Option<String>, Error> {
    Ok(text.map(str::to_owned))
}

/// A value that looks like the record of a message that was given up.
pub(crate) const TEXT: &str = "!:given_up:1:2";

pub(crate) async fn values<DB: Db>(pool: &Pool<DB>) -> Vec<Seen> {
    vec![
        Seen::of(with_receipt(pool, "evt-1").await),
        Seen::of(with_text(pool, "evt-1", Some(TEXT)).await),
        Seen::of(with_text(pool, "evt-2", None).await),
    ]
}
