//! Claims that a pruner has moved into a table and into files.

use std::path::{Path, PathBuf};
use std::time::Duration;

use idem::{Error, Pruner, Tx, idempotent};
use sqlx::Pool;

use crate::program::{Db, Seen};
use crate::release::Archive;

/// The plain file and the compressed one.
pub(crate) fn files<DB: Db>(folder: &Path) -> [PathBuf; 2] {
    ["jsonl", "jsonl.gz"].map(|extension| folder.join(format!("{}.{extension}", DB::FILE)))
}

/// The table, and the two files.
pub(crate) fn all<DB: Db>(folder: &Path) -> [Archive; 3] {
    let [plain, gzip] = files::<DB>(folder);
    [
        Archive::table(),
        Archive::json_lines(plain),
        Archive::json_lines_gz(gzip),
    ]
}

#[idempotent(key = "(id, number)", consumer = "archived", fingerprint = "number", replay)]
async fn archived<DB: Db>(_: &mut Tx<'_, DB>, id: &str, number: u8) -> Result<String, Error> {
    Ok(format!("\"{number}\""))
}

/// Archives the claims `ID|1` and `ID|2`, each in a run of its own, so a compressed file gets two members.
pub(crate) async fn fill<DB: Db>(pool: &Pool<DB>, archive: Archive, id: &str) {
    let age = "UPDATE processed_messages SET processed_at = '2020-01-02 03:04:05.678' WHERE consumer = 'archived'";
    for number in [1, 2] {
        assert_eq!(Seen::of(archived(pool, id, number).await), Seen::Processed);
        DB::execute(pool, age).await;
        assert_eq!(pruner(pool, &archive).run_once().await.unwrap().archived, 1);
    }
}

/// Only prunes the consumer `archived`.
pub(crate) fn pruner<DB: Db>(pool: &Pool<DB>, archive: &Archive) -> Pruner<DB> {
    let pruner = Pruner::new(pool).window("archived", Duration::from_hours(1));
    pruner.archive(archive.clone())
}
