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
    use idem_tests_macros::postgres as only_on;

    type Db = sqlx::Postgres;
    const SERIAL: &str = "bigserial PRIMARY KEY";
    mod absences;
    mod deploys;
    mod names;
    mod pauses;
    mod programs;
    mod reports;
    mod restores;
    mod roles;
    mod senders;
    mod shared_sources;
    mod slow_commits;
    mod upgrades;
    mod waiting;
    mod web;
    mod web_first;
    mod world;
}

#[path = "."]
mod mysql {
    use idem_tests_macros::mysql as only_on;

    type Db = sqlx::MySql;
    const SERIAL: &str = "bigint AUTO_INCREMENT PRIMARY KEY";
    mod absences;
    mod deploys;
    mod names;
    mod pauses;
    mod programs;
    mod reports;
    mod restores;
    mod roles;
    mod senders;
    mod shared_sources;
    mod upgrades;
    mod waiting;
    mod web;
    mod web_first;
    mod world;
}

#[path = "."]
mod sqlite {
    use idem_tests_macros::sqlite as only_on;

    type Db = sqlx::Sqlite;
    const SERIAL: &str = "integer PRIMARY KEY";
    mod absences;
    mod deploys;
    mod names;
    mod pauses;
    mod programs;
    mod reports;
    mod restores;
    mod roles;
    mod senders;
    mod shared_sources;
    mod upgrades;
    mod waiting;
    mod web;
    mod web_first;
    mod world;
}
