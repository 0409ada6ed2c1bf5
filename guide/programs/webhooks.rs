//! The chapter on webhooks. It is only compiled; the recipe for Stripe runs such a service.
#![expect(dead_code, reason = "nothing runs this service")]

use crate::inbox::mail as thank;

use idem::prelude::*;

fn service(pool: &sqlx::PgPool, secret: &str) -> anyhow::Result<Service<Postgres>> {
    Ok(Service::new(pool, "shop")
        .webhook("/stripe", Webhook::stripe(secret)?)
        .on("stripe:invoice.paid", thank)
        .ignore("stripe:#")
        .serve("0.0.0.0:8080", ()))
}
