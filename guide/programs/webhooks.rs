//! The chapter on webhooks. It is only compiled; the recipe for Stripe runs such a service.
#![expect(dead_code, reason = "nothing runs this service")]

use crate::inbox::mail as thank;
use idem::service::Waiting;

use idem::prelude::*;

fn service(pool: &sqlx::PgPool, secret: &str) -> anyhow::Result<Service<Postgres>> {
    Ok(Service::new(pool, "shop")
        .webhook("/stripe", Webhook::stripe(secret)?)
        .on("stripe:invoice.paid", thank)
        .ignore("stripe:#")
        .serve("0.0.0.0:8080", ()))
}

#[idempotent(key = "id", consumer = "stripe-mirror")]
async fn mirror(tx: &mut Tx<Postgres>, id: MessageId, Json(event): Json<serde_json::Value>) -> anyhow::Result<()> {
    sqlx::query("SELECT store_stripe_object($1::jsonb)").bind(event.to_string()).execute(tx).await?;
    Ok(())
}

fn with_one_handler(pool: &sqlx::PgPool, secret: &str) -> anyhow::Result<Service<Postgres>> {
    let inbox = Inbox::new(pool, "shop");
    let stripe = Webhook::stripe(secret)?.name("stripe")?.key("/data/object/customer")?;
    let routes = inbox.consumer().wait_in_inbox(Waiting::new().overtake_missing_rows()).on("stripe:#", mirror);
    let app = axum::Router::new().route("/stripe", inbox.webhook(stripe));
    Ok(Service::new(pool, "shop").consume(routes).publish_to(inbox).serve("0.0.0.0:8080", app))
}
