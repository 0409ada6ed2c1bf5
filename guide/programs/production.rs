//! The settings that the production checklist shows. They are only compiled.
#![expect(dead_code, reason = "nothing calls these functions")]

use std::time::Duration;

use idem::prelude::*;
use sqlx::postgres::PgPoolOptions;

async fn service(url: &str) -> sqlx::Result<Service<Postgres>> {
    let pool = PgPoolOptions::new().max_connections(20).connect(url).await?;
    Ok(Service::new(&pool, "shop-production")
        .version(env!("CARGO_PKG_VERSION"))
        .keep_finished(Duration::from_hours(7 * 24))
        .reserve(8) // deliveries use at most 12 connections
        .admin("0.0.0.0:9090"))
}

fn log_only_warnings() {
    tracing_subscriber::fmt().with_env_filter("info,idem=warn").init();
}
