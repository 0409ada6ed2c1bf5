//! Finished messages: a real service keeps them, and the console and the command line trace and rerun them.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]
#![allow(clippy::duplicate_mod, reason = "the files are compiled once for each database")]

#[path = "../http.rs"]
#[allow(dead_code, reason = "the suite `console` uses the rest")]
mod http;
#[path = "../../cli/run.rs"]
#[allow(dead_code, reason = "the suite `cli` uses the rest")]
mod run;

use idem_tests::consuming::until;

#[path = "."]
mod postgres {
    type Db = sqlx::Postgres;
    const SERIAL: &str = "bigserial PRIMARY KEY";
    mod days;
    mod erasing;
    mod keeping;
    mod repairs;
    mod reruns;
    #[path = "../../../support/rows_read.rs"]
    mod rows_read;
    mod shop;
    mod sizes;
    mod traces;
}

#[path = "."]
mod mysql {
    type Db = sqlx::MySql;
    const SERIAL: &str = "bigint AUTO_INCREMENT PRIMARY KEY";
    mod erasing;
    mod keeping;
    mod repairs;
    mod reruns;
    #[path = "../../../support/rows_read.rs"]
    mod rows_read;
    mod shop;
    mod sizes;
    mod traces;
}

#[path = "."]
mod sqlite {
    type Db = sqlx::Sqlite;
    const SERIAL: &str = "integer PRIMARY KEY";
    mod erasing;
    mod keeping;
    mod repairs;
    mod reruns;
    #[path = "../../../support/rows_read.rs"]
    mod rows_read;
    mod shop;
    mod sizes;
    mod traces;
}
