//! The settings that the chapters on a message's life and on production show. They are only compiled.
#![expect(dead_code, reason = "these functions only build settings")]

use std::time::Duration;

use idem::Policy;
use idem::service::Service;
use sqlx::{PgPool, Postgres};

fn with_other_delays(service: Service<Postgres>) -> Service<Postgres> {
    let policy = Policy::patient().backoff(Duration::from_secs(5), Duration::from_mins(30));
    let service = service.policy(&policy);
    service.timeout(Duration::from_secs(30))
}

async fn for_production(url: &str) -> anyhow::Result<Service<Postgres>> {
    let pool: PgPool = sqlx::postgres::PgPoolOptions::new().max_connections(20).connect(url).await?;
    let service = Service::new(&pool, "shop-production")
        .reserve(8) // deliveries use at most 12 connections
        .grace(Duration::from_secs(25))
        .admin("0.0.0.0:9090");
    Ok(service)
}
