//! P20 on each database: three real processes are one service, through deploys, pauses and outages.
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
    mod deploys;
    mod pauses;
    mod reports;
    mod slow_commits;
    mod world;
}

#[path = "."]
mod mysql {
    type Db = sqlx::MySql;
    const SERIAL: &str = "bigint AUTO_INCREMENT PRIMARY KEY";
    mod deploys;
    mod pauses;
    mod reports;
    mod world;
}

#[path = "."]
mod sqlite {
    type Db = sqlx::Sqlite;
    const SERIAL: &str = "integer PRIMARY KEY";
    mod deploys;
    mod pauses;
    mod reports;
    mod world;
}
