//! Walks the findings about attempts, dead letters, effects and the outbox. They need a program whose handlers have
//! attempts and effects.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]
#![allow(clippy::duplicate_mod, reason = "the same walks run on each database")]

use idem_tests::findings::{self, Suite};

#[path = "."]
mod sqlite {
    use sqlx::{Sqlite as Db, SqliteConnection as Conn};
    pub(crate) mod effects;
    pub(crate) mod letters;
    pub(crate) mod outbox;
}

#[path = "."]
mod postgres {
    use sqlx::{PgConnection as Conn, Postgres as Db};
    pub(crate) mod effects;
    pub(crate) mod letters;
    pub(crate) mod outbox;
    pub(crate) mod reach;
    pub(crate) mod sequences;
}

#[path = "."]
mod mysql {
    use sqlx::{MySql as Db, MySqlConnection as Conn};
    pub(crate) mod effects;
    mod gates;
    pub(crate) mod letters;
    pub(crate) mod outbox;
}

#[tokio::test]
async fn each_doctor_finding_about_dead_letters_disappears_after_its_suggested_fix() {
    let mut walked = Box::pin(sqlite::letters::walk()).await;
    walked.extend(Box::pin(postgres::letters::walk()).await);
    walked.extend(Box::pin(mysql::letters::walk()).await);
    findings::assert_all(Suite::Letters, &walked);
}

#[tokio::test]
async fn each_doctor_finding_about_external_calls_disappears_after_its_suggested_fix() {
    findings::assert_all(Suite::Effects, &Box::pin(sqlite::effects::walk()).await);
    findings::assert_all(Suite::Effects, &Box::pin(postgres::effects::walk()).await);
    findings::assert_all(Suite::Effects, &Box::pin(mysql::effects::walk()).await);
}

#[tokio::test]
async fn each_doctor_finding_about_the_outbox_disappears_after_its_suggested_fix() {
    let mut walked = Box::pin(sqlite::outbox::walk()).await;
    walked.extend(Box::pin(postgres::outbox::walk()).await);
    walked.extend(Box::pin(mysql::outbox::walk()).await);
    findings::assert_all(Suite::Outbox, &walked);
}

#[tokio::test]
async fn p16_doctor_reports_rows_that_a_background_worker_cannot_see_until_that_is_fixed() {
    findings::assert_all(Suite::Reach, &Box::pin(postgres::reach::walk()).await);
}

#[tokio::test]
async fn p16_doctor_reports_each_sequence_that_is_behind_until_its_statement_has_run() {
    findings::assert_all(Suite::Sequences, &Box::pin(postgres::sequences::walk()).await);
}
