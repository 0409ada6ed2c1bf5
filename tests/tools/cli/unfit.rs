//! Tables that `migrate` cannot put right: the commands say what is wrong, and their remedies work.

use crate::db::{Db, Kind, on_each_database};
use crate::run::run;

const PRUNE: &[&str] = &["prune", "--window", "billing=2h", "--redelivery", "1h"];

on_each_database! {
    a_claims_table_not_created_by_idem_is_reported_and_not_altered
    claims_from_a_table_without_timestamps_survive_the_suggested_migration
    a_view_in_place_of_the_claims_table_is_reported
    a_missing_column_is_reported_even_if_the_index_is_missing_too
    prune_reports_claims_that_a_foreign_key_prevents_it_from_deleting
}

/// Follows the first remedy that is printed after `what`.
pub(crate) async fn follow(db: &Db, output: &str, what: &str) {
    let (_, rest) = output.split_once(what).expect(output);
    let (_, remedy) = rest.split_once("remedy: ").expect(output);
    let remedy = remedy.lines().next().unwrap().split("; or").next().unwrap();
    for step in remedy.split('`').skip(1).step_by(2) {
        match step {
            "idem migrate" => drop(db.idem(&["migrate"]).done()),
            _ => db.sql(&step.replace('…', "claims")).await,
        }
    }
}

/// Both `doctor` and `migrate` report this error, and neither does after its remedy.
async fn walk(db: &Db, what: &str) {
    let doctor = db.idem(&["doctor", "--json"]);
    assert!(doctor.code == 1 && doctor.stdout.contains(what), "{doctor:?}");
    let refused = db.idem(&["migrate"]);
    refused.fails(8, &[what]);
    follow(db, &refused.stderr, what).await;
    db.idem(&["migrate"]).done();
    db.idem(&["doctor"]).done();
}

async fn a_claims_table_not_created_by_idem_is_reported_and_not_altered(db: Db) {
    db.sql("CREATE TABLE processed_messages (id int PRIMARY KEY)").await;
    db.idem(&["status"]).fails(8, &["was not created by idem"]);
    walk(&db, "was not created by idem").await;
    // Fails on MySQL and SQLite if columns were added.
    db.sql("INSERT INTO old_processed_messages VALUES (1)").await;
}

async fn claims_from_a_table_without_timestamps_survive_the_suggested_migration(db: Db) {
    db.sql("CREATE TABLE processed_messages (consumer text, message_id text)")
        .await;
    db.sql("INSERT INTO processed_messages VALUES ('billing', 'evt-1')")
        .await;
    walk(&db, "was not created by idem").await;
    db.idem(&["show", "billing", "evt-1"]).done();
}

async fn a_view_in_place_of_the_claims_table_is_reported(db: Db) {
    let db = db.migrated();
    db.sql("ALTER TABLE processed_messages RENAME TO claims").await;
    db.sql("CREATE VIEW processed_messages AS SELECT * FROM claims").await;
    walk(&db, "is a view").await;
}

async fn a_missing_column_is_reported_even_if_the_index_is_missing_too(db: Db) {
    let db = db.migrated();
    let on = if db.kind == Kind::MySql {
        "ON processed_messages"
    } else {
        ""
    };
    db.sql(&format!("DROP INDEX processed_messages_processed_at {on}"))
        .await;
    db.sql("ALTER TABLE processed_messages DROP COLUMN result").await;
    let found = || {
        let report = db.idem(&["doctor", "--json"]).stdout;
        ["there is no index", "lacks columns"].map(|what| report.contains(what))
    };
    assert_eq!(found(), [true; 2]);
    db.idem(&["migrate"]).done();
    assert_eq!(found(), [false; 2]);
}

async fn prune_reports_claims_that_a_foreign_key_prevents_it_from_deleting(db: Db) {
    let db = db.migrated();
    db.insert("billing", &["evt-1", "evt-2"], 30).await;
    let kind = if db.kind == Kind::MySql {
        "varbinary(255)"
    } else {
        "text"
    };
    db.sql(&format!(
        "CREATE TABLE invoices (c {kind}, m {kind}, \
           FOREIGN KEY (c, m) REFERENCES processed_messages (consumer, message_id)); \
         INSERT INTO invoices VALUES ('billing', 'evt-1')"
    ))
    .await;
    let text = db.idem(PRUNE).done();
    assert!(text.to_lowercase().contains("foreign key constraint"), "{text}");
    assert_eq!(db.idem(&[PRUNE, &["--json"]].concat()).json()["refused"], 1);
    assert_eq!(db.claims().await, 1);
}

/// `migrate` warns of this, and no longer does after its remedy.
async fn walk_warning(db: &Db, what: &str) {
    assert!(db.idem(&["doctor", "--json"]).done().contains(what));
    let text = db.idem(&["migrate"]).done();
    assert!(!text.contains("up to date"), "{text}");
    follow(db, &text, what).await;
    assert!(db.idem(&["migrate"]).done().contains("up to date"));
}

#[tokio::test]
async fn an_invalid_index_is_reported_with_a_working_remedy() {
    let db = Db::postgres().await.migrated();
    db.sql("UPDATE pg_index SET indisvalid = false WHERE indexrelid = 'processed_messages_processed_at'::regclass")
        .await;
    walk_warning(&db, "is not valid").await;
}

#[tokio::test]
async fn p12_claims_with_local_time_timestamps_are_not_pruned_early() {
    let db = Db::sqlite().await;
    db.sql(&idem::sql::SQLITE.replace("'now'", "'now', 'localtime'")).await;
    db.insert("billing", &["fresh"], 0).await;
    db.sql("UPDATE processed_messages SET processed_at = datetime('now', '-12 hours')")
        .await;
    db.insert("billing", &["old"], 1).await;
    db.idem(PRUNE).done();
    assert_eq!(db.claims().await, 1);
    walk_warning(&db, "the default of `processed_at`").await;
    db.idem(PRUNE).done();
    assert_eq!(db.claims().await, 1);
}

#[tokio::test]
async fn p12_claims_with_utc_offset_timestamps_are_not_pruned_early() {
    let db = Db::sqlite().await.migrated();
    db.insert("billing", &["fresh"], 0).await;
    db.sql("UPDATE processed_messages SET processed_at = datetime('now', '-8 hours') || '-08:00'")
        .await;
    db.idem(PRUNE).done();
    assert_eq!(db.claims().await, 1);
}

#[tokio::test]
async fn unparsable_claim_timestamps_are_reported() {
    let db = Db::sqlite().await.migrated();
    db.insert("billing", &["evt-1"], 0).await;
    db.sql("UPDATE processed_messages SET processed_at = CURRENT_DATE")
        .await;
    walk_warning(&db, "cannot be read").await;
}

#[tokio::test]
async fn a_schema_on_which_the_user_lacks_usage_is_reported() {
    let db = Db::postgres().await.migrated();
    let user = format!("no_{}", &db.name()[5..21]);
    db.sql(&format!("CREATE ROLE {user} LOGIN PASSWORD 'secret'")).await;
    let url = format!("postgres://{user}:secret@{}", db.url.split_once('@').unwrap().1);
    let refused = run(&["migrate", "--url", &url]);
    db.sql(&format!("DROP ROLE {user}")).await;
    refused.fails(8, &["GRANT USAGE ON SCHEMA"]);
}

/// A URL whose search path has both schemas.
fn both(first: &Db, second: &Db) -> String {
    first
        .url
        .replace(first.name(), &format!("{},{}", first.name(), second.name()))
}

#[tokio::test]
async fn every_command_refuses_a_search_path_with_two_claims_tables() {
    let first = Db::postgres().await.migrated();
    let second = Db::postgres().await.migrated();
    let url = both(&first, &second);
    for command in [
        &["status"],
        PRUNE,
        &["show", "a", "b"],
        &["forget", "a", "b", "--yes"],
        &["days"],
    ] {
        run(&[command, &["--url", &url]].concat()).fails(8, &["several tables", first.name(), second.name()]);
    }
}

/// The table may be in a later schema than the claims.
#[tokio::test]
async fn prune_needs_exactly_one_archive_table_on_the_search_path() {
    let first = Db::postgres().await.migrated();
    let second = Db::postgres().await;
    let url = both(&first, &second);
    let prune = [PRUNE, &["--archive-table", "--url", &url]].concat();
    second.sql(idem::sql::POSTGRES_ARCHIVE).await;
    first.insert("billing", &["evt-1"], 30).await;
    run(&prune).done();
    assert_eq!(
        second.number("SELECT count(*) FROM processed_messages_archive").await,
        1
    );
    first.sql(idem::sql::POSTGRES_ARCHIVE).await;
    let refused = run(&prune);
    refused.fails(8, &["several archive tables", first.name(), second.name()]);
    assert!(
        run(&["doctor", "--json", "--url", &url])
            .stdout
            .contains("several archive tables")
    );
    follow(&first, &refused.stderr, "several archive tables").await;
    run(&prune).done();
}
