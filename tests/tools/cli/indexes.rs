//! Something else has the name of one of the library's indexes.

use crate::db::{Db, Kind, on_each_database};
use crate::unfit::follow;

on_each_database! {
    migrate_indexes_a_new_claims_table_when_a_renamed_table_has_the_index_name
    prune_indexes_a_new_archive_table_when_a_renamed_table_has_the_index_name
    an_index_with_the_right_name_but_wrong_columns_is_not_taken_for_the_pruning_index
}

/// How many indexes of a table include a column.
async fn indexes(db: &Db, table: &str, column: &str) -> i64 {
    db.number(&match db.kind {
        Kind::Postgres => format!(
            "SELECT count(*) FROM pg_index JOIN pg_attribute ON attrelid = indrelid AND attnum = ANY (indkey) \
             WHERE indrelid = '{table}'::regclass AND attname = '{column}'"
        ),
        Kind::MySql => format!(
            "SELECT count(*) FROM information_schema.statistics \
             WHERE table_schema = DATABASE() AND table_name = '{table}' AND column_name = '{column}'"
        ),
        Kind::Sqlite => format!(
            "SELECT count(*) FROM pragma_index_list('{table}') AS list, pragma_index_info(list.name) AS part \
             WHERE part.name = '{column}'"
        ),
    })
    .await
}

async fn migrate_indexes_a_new_claims_table_when_a_renamed_table_has_the_index_name(db: Db) {
    let db = db.migrated();
    for old in ["oldest", "older"] {
        db.sql(&format!("ALTER TABLE processed_messages RENAME TO {old}")).await;
        db.idem(&["migrate"]).done();
        assert_eq!(indexes(&db, "processed_messages", "processed_at").await, 1);
        assert_eq!(indexes(&db, old, "processed_at").await, 1);
    }
    // Nothing is left to do, so SQLite's file need not be writable.
    let again = db.idem(&["migrate", "--url", &db.url.replace("mode=rwc", "mode=ro")]);
    assert!(again.done().contains("up to date"));
    // A later upgrade adds no second index, although the usual name is free by then.
    db.sql("DROP TABLE oldest; ALTER TABLE processed_messages DROP COLUMN result")
        .await;
    db.idem(&["migrate"]).done();
    assert_eq!(indexes(&db, "processed_messages", "processed_at").await, 1);
}

async fn prune_indexes_a_new_archive_table_when_a_renamed_table_has_the_index_name(db: Db) {
    let db = db.migrated();
    let prune = [
        "prune",
        "--window",
        "billing=7d",
        "--redelivery",
        "4d",
        "--archive-table",
    ];
    db.idem(&prune).done();
    db.sql("ALTER TABLE processed_messages_archive RENAME TO last_year")
        .await;
    db.idem(&prune).done();
    assert_eq!(indexes(&db, "processed_messages_archive", "message_id").await, 1);
}

async fn an_index_with_the_right_name_but_wrong_columns_is_not_taken_for_the_pruning_index(db: Db) {
    let db = db.migrated();
    let on = if db.kind == Kind::MySql {
        "ON processed_messages"
    } else {
        ""
    };
    db.sql(&format!(
        "DROP INDEX processed_messages_processed_at {on}; \
         CREATE INDEX processed_messages_processed_at ON processed_messages (version)"
    ))
    .await;
    let text = db.idem(&["migrate"]).done();
    if db.kind == Kind::MySql {
        follow(&db, &text, "there is no index").await;
    } else {
        assert!(text.contains("added the pruner's index"), "{text}");
    }
    assert_eq!(indexes(&db, "processed_messages", "processed_at").await, 1);
    assert_eq!(indexes(&db, "processed_messages", "version").await, 1);
}
