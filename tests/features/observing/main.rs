//! What an operator sees: events, metrics, and the answers of a real Prometheus.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]
#![allow(clippy::duplicate_mod, reason = "the same tests run on each database")]

mod bodies;
mod particular;
mod questions;
mod relay;
mod settings;
mod watch;
mod workload;

#[path = "."]
mod sqlite {
    use sqlx::{Sqlite as Db, SqliteConnection as Conn};
    const WIRE: Option<idem_tests::Wire> = None;
    mod effects;
    pub(crate) mod events;
    pub(crate) mod letters;
    pub(crate) mod outbox;
}

#[path = "."]
mod postgres {
    use sqlx::{PgConnection as Conn, Postgres as Db};
    const WIRE: Option<idem_tests::Wire> = Some(idem_tests::Wire::Postgres);
    mod effects;
    pub(crate) mod events;
    pub(crate) mod letters;
    pub(crate) mod outbox;
}

#[path = "."]
mod mysql {
    use sqlx::{MySql as Db, MySqlConnection as Conn};
    const WIRE: Option<idem_tests::Wire> = Some(idem_tests::Wire::MySql);
    mod effects;
    pub(crate) mod events;
    pub(crate) mod letters;
    pub(crate) mod outbox;
}
