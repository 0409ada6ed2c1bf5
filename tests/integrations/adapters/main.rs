//! Deliveries through SeaORM, and through the `Idempotency-Key` header, on each database.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]
#![allow(clippy::duplicate_mod, reason = "the cases are compiled once for each database")]

mod client;
mod entities;

/// The cases that every database has to pass.
macro_rules! cases {
    () => {
        #[path = "http/cases.rs"]
        mod http;
        #[path = "http/defaults.rs"]
        mod http_defaults;
        #[path = "http/released.rs"]
        mod http_released;
        #[path = "http/server.rs"]
        mod server;

        #[path = "orm/contract.rs"]
        mod orm;
        #[path = "orm/errors.rs"]
        mod orm_errors;
        #[path = "orm/savepoints.rs"]
        mod orm_savepoints;
        #[path = "orm/world.rs"]
        mod world;
    };
}

#[path = "."]
mod postgres {
    type Db = sqlx::Postgres;
    type Connection = sqlx::PgConnection;

    cases!();
    #[path = "http/on_postgres.rs"]
    mod http_only;
    #[path = "http/shapes.rs"]
    mod http_shapes;
}

#[path = "."]
mod mysql {
    type Db = sqlx::MySql;
    type Connection = sqlx::MySqlConnection;

    cases!();
    #[path = "http/on_mysql.rs"]
    mod http_only;
}

#[path = "."]
mod sqlite {
    type Db = sqlx::Sqlite;
    type Connection = sqlx::SqliteConnection;

    cases!();
}
