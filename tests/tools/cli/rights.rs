//! If the user lacks a right, the exit code is 5, and the message names the right.

use idem_tests::own::{MariaDb, Settings};

use crate::db::{Db, Kind};
use crate::run::run;

/// Creates a user who may only read the table of claims, and returns their URL.
async fn reader(db: &Db) -> (String, String) {
    let user = format!("ro_{}", &db.name()[5..21]);
    let name = db.name();
    db.sql(&match db.kind {
        Kind::Postgres => format!(
            "CREATE ROLE {user} LOGIN PASSWORD 'geheim'; GRANT USAGE ON SCHEMA {name} TO {user}; GRANT SELECT ON processed_messages TO {user}"
        ),
        _ => format!(
            "CREATE USER {user}@'%' IDENTIFIED BY 'geheim'; GRANT SELECT ON {name}.processed_messages TO {user}@'%'"
        ),
    })
    .await;
    let (scheme, rest) = db.url.split_once("://").unwrap();
    let (_, rest) = rest.split_once('@').unwrap();
    (format!("{scheme}://{user}:geheim@{rest}"), user)
}

async fn drop_user(db: &Db, user: &str) {
    db.sql(&match db.kind {
        Kind::Postgres => format!("DROP OWNED BY {user}; DROP ROLE {user}"),
        _ => format!("DROP USER {user}@'%'"),
    })
    .await;
}

#[tokio::test]
async fn a_read_only_user_can_inspect_but_is_refused_changes() {
    for db in [Db::postgres().await, Db::mysql().await] {
        let db = db.migrated();
        db.insert("billing", &["evt-1", "evt-2"], 30).await;
        let (url, user) = reader(&db).await;
        let idem = |arguments: &[&str]| run(&[arguments, &["--url", &url]].concat());
        let prune = ["prune", "--window", "billing=7d", "--redelivery", "4d"];
        // These commands need no other right.
        let read = [
            idem(&["status"]),
            idem(&["show", "billing", "evt-1"]),
            idem(&["migrate"]),
            idem(&[&prune[..], &["--dry-run"]].concat()),
        ];
        let forget = idem(&["forget", "billing", "evt-1", "--yes"]);
        let pruned = idem(&prune);
        let nothing_due = idem(&["prune", "--retain", "70d", "--redelivery", "4d"]);
        let doctor = idem(&["doctor"]);
        db.sql("DROP TABLE processed_messages").await;
        let migrate = idem(&["migrate"]);
        drop_user(&db, &user).await;

        for answer in read {
            answer.done();
        }
        let who = format!("the user `{user}` does not have permission to do this");
        forget.fails(5, &[&who, "needs SELECT and DELETE on processed_messages", "grant it"]);
        pruned.fails(5, &[&who, "needs SELECT and DELETE on processed_messages"]);
        nothing_due.fails(5, &[&who, "needs SELECT and DELETE on processed_messages"]);
        migrate.fails(5, &[&who, "permission to create tables"]);
        if db.kind == Kind::Postgres {
            assert!(doctor.stdout.contains("error   rights: "), "{doctor:?}");
            assert_eq!(doctor.code, 1, "{doctor:?}");
        }
    }
}

#[tokio::test]
async fn a_read_only_sqlite_file_can_be_inspected_but_not_changed() {
    let db = Db::sqlite().await.migrated();
    db.insert("billing", &["evt-1"], 30).await;
    let url = db.url.replace("mode=rwc", "mode=ro");
    let idem = |arguments: &[&str]| run(&[arguments, &["--url", &url]].concat());
    idem(&["status"]).done();
    idem(&["show", "billing", "evt-1"]).done();
    idem(&["forget", "billing", "evt-1", "--yes"]).fails(5, &["test.db` cannot be written", "mode=ro"]);
    idem(&["prune", "--window", "billing=7d", "--redelivery", "4d"]).fails(5, &["cannot be written", "mode=ro"]);
    assert_eq!(db.claims().await, 1);
}

/// As on a replica.
#[tokio::test]
async fn a_read_only_server_can_be_inspected_but_not_changed() {
    let db = Db::postgres().await.migrated();
    db.insert("billing", &["evt-1"], 30).await;
    let url = format!("{}&options[default_transaction_read_only]=on", db.url);
    let idem = |arguments: &[&str]| run(&[arguments, &["--url", &url]].concat());
    idem(&["status"]).done();
    let forget = idem(&["forget", "billing", "evt-1", "--yes"]);
    forget.fails(5, &["is read-only", "connect to the primary"]);
    assert_eq!(db.claims().await, 1);
}

/// The rights that a refusal names are sufficient.
#[tokio::test]
async fn prune_works_with_the_privileges_that_its_hint_lists() {
    for db in [Db::postgres().await, Db::mysql().await] {
        let db = db.migrated();
        db.insert("billing", &["evt-1", "evt-2"], 30).await;
        db.sql(match db.kind {
            Kind::Postgres => idem::sql::POSTGRES_ARCHIVE,
            _ => idem::sql::MYSQL_ARCHIVE,
        })
        .await;
        let (url, user) = reader(&db).await;
        let prune = ["prune", "--window", "billing=7d", "--redelivery", "4d"];
        let prune = [&prune[..], &["--archive-table", "--url", &url]].concat();
        let refused = run(&prune);
        let to = match db.kind {
            Kind::Postgres => user.clone(),
            _ => format!("{user}@'%'"),
        };
        db.sql(&format!(
            "GRANT SELECT, DELETE, UPDATE ON processed_messages TO {to}; GRANT SELECT, INSERT ON processed_messages_archive TO {to}"
        ))
        .await;
        let pruned = run(&prune);
        drop_user(&db, &user).await;
        refused.fails(5, &["SELECT and DELETE on processed_messages, and UPDATE"]);
        assert!(pruned.done().starts_with("removed 2 claims"));
    }
}

/// The server refuses the table's engine, which says nothing about write access.
#[test]
fn migrate_fails_on_a_server_that_enforces_another_storage_engine() {
    let server = MariaDb::start(Settings::default().set("enforce-storage-engine", "Aria"));
    let migrate = run(&["migrate", "--url", &server.url("test")]);
    migrate.fails(8, &["NO_ENGINE_SUBSTITUTION"]);
    assert!(!migrate.stderr.contains("read-only"), "{migrate:?}");
}
