//! One process of a service on the inbox, whose subscriptions are activated and ended by different handlers.
#![allow(clippy::duplicate_mod, reason = "the service is compiled once for each database")]

#[path = "."]
mod postgres {
    type Db = sqlx::Postgres;
    pub(crate) mod service;
}

#[path = "."]
mod mysql {
    type Db = sqlx::MySql;
    pub(crate) mod service;
}

#[tokio::main(worker_threads = 2)]
async fn main() -> anyhow::Result<()> {
    let url = std::env::var("DATABASE_URL")?;
    if url.starts_with("postgres") {
        postgres::service::run(&url).await
    } else {
        mysql::service::run(&url).await
    }
}
