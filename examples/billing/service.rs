//! The wiring.

use axum::{Router, middleware::map_request_with_state, routing::post};
use idem::prelude::*;
use sqlx::Pool;

use super::{Db, api, handlers, world::Providers};
use crate::Config;

pub(crate) fn billing(pool: &Pool<Db>, config: &Config) -> anyhow::Result<Service<Db, Providers>> {
    let providers = Providers::new(pool);
    let app = Router::new()
        .route("/invoices", post(endpoint(pool, api::issue)))
        .route("/invoices/{id}/payments", post(endpoint(pool, api::pay)))
        .route_layer(map_request_with_state(config.api_token.clone(), api::authenticate))
        .with_state(providers.clone());
    Ok(Service::new(pool, "billing-example")
        .state(providers)
        .webhook("/webhooks", Webhook::stripe(&config.webhook_secret)?)
        .on("stripe:transfer.received", handlers::book)
        .on("stripe:charge.succeeded", handlers::charged)
        .on("reminder.due", handlers::remind)
        .on("night", handlers::report)
        .schedule("night", "0 3 * * *")
        .retry_unmarked_errors()
        .serve(&config.listen, app)
        .admin(&config.admin))
}
