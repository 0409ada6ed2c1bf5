//! The wiring.

use axum::{Router, middleware::map_request_with_state, routing::post};
use idem::prelude::*;
use sqlx::Pool;

use super::{Db, api, handlers, world::Providers};
use crate::{Config, Role};

pub(crate) fn billing(pool: &Pool<Db>, config: &Config) -> anyhow::Result<Service<Db, Providers>> {
    let providers = Providers::new(pool);
    let app = Router::new()
        .route("/invoices", post(endpoint(pool, api::issue)))
        .route("/invoices/{id}/payments", post(endpoint(pool, api::pay)))
        .route_layer(map_request_with_state(config.api_token.clone(), api::authenticate))
        .with_state(providers.clone());
    let service = Service::new(pool, "billing-example")
        .state(providers)
        .on("stripe:transfer.received", handlers::book)
        .on("stripe:charge.succeeded", handlers::charged)
        .on("reminder.due", handlers::remind)
        .on("night", handlers::report)
        .schedule("night", "0 3 * * *")
        .keep_finished(std::time::Duration::from_hours(7 * 24))
        .admin(&config.admin);
    if config.role == Role::Worker {
        return Ok(service);
    }
    let stripe = Webhook::stripe(&config.webhook_secret)?;
    let service = service.webhook("/webhooks", stripe).serve(&config.listen, app);
    if config.role == Role::Web {
        return Ok(service.consume_elsewhere());
    }
    Ok(service)
}
