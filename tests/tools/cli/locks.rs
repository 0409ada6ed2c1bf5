//! While another session locks the whole table, no command waits for longer than it was told to.

use std::process::Stdio;

use idem_tests::own::{PgBouncer, Postgres, Settings};
use sqlx::Connection as _;

use crate::db::{Db, Kind, on_each_database};
use crate::run::{Answer, command, run};

on_each_database! {
    every_command_times_out_when_the_table_is_locked
}

async fn every_command_times_out_when_the_table_is_locked(db: Db) {
    let db = db.migrated();
    db.insert("billing", &["evt-1"], 30).await;
    let held = db.hold_table().await;
    // The limit also applies to connecting, so it has to outlast a busy machine. To save time, they wait side by side.
    let mut waiting = Vec::new();
    for line in [
        "migrate",
        "status --exact",
        "show billing evt-1",
        "forget billing evt-1 --yes",
        "prune --retain 7d --redelivery 4d",
        "doctor",
    ] {
        let arguments: Vec<&str> = line.split(' ').collect();
        // Readers never wait on SQLite, and neither do reads of the catalogue.
        if db.kind == Kind::Sqlite && !["prune", "forget"].contains(&arguments[0]) {
            continue;
        }
        let mut idem = command(&arguments);
        idem.args(["--connect-timeout", "4s"]).env("DATABASE_URL", &db.url);
        idem.stdout(Stdio::piped()).stderr(Stdio::piped());
        waiting.push((line, idem.spawn().unwrap()));
    }
    for (line, child) in waiting {
        let answer = Answer::from(child.wait_with_output().unwrap());
        assert_eq!(answer.code, 6, "{line}: {answer:?}");
        assert!(answer.stderr.contains("another session holds"), "{line}: {answer:?}");
    }
    held.release().await;
    db.idem(&["show", "billing", "evt-1"]).done();
    if db.kind == Kind::Postgres {
        db.idem(&["days", "create", "--retain", "1d", "--ahead", "1"]).done();
        let held = db.hold_by("BEGIN; LOCK TABLE processed_messages_by_day").await;
        db.idem(&["days", "create", "--retain", "1d", "--connect-timeout", "1s"])
            .fails(6, &["another session holds"]);
        held.release().await;
    }
}

/// Behind a pooler in transaction mode, the next moment the session serves another client.
#[tokio::test]
async fn commands_do_not_change_the_lock_timeout_of_a_pooled_session() {
    let server = Postgres::start(Settings::default());
    let pooler = PgBouncer::start(&server, &Settings::default().set("default_pool_size", 1));
    let url = pooler.url("postgres");
    for command in [&["migrate"][..], &["status"], &["doctor"]] {
        run(&[command, &["--url", &url]].concat()).done();
    }
    let mut conn = sqlx::PgConnection::connect(&url).await.unwrap();
    let own: String = sqlx::query_scalar("SELECT current_setting('lock_timeout')")
        .persistent(false)
        .fetch_one(&mut conn)
        .await
        .unwrap();
    assert_eq!(own, "0");
}

/// Triggers record the limit that is in force, so no time is measured.
#[tokio::test]
async fn forget_uses_the_connect_timeout_as_its_lock_timeout() {
    let postgres = "CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
          INSERT INTO seen VALUES (extract(epoch FROM current_setting('lock_timeout')::interval)); RETURN OLD; END $$; \
        CREATE TRIGGER note AFTER DELETE ON processed_messages FOR EACH ROW EXECUTE FUNCTION note()";
    let mysql = "CREATE TRIGGER note AFTER DELETE ON processed_messages FOR EACH ROW \
        INSERT INTO seen VALUES (@@innodb_lock_wait_timeout)";
    let mut seen = Vec::new();
    for (db, trigger) in [(Db::postgres().await, postgres), (Db::mysql().await, mysql)] {
        let db = db.migrated();
        db.insert("billing", &["evt-1"], 30).await;
        db.sql(&format!("CREATE TABLE seen (seconds bigint); {trigger}")).await;
        db.idem(&["forget", "billing", "evt-1", "--yes", "--connect-timeout", "42s"])
            .done();
        seen.push(db.number("SELECT seconds FROM seen").await);
    }
    assert_eq!(seen, [42, 42]);
}
