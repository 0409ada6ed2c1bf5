//! The recipe for Stripe's events, which arrive out of order.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::UNIX_EPOCH;

use axum::http::Request;
use hmac::{Hmac, KeyInit as _, Mac as _};
use idem::prelude::*;
use idem::service::Harness;
use serde_json::{Value, json};
use sha2::Sha256;

/// Stands in for Stripe's API, which knows each subscription's present status.
#[derive(Clone, Default)]
struct Stripe(Arc<Mutex<BTreeMap<String, String>>>);

impl Stripe {
    async fn subscription_status(&self, id: &str) -> anyhow::Result<String> {
        Ok(self.0.lock().unwrap()[id].clone())
    }
}

#[idempotent(key = "id", consumer = "subscriptions", timeout = "30s")]
async fn sync(tx: &mut Tx<Postgres>, id: MessageId, Json(event): Json<Value>, State(stripe): State<Stripe>) -> anyhow::Result<()> {
    let subscription = event["data"]["object"]["id"].as_str().unwrap_or_default();
    // Lock the row first, so that an older response can never overwrite a newer one.
    let lock = "INSERT INTO subscriptions (id) VALUES ($1) ON CONFLICT (id) DO UPDATE SET id = excluded.id";
    sqlx::query(lock).bind(subscription).execute(&mut *tx).await?;
    let status = stripe.subscription_status(subscription).await?;
    let update = sqlx::query("UPDATE subscriptions SET status = $1 WHERE id = $2");
    update.bind(status).bind(subscription).execute(tx).await?;
    Ok(())
}

fn subscriptions(pool: &sqlx::PgPool, stripe: Stripe, secret: &str) -> anyhow::Result<Service<Postgres, Stripe>> {
    let service = Service::new(pool, "shop")
        .state(stripe)
        .webhook("/stripe", Webhook::stripe(secret)?.key("/data/object/id")?)
        .on("stripe:customer.subscription.*", sync)
        .ignore("stripe:#")
        .serve("0.0.0.0:8080", ());
    Ok(service.waive("shared-consumer"))
}

#[test]
fn a_subscription_ends_in_its_last_state_in_whatever_order_its_events_arrive() -> anyhow::Result<()> {
    crate::sandbox::in_own_process(post_in_every_order)
}

#[tokio::main]
async fn post_in_every_order() -> anyhow::Result<()> {
    const HISTORY: [&str; 3] = ["incomplete", "past_due", "active"];
    let sandbox = crate::sandbox::open().await?;
    let pool = sandbox.pool.clone();
    sqlx::raw_sql("CREATE TABLE subscriptions (id text PRIMARY KEY, status text)").execute(&pool).await?;
    let stripe = Stripe::default();
    let of_service = pool.clone();
    let client = stripe.clone();
    let mut app = Harness::new(move || subscriptions(&of_service, client.clone(), "whsec_secret").unwrap()).await;

    let now = UNIX_EPOCH.elapsed()?.as_secs();
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let id = format!("sub_{order:?}");
        stripe.0.lock().unwrap().insert(id.clone(), HISTORY[2].to_owned());
        for step in order {
            let object = json!({"id": id, "status": HISTORY[step]});
            let kind = "customer.subscription.updated";
            let event = json!({"id": format!("{id} {step}"), "type": kind, "created": now, "livemode": true, "data": {"object": object}});
            let mac = Hmac::<Sha256>::new_from_slice(b"whsec_secret")?.chain_update(format!("{now}.{event}"));
            let signature = format!("t={now},v1={}", hex::encode(mac.finalize().into_bytes()));
            let request = Request::post("/stripe").header("stripe-signature", signature).body(event.to_string())?;
            assert_eq!(app.request(request).await.status(), 204);
        }
    }
    app.settle().await;
    let statuses: Vec<String> = sqlx::query_scalar("SELECT status FROM subscriptions").fetch_all(&pool).await?;
    assert_eq!(statuses, ["active"; 6]);
    drop(app);
    sandbox.close_with(0).await
}
