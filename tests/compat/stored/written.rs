//! For the same inputs, today's code stores what the release of the newest format did: the same tables, claims, effect
//! keys, event ids and archives. If that is meant to change, the change needs a new format.

use std::path::Path;

use idem::Pruner;
use sqlx::{MySql, Pool, Postgres};

use crate::claims::day_of_writing;
use crate::data::{self, Database, NEWEST, text_of};
use crate::inspect::{Cell, Inspect};
use crate::program::{self, archives};
use crate::side_program;

on_each_database! {
    p17_the_current_code_writes_the_same_data_as_the_checked_in_dump_of_the_newest_format
}

async fn p17_the_current_code_writes_the_same_data_as_the_checked_in_dump_of_the_newest_format<DB: Inspect>() {
    let today = Database::<DB>::empty().await;
    let folder = tempfile::tempdir().unwrap();
    program::write(&today.pool, folder.path()).await;
    side_program::write(&today.pool, folder.path()).await;
    let written = describe(&today.pool, folder.path()).await;
    let released = Database::<DB>::of(NEWEST).await;
    let stored = describe(&released.pool, &data::folder(NEWEST)).await;
    assert!(stored.len() > 200, "{stored:#?}");
    let only = |lines: &[String], others: &[String]| -> Vec<String> {
        lines.iter().filter(|line| !others.contains(line)).cloned().collect()
    };
    assert!(
        written == stored,
        "only today: {:#?}\nonly in format {NEWEST}: {:#?}",
        only(&written, &stored),
        only(&stored, &written)
    );
}

/// A line for each column, index, row and archive.
async fn describe<DB: Inspect>(pool: &Pool<DB>, folder: &Path) -> Vec<String> {
    let mut lines = Vec::new();
    // The first release of format 2 did not record its format. `format.rs` pins that table. The other tables are
    // optional, and not part of the format.
    let tables = DB::texts(pool, DB::TABLES).await;
    for table in tables.iter().filter(|table| {
        ![
            "idem_format",
            "idem_history",
            "idem_errors",
            "idem_jobs",
            "idem_job_letters",
            "idem_processes",
            "idem_pauses",
            "idem_declarations",
            "idem_changes",
        ]
        .contains(&table.as_str())
    }) {
        let mut parts = Vec::new();
        for select in DB::DEFINITION {
            parts.extend(DB::texts(pool, &select.replace("{table}", table)).await);
        }
        let rows = DB::rows(pool, &format!("SELECT * FROM {table}")).await;
        let row = |row: Vec<Cell>| row.into_iter().map(steady).collect::<Vec<_>>().join(", ");
        let mut rows: Vec<String> = rows.into_iter().map(row).collect();
        // A relay names its own lease at random.
        rows.retain(|row| !row.contains("outbox relay"));
        rows.sort();
        lines.extend(parts.iter().chain(&rows).map(|part| format!("{table}: {part}")));
    }
    if let Some(pool) = DB::with_days(pool) {
        let days = format!(
            "SELECT message_id, day - date '1970-01-01' - {}, replace(tableoid::regclass::text, to_char(day, 'YYYY_MM_DD'), 'DAY'), \
               regexp_replace(col_description('processed_messages_by_day'::regclass, 3), '[0-9]', '9', 'g') \
             FROM processed_messages_by_day ORDER BY 1",
            day_of_writing(pool).await
        );
        lines.extend(Postgres::texts(pool, &days).await);
    }
    let [plain, gzip] = archives::files::<DB>(folder);
    lines.extend([text_of(&plain), text_of(&gzip)]);
    // The first member's header, without the lengths, which depend on the compressor's version.
    let header = std::fs::read(gzip).unwrap();
    lines.push(format!("{:?} {}", &header[..16], header[32..52].escape_ascii()));
    lines
}

/// A cell without what differs from run to run: of a time only its form remains, and of a random number whether it is 0.
fn steady(Cell { column, kind, text }: Cell) -> String {
    let form = |time: &str| time.replace(|c: char| c.is_ascii_digit(), "9");
    let is_random = column == "owner" || column == "run";
    // PostgreSQL leaves out the zeros at the end of a fraction.
    let form_varies = kind == "TIMESTAMPTZ" || kind == "DATE";
    let text = if text == "NULL" || text == "0" {
        text
    } else if is_random || form_varies {
        "some".to_owned()
    } else if column.ends_with("_at") {
        form(&text)
    } else if column == "result" && text.starts_with('!') {
        let entry = |entry: &str| {
            entry
                .rsplit_once(':')
                .map(|(head, time)| format!("!{head}:{}", form(time)))
        };
        text.split('!').filter_map(entry).collect()
    } else {
        text
    };
    if column == "age" {
        return column;
    }
    format!("{column} = {kind} {text}")
}

/// Pruners of two releases only keep out of each other's way if they take the same lock.
async fn assert_excludes_the_pruner<DB: Inspect>(lock: &str) {
    let database = Database::<DB>::empty().await;
    idem::migrate(&database.pool).await.unwrap();
    let old = "INSERT INTO processed_messages (consumer, message_id, processed_at) VALUES ('old', 'a', '2020-01-02')";
    DB::execute(&database.pool, old).await;
    let other = database.fixture.pool(1).await;
    DB::execute(&other, lock).await;
    let pruner = Pruner::new(&database.pool).window("old", std::time::Duration::from_hours(1));
    assert!(pruner.run_once().await.unwrap().is_busy);
}

#[tokio::test]
async fn p17_the_pruner_uses_the_same_advisory_lock_as_earlier_releases() {
    let lock = "SELECT pg_advisory_lock((7236837::bigint << 32) | 'processed_messages'::regclass::oid::bigint)";
    assert_excludes_the_pruner::<Postgres>(lock).await;
    let lock = "DO GET_LOCK(CONCAT('idem.prune.', LEFT(SHA2(DATABASE(), 256), 32)), 0)";
    assert_excludes_the_pruner::<MySql>(lock).await;
}
