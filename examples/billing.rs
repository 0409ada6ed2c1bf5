//! A whole application without a broker. Its API issues invoices and charges cards, signed webhooks report bank
//! transfers, a reminder goes out after three days unless the invoice is paid, and a report runs every night.
//!
//! ```text
//! cargo run --example billing     # on a temporary SQLite file
//! cargo test --example billing    # waits for no real time
//! DATABASE_URL=postgres://… API_TOKEN=… WEBHOOK_SECRET=… cargo run --example billing -F billing_postgres
//! ```
//!
//! On PostgreSQL, you can run any number of replicas. Each serves the API and handles messages, unless you set `ROLE=web` or
//! `ROLE=worker`.
//!
//! Without a `DATABASE_URL`, the token is `demo`, and the secret
//! `whsec_demo`. Send each of these requests twice:
//!
//! ```text
//! api() { curl -i -X POST -H 'Authorization: Bearer demo' -H 'Idempotency-Key: k1' "127.0.0.1:8080/$@"; }
//! api invoices --json '{"id": "in-1", "email": "ann@example.org", "cents": 500}'
//!
//! body='{"id": "evt-1", "type": "transfer.received", "client": "api", "invoice": "in-1", "cents": 200}'
//! time=$(date +%s)
//! signature=$(printf %s "$time.$body" | openssl dgst -sha256 -hmac whsec_demo -r | cut -c -64)
//! curl -i 127.0.0.1:8080/webhooks -H "Stripe-Signature: t=$time,v1=$signature" --json "$body"
//!
//! api invoices/in-1/payments    # charges the other 300 cents
//! ```
//!
//! The provider declines a charge of over 100,000 cents, and its answer to one of 999 cents is lost: the request gets a 503,
//! and the provider's webhook records the charge. For several clients, set `API_TOKEN=acme:secret1,globex:secret2`.
//!
//! You would write `api.rs`, `handlers.rs`, `service.rs` and `tests.rs` in `billing`. `world.rs` has the tables, and plays
//! the providers. `LISTEN` is the address of the API, and `ADMIN` that of `/readyz` and `/metrics`. If your PostgreSQL does
//! not flush its commits to disk, set `WAIVE=durability`.
#![allow(clippy::duplicate_mod, reason = "the application is compiled for two databases")]

use std::env;

use idem::service::Service;
use sqlx::SqlitePool;
use sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode, SqlitePoolOptions};

// Your application has one database, and needs neither of these two modules.
#[cfg(feature = "billing_postgres")]
#[path = "billing"]
mod on_postgres {
    type Db = sqlx::Postgres;
    mod api;
    mod handlers;
    pub(crate) mod service;
    pub(crate) mod world;
}

#[path = "billing"]
mod on_sqlite {
    type Db = sqlx::Sqlite;
    mod api;
    mod handlers;
    pub(crate) mod service;
    #[cfg(test)]
    mod tests;
    pub(crate) mod world;

    #[cfg(test)]
    use super::temporary_database as database;
}

struct Config {
    listen: String,
    admin: String,
    api_token: String,
    webhook_secret: String,
    role: Role,
}

#[derive(Clone, Copy, PartialEq)]
enum Role {
    Web,
    Worker,
    Both,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_ansi(false).init();
    let url = env::var("DATABASE_URL").ok();
    let secret = |name: &str, demo: &str| match env::var(name) {
        Ok(value) if !value.is_empty() => Ok(value),
        _ if url.is_none() => Ok(demo.to_owned()),
        _ => Err(anyhow::anyhow!("set {name}")),
    };
    let config = Config {
        listen: env::var("LISTEN").unwrap_or_else(|_| "127.0.0.1:8080".to_owned()),
        admin: env::var("ADMIN").unwrap_or_else(|_| "127.0.0.1:9090".to_owned()),
        api_token: secret("API_TOKEN", "demo")?,
        webhook_secret: secret("WEBHOOK_SECRET", "whsec_demo")?,
        role: match env::var("ROLE").unwrap_or_default().as_str() {
            "web" => Role::Web,
            "worker" => Role::Worker,
            "" => Role::Both,
            other => anyhow::bail!("ROLE is `{other}`; set it to `web` or `worker`, or unset it to run both"),
        },
    };
    match url {
        #[cfg(feature = "billing_postgres")]
        Some(url) => {
            let pool = sqlx::PgPool::connect(&url).await;
            let pool = anyhow::Context::context(pool, "cannot connect to DATABASE_URL")?;
            on_postgres::world::create_tables(&pool).await?;
            run(on_postgres::service::billing(&pool, &config)?).await
        }
        #[cfg(not(feature = "billing_postgres"))]
        Some(_) => anyhow::bail!("DATABASE_URL needs the PostgreSQL driver; add `-F billing_postgres`, or unset it"),
        None => {
            let (_directory, pool) = temporary_database().await?;
            on_sqlite::world::create_tables(&pool).await?;
            run(on_sqlite::service::billing(&pool, &config)?).await
        }
    }
}

async fn run<DB: idem::Backend>(service: Service<DB, impl Send + Sync + 'static>) -> anyhow::Result<()> {
    let service = env::var("WAIVE").into_iter().fold(service, Service::waive);
    Ok(service.run().await?)
}

async fn temporary_database() -> anyhow::Result<(tempfile::TempDir, SqlitePool)> {
    let directory = tempfile::tempdir()?;
    let options = SqliteConnectOptions::new().filename(directory.path().join("billing.db"));
    let options = options.create_if_missing(true).journal_mode(SqliteJournalMode::Wal);
    let pool = SqlitePoolOptions::new().max_connections(1).connect_with(options);
    Ok((directory, pool.await?))
}
