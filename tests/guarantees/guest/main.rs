//! P23: what whoever runs the database sees of idem, after work that succeeds and after calls that are cut off.
#![allow(clippy::unwrap_used, clippy::panic, reason = "a test that cannot go on fails")]
#![allow(clippy::duplicate_mod, reason = "the tests are compiled once for each database")]

mod commits;
mod servers;

#[path = "."]
mod postgres {
    type Db = sqlx::Postgres;
    type Conn = sqlx::PgConnection;
    use crate::servers::Postgres as Server;

    const SLOW: &str = "SELECT pg_sleep(900)";
    const SESSIONS: &str =
        "SELECT count(*) FROM pg_stat_activity WHERE application_name = current_setting('application_name')";

    mod cut_off;
    mod leftovers;
    mod statistics;
}

#[path = "."]
mod mysql {
    type Db = sqlx::MySql;
    type Conn = sqlx::MySqlConnection;
    use crate::servers::MySql as Server;

    const SLOW: &str =
        "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 900) SELECT SUM(SLEEP(1)) FROM n";
    const SESSIONS: &str = "SELECT count(*) FROM information_schema.processlist WHERE db = DATABASE()";

    mod cut_off;
    mod leftovers;
    mod statistics;
}
