//! The wiring.

use axum::{Router, middleware::map_request_with_state, routing::post};
use idem_axum::endpoint;
use idem_consume::{Inbox, Service, inbox::Webhook};
use sqlx::Pool;

use super::{Db, api, handlers, world::Providers};
use crate::Config;

pub(crate) fn billing(pool: &Pool<Db>, config: &Config) -> anyhow::Result<Service<Db, Providers>> {
    let (inbox, providers) = (Inbox::new(pool, "billing"), Providers::new(pool));
    let app = Router::new()
        .route("/invoices", post(endpoint(pool, api::issue)))
        .route("/invoices/{id}/payments", post(endpoint(pool, api::pay)))
        .route_layer(map_request_with_state(config.api_token.clone(), api::authenticate))
        .route("/webhooks", inbox.webhook(Webhook::stripe(&config.webhook_secret)?))
        .with_state(providers.clone());
    let routes = inbox
        .consumer()
        .on("transfer.received", handlers::book)
        .on("charge.succeeded", handlers::charged)
        .on("reminder.due", handlers::remind)
        .on("night", handlers::report);
    Ok(Service::new(pool, "billing-example")
        .state(providers)
        .waive("shared-consumer") // `pay` and `charged` share theirs on purpose
        .consume(routes)
        .publish_to(inbox)
        .schedule("night", "0 3 * * *")
        .serve(&config.listen, app)
        .admin(&config.admin))
}
