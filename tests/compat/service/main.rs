//! P17: today's service takes over what the service of a release has left behind: its inbox, schedules, pauses, reports,
//! history and jobs, and its declarations, acceptances, named senders and reservations.
//!
//! `data` has a folder for each release since these tables exist, with what `program.rs` stored when it ran on that
//! release, and `guarded` and `backlog` have the same for their modules. `RELEASING.md` says how to add one.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]
#![allow(clippy::duplicate_mod, reason = "the same tests run on each database")]

#[path = "."]
mod postgres {
    type Db = sqlx::Postgres;
    const DATABASE: &str = "postgres";
    mod backlog;
    mod data;
    mod guarded;
    mod inbox_upgrade;
    mod program;
    mod takeover;
}

#[path = "."]
mod mysql {
    type Db = sqlx::MySql;
    const DATABASE: &str = "mysql";
    mod backlog;
    mod data;
    mod guarded;
    mod inbox_upgrade;
    mod program;
    mod takeover;
}

#[path = "."]
mod sqlite {
    type Db = sqlx::Sqlite;
    const DATABASE: &str = "sqlite";
    mod backlog;
    mod data;
    mod guarded;
    mod inbox_upgrade;
    mod program;
    mod takeover;
}
