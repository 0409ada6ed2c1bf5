//! One replica of a service, whose routes come from its environment. It prints `ready` once it has started.
#![allow(clippy::duplicate_mod, reason = "the service is compiled once for each database")]

#[path = "."]
mod postgres {
    type Db = sqlx::Postgres;
    pub(crate) mod service;
    pub(crate) mod short_form;
}

#[path = "."]
mod mysql {
    type Db = sqlx::MySql;
    pub(crate) mod service;
    pub(crate) mod short_form;
}

#[path = "."]
mod sqlite {
    type Db = sqlx::Sqlite;
    pub(crate) mod service;
    pub(crate) mod short_form;
}

fn setting(name: &str) -> String {
    std::env::var(name).unwrap_or_default()
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let is_short_form = setting("FORM") == "short";
    match setting("DATABASE_URL").split(':').next() {
        Some("sqlite") if is_short_form => Box::pin(sqlite::short_form::run()).await,
        Some("mysql") if is_short_form => Box::pin(mysql::short_form::run()).await,
        Some("sqlite") => Box::pin(sqlite::service::run()).await,
        Some("mysql") => Box::pin(mysql::service::run()).await,
        _ if is_short_form => Box::pin(postgres::short_form::run()).await,
        _ => Box::pin(postgres::service::run()).await,
    }
}
