//! Tables that are locked, out of date, or not what the library needs.

use super::PRUNE;
use super::operator::{Operator, quoted};
use crate::db::{Db, Kind};
use crate::unfit::follow;

pub(super) async fn walk(operator: &mut Operator, db: &Db) {
    let held = db.hold_table().await;
    operator.times_out(PRUNE, 6, "another session holds a lock", "try again");
    held.release().await;
    operator.succeeds(PRUNE);

    db.sql("ALTER TABLE processed_messages DROP COLUMN result").await;
    operator.gets_there(PRUNE, &["is from an older version"]);

    db.sql("DROP TABLE processed_messages; CREATE TABLE processed_messages (id int)")
        .await;
    operator.fails(PRUNE, 8, "was not created by idem", "`idem doctor` says how");
    ask_the_doctor(operator, db, "was not created by idem").await;
    operator.succeeds(PRUNE);

    db.sql("CREATE UNIQUE INDEX other ON processed_messages (message_id)")
        .await;
    let message = operator.fails("migrate", 8, "not set up correctly for this command", "DROP INDEX");
    follow(db, &message, "unique indexes").await;
    operator.succeeds("migrate");

    archive_without_a_column(operator, db).await;

    db.sql(match db.kind {
        Kind::Postgres => "ALTER TABLE processed_messages ALTER processed_at TYPE timestamp",
        Kind::MySql => "ALTER TABLE processed_messages MODIFY processed_at datetime(6)",
        // Its pruner looks at each value instead.
        Kind::Sqlite => return,
    })
    .await;
    operator.fails(PRUNE, 8, "has the type", "`idem doctor` says how");
    ask_the_doctor(operator, db, "has the type").await;
    operator.succeeds(PRUNE);
}

async fn ask_the_doctor(operator: &Operator, db: &Db, what: &str) {
    let report = operator.run("doctor").stdout;
    follow(db, &report.replace("-> ", "remedy: "), what).await;
}

/// `migrate` does not touch the archive, so it is no remedy here.
async fn archive_without_a_column(operator: &mut Operator, db: &Db) {
    let line = format!("{PRUNE} --archive-table");
    operator.run(&line).done();
    db.sql("ALTER TABLE processed_messages_archive DROP COLUMN result")
        .await;
    db.insert("billing", &["evt-2"], 30).await;
    let message = operator.fails(&line, 4, "a table or column is missing", "add it");
    let schema = quoted(&message).find(|part| part.ends_with("--archive")).unwrap();
    let schema = operator.run(schema.strip_prefix("idem ").unwrap()).done();
    let column = schema.lines().find(|line| line.starts_with("  result")).unwrap();
    let (column, _) = column.split_once(',').unwrap();
    db.sql(&format!("ALTER TABLE processed_messages_archive ADD {column}"))
        .await;
    assert!(operator.succeeds(&line).contains("1 archived"));
}
