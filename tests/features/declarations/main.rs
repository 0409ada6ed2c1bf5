//! P21: a change to a handler, or a second program, is safe or refused.
//!
//! `deploys` and `strangers` run two builds of a service as real processes on PostgreSQL. `rules` has the record's rules, and
//! `random` has random deploys, on each database.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]
#![allow(clippy::duplicate_mod, reason = "the rules are compiled once for each database")]

mod clusters;
mod deploys;
mod golden;
mod in_process;
mod shop;
mod sketch;
mod strangers;

#[path = "rules"]
mod postgres {
    type Db = sqlx::Postgres;
    mod acceptances;
    mod first_routes;
    mod keys;
    mod moves;
    mod owners;
    mod random;
    mod routes;
    mod starts;
    mod store;
    mod windows;
}

#[path = "rules"]
mod mysql {
    type Db = sqlx::MySql;
    mod acceptances;
    mod first_routes;
    mod keys;
    mod moves;
    mod owners;
    mod random;
    mod routes;
    mod starts;
    mod store;
    mod windows;
}

#[path = "rules"]
mod sqlite {
    type Db = sqlx::Sqlite;
    mod acceptances;
    mod first_routes;
    mod keys;
    mod moves;
    mod owners;
    mod random;
    mod routes;
    mod starts;
    mod store;
    mod windows;
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "`{part}` is not in: {text}");
    }
}
