//! The console, over HTTP and in a browser, and the actions that it shares with the command line.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]
#![allow(clippy::duplicate_mod, reason = "some files are compiled once for each database")]

mod balancer;
mod browser;
mod fronts;
mod guard;
mod handlers;
mod http;
mod layout;
mod outage;
mod pauses;
mod pictures;
mod replicas;
#[path = "../cli/run.rs"]
#[allow(dead_code, reason = "the suite `cli` uses the rest")]
mod run;
mod safety;
mod scale;
mod selections;
mod service;
mod sparing;
mod store;
mod stories;
mod waiting;

#[path = "."]
mod postgres {
    type Db = sqlx::Postgres;
    pub(crate) mod balanced;
    mod changes;
    mod finding;
    mod jobs;
    mod operations;
    mod repairs;
    #[path = "../../support/rows_read.rs"]
    mod rows_read;
    mod wording;
}

#[path = "."]
mod mysql {
    type Db = sqlx::MySql;
    mod balanced;
    mod changes;
    mod finding;
    mod jobs;
    mod operations;
    mod repairs;
    #[path = "../../support/rows_read.rs"]
    mod rows_read;
    mod wording;
}

#[path = "."]
mod sqlite {
    type Db = sqlx::Sqlite;
    mod balanced;
    mod changes;
    mod finding;
    mod jobs;
    mod operations;
    mod repairs;
    #[path = "../../support/rows_read.rs"]
    mod rows_read;
    mod wording;
}

/// Waits until the condition holds.
async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let deadline = std::time::Instant::now() + idem_tests::examples::PATIENCE * 2;
    while !condition().await {
        assert!(std::time::Instant::now() < deadline, "waited in vain for {what}");
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
}
