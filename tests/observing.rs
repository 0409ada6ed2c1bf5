//! What an operator sees: events, metrics, and the answers of a real Prometheus.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]
#![allow(clippy::duplicate_mod, reason = "the same tests run on each database")]

#[path = "observing/bodies.rs"]
mod bodies;
#[path = "observing/particular.rs"]
mod particular;
#[path = "observing/questions.rs"]
mod questions;
#[path = "observing/relay.rs"]
mod relay;
#[path = "observing/settings.rs"]
mod settings;
#[path = "observing/watch.rs"]
mod watch;
#[path = "observing/workload.rs"]
mod workload;

#[path = "observing"]
mod sqlite {
    use sqlx::{Sqlite as Db, SqliteConnection as Conn};
    const WIRE: Option<idem_tests::Wire> = None;
    mod effects;
    pub(crate) mod events;
    pub(crate) mod letters;
    pub(crate) mod outbox;
}

#[path = "observing"]
mod postgres {
    use sqlx::{PgConnection as Conn, Postgres as Db};
    const WIRE: Option<idem_tests::Wire> = Some(idem_tests::Wire::Postgres);
    mod effects;
    pub(crate) mod events;
    pub(crate) mod letters;
    pub(crate) mod outbox;
}

#[path = "observing"]
mod mysql {
    use sqlx::{MySql as Db, MySqlConnection as Conn};
    const WIRE: Option<idem_tests::Wire> = Some(idem_tests::Wire::MySql);
    mod effects;
    pub(crate) mod events;
    pub(crate) mod letters;
    pub(crate) mod outbox;
}
