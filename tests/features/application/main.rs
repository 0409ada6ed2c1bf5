//! A service as a whole application: its web server, its endpoints, its hook, and the harness for its tests.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]
#![allow(clippy::duplicate_mod, reason = "the cases are compiled once for each database")]

#[path = "."]
mod postgres {
    type Db = sqlx::Postgres;
    const SERIAL: &str = "bigserial PRIMARY KEY";
    mod endpoints;
    mod harness;
    mod hook;
    mod payments;
    mod released;
    mod running;
    mod server;
    mod slow_requests;
    mod stores;
    mod world;
}

#[path = "."]
mod mysql {
    type Db = sqlx::MySql;
    const SERIAL: &str = "bigint AUTO_INCREMENT PRIMARY KEY";
    mod endpoints;
    mod harness;
    mod payments;
    mod world;
}

#[path = "."]
mod sqlite {
    type Db = sqlx::Sqlite;
    const SERIAL: &str = "integer PRIMARY KEY";
    mod endpoints;
    mod harness;
    mod payments;
    mod released;
    mod running;
    mod slow_requests;
    mod world;
}
