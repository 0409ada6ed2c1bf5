//! A service on the inbox whose handlers depend on each other's order, on each database that processes can share.
#![allow(clippy::duplicate_mod, reason = "the same tests run on each database")]

#[path = "subscriptions"]
mod postgres {
    type Db = sqlx::Postgres;
    const SERIAL: &str = "bigserial PRIMARY KEY";
    mod soak;
}

#[path = "subscriptions"]
mod mysql {
    type Db = sqlx::MySql;
    const SERIAL: &str = "bigint AUTO_INCREMENT PRIMARY KEY";
    mod soak;
}
