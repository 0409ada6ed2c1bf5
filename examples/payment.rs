//! Charges each order once at a payment provider, whatever the provider answers and wherever a worker dies.
//!
//! ```sh
//! cargo run --example payment --features payment
//! ```
//!
//! This file is what you would write: a handler with an `#[effect]`, and the provider's client. The provider is an HTTP
//! server in a process of its own (`payment/provider.rs`), and `payment/story.rs` plays the broker.

#[path = "payment/http.rs"]
mod http;
#[path = "payment/provider.rs"]
mod provider;
#[path = "payment/story.rs"]
mod story;

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{anyhow, ensure};
use idem::effects::{EffectKey, Failed, Found, Provider};
use idem::error::Marked;
use idem::idempotent;
use serde::{Deserialize, Serialize};
use serde_json::json;
use sqlx::SqliteConnection;

use crate::http::Connection;

/// It remembers a key for a day, and its search shows a charge within three hours at the worst.
const PAYMENTS: Provider = Provider::keyed(Duration::from_hours(24))
    .settles_within(Duration::from_hours(3))
    .timeout(Duration::from_secs(80));

#[derive(Serialize, Deserialize)]
struct Order {
    id: String,
    card: String,
    cents: i64,
}

#[derive(Serialize, Deserialize)]
struct Charge {
    id: String,
    cents: i64,
}

/// The broker redelivers for longer than the provider remembers a key, so this would not compile without `find`.
#[idempotent(key = "order.id", consumer = "billing", redelivery = "4d", retain = "14d")]
async fn bill(
    tx: &mut SqliteConnection,
    order: &Order,
    payments: &Payments,
    #[effect(
        via = "PAYMENTS",
        request = "order",
        call = "payments.charge(key, request)",
        find = "payments.find(key)"
    )]
    charge: Charge,
) -> anyhow::Result<String> {
    sqlx::query("INSERT INTO receipts (order_id, charge_id, cents) VALUES (?, ?, ?)")
        .bind(&order.id)
        .bind(&charge.id)
        .bind(charge.cents)
        .execute(tx)
        .await?;
    Ok(format!("{} for {} cents", charge.id, charge.cents))
}

/// The provider's client.
struct Payments {
    address: SocketAddr,
}

impl Payments {
    /// `?` means that the outcome is unknown, which is always safe. Every other answer has to be certain.
    async fn charge(&self, key: &EffectKey, order: &Order) -> Result<Charge, Failed> {
        // Without a connection, nothing was sent.
        let connection = Connection::open(self.address).await;
        let connection = connection.map_err(|error| Failed::rejected(Marked::outage(error)))?;
        // The key is also the charge's reference, because the provider cannot search by idempotency key.
        let charge = json!({ "card": order.card, "cents": order.cents, "reference": key.to_string() });
        let (status, body) = connection.post("/v1/charges", Some(key), &charge).await?;
        let error = anyhow!("{status}");
        match status.as_u16() {
            200 => Ok(serde_json::from_value(body)?),
            // The key was used with other parameters, and that request may have acted.
            400 if body["error"]["type"] == "idempotency_error" => Err(Failed::unknown(error)),
            // Some 400s are stored, and some are not. Either way, a corrected request gets a new key.
            400 => Err(Failed::rejected(error)),
            // This is not stored, so the same key can be used again.
            429 => Err(Failed::rejected(Marked::outage(error))),
            // These are stored, so this key gets the same answer from now on.
            402 => Err(Failed::declined(error)),
            500 => Err(Failed::indeterminate(error)),
            // Among them 409: another request with this key may have acted.
            _ => Err(Failed::unknown(error)),
        }
    }

    async fn find(&self, key: &EffectKey) -> anyhow::Result<Found<Charge>> {
        let connection = Connection::open(self.address).await?;
        let (status, body) = connection.get(&format!("/v1/charges/search/{key}")).await?;
        ensure!(status.is_success(), "{status}");
        // An empty result is `NotSeen`, and not `Never`: the search lags.
        Ok(serde_json::from_value::<Vec<Charge>>(body)?.pop().into())
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    if std::env::args().nth(1).as_deref() == Some("provider") {
        return provider::serve().await;
    }
    idem::effects::set_namespace("example");
    story::tell().await
}
