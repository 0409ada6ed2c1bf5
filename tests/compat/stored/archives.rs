//! Today's pruner continues the archives of every format.

use std::fs;

use sqlx::{Pool, Sqlite};

use crate::data::{self, Database, NEWEST, before_and_after_migrate, text_of};
use crate::inspect::Inspect;
use crate::program::archives;

on_each_database! {
    p17_the_pruner_can_append_to_an_archive_written_by_any_earlier_release
}

/// A pruner would create each day since the data was written, which takes longer every year.
async fn drop_days<DB: Inspect>(pool: &Pool<DB>) {
    DB::execute(pool, "DROP TABLE IF EXISTS processed_messages_by_day").await;
}

async fn p17_the_pruner_can_append_to_an_archive_written_by_any_earlier_release<DB: Inspect>() {
    before_and_after_migrate::<DB>(1, async |pool, format| {
        drop_days(pool).await;
        let folder = tempfile::tempdir().unwrap();
        let stored = archives::files::<DB>(&data::folder(format));
        let files = stored.into_iter().zip(archives::files::<DB>(folder.path()));
        let files: Vec<_> = files.collect();
        for (stored, copy) in &files {
            fs::copy(stored, copy).unwrap();
        }
        for archive in archives::all::<DB>(folder.path()) {
            archives::fill(pool, archive, "today").await;
        }
        let keys = DB::texts(pool, "SELECT message_id FROM processed_messages_archive ORDER BY id").await;
        assert_eq!(keys, ["table|1", "table|2", "today|1", "today|2"]);
        for (stored, copy) in &files {
            assert!(fs::read(copy).unwrap().starts_with(&fs::read(stored).unwrap()));
            let added = text_of(copy).split_off(text_of(stored).len());
            assert_eq!(keys_in(&added), ["today|1", "today|2"]);
        }
    })
    .await;
}

fn keys_in(lines: &str) -> Vec<String> {
    let key = |line| serde_json::from_str::<serde_json::Value>(line).unwrap()["message_id"].clone();
    lines
        .lines()
        .map(|line| key(line).as_str().unwrap().to_owned())
        .collect()
}

/// The rows of the last chunk are still in their table then, so only that chunk may be missing afterwards.
#[tokio::test]
async fn p17_the_pruner_can_append_to_an_archive_file_with_a_truncated_end() {
    let database = Database::<Sqlite>::of(NEWEST).await;
    let folder = tempfile::tempdir().unwrap();
    let [_, plain, gzip] = archives::all::<Sqlite>(folder.path());
    let copies = archives::files::<Sqlite>(folder.path());
    for format in 1..=NEWEST {
        let stored = archives::files::<Sqlite>(&data::folder(format));
        for ((stored, copy), archive) in stored.iter().zip(&copies).zip([&plain, &gzip]) {
            let whole = fs::read(stored).unwrap();
            let mut expected = keys_in(&text_of(stored));
            let last = expected.pop().unwrap();
            expected.extend(["today|1", "today|2"].map(str::to_owned));
            for missing in [1, 9, 60, 140] {
                fs::write(copy, &whole[..whole.len() - missing]).unwrap();
                archives::fill(&database.pool, archive.clone(), "today").await;
                let mut keys = keys_in(&text_of(copy));
                keys.retain(|key| *key != last);
                assert_eq!(keys, expected, "{} without {missing} bytes", stored.display());
            }
        }
    }
}
