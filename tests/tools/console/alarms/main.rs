//! What needs no person raises no alarm, and what needs one is named. The handlers here have effects, which would change
//! what the doctor finds in the suite `console`.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]
#![allow(clippy::duplicate_mod, reason = "one file is compiled once for each database")]

mod behind;
mod causes;
mod expected;
mod named;
mod quiet;
mod rules;
mod stage;

#[path = "."]
mod postgres {
    type Db = sqlx::Postgres;
    mod brief_outage;
    mod retried;
}

#[path = "."]
mod mysql {
    type Db = sqlx::MySql;
    mod brief_outage;
    mod retried;
}

#[path = "."]
mod sqlite {
    type Db = sqlx::Sqlite;
    mod brief_outage;
    mod retried;
}
