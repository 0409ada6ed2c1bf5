//! Records and loads what a program has stored on each release.

use std::fs;
use std::path::Path;
use std::process::Command;

use idem::inbox::Queue;
use idem_tests::examples::succeeded;
use idem_tests::{Fixture, release};
use sqlx::{AssertSqlSafe, Pool};

use super::{DATABASE, Db};

/// Returns each release's dump in this folder. If a release is being recorded, it first adds one with what `write` stores.
pub(super) async fn dumps(folder: &str, write: impl AsyncFnOnce(&Pool<Db>)) -> Vec<String> {
    let compat = Path::new(env!("CARGO_MANIFEST_DIR")).join("compat");
    let folder = compat.join("service").join(folder);
    let file_name = format!("{DATABASE}.sql");
    if let Some(release) = release::to_record() {
        let fixture = Fixture::<Db>::new().await;
        Box::pin(write(&fixture.pool(5).await)).await;
        let name = match fixture.url.strip_prefix("sqlite://") {
            Some(file) => file.trim_end_matches("?mode=rwc"),
            None => fixture.name(),
        };
        let dump = Command::new(compat.join("dump.py")).args([DATABASE, name]).output();
        let dump = format!(
            "-- Stored by the release {release}. Do not edit.\n{}",
            succeeded(&dump.unwrap())
        );
        let file = folder.join(&release).join(&file_name);
        assert!(!file.exists(), "{} is already recorded", file.display());
        fs::create_dir_all(folder.join(release)).unwrap();
        fs::write(file, dump).unwrap();
    }
    let mut dumps = Vec::new();
    for release in fs::read_dir(folder).unwrap() {
        dumps.push(fs::read_to_string(release.unwrap().path().join(&file_name)).unwrap());
    }
    assert!(!dumps.is_empty());
    dumps
}

/// Creates a database from a dump, and takes the changelog's step for its inbox.
pub(super) async fn load(dump: &str) -> (Fixture<Db>, Pool<Db>) {
    let (fixture, pool) = load_unchanged(dump).await;
    Queue::new(&pool, "any").upgrade().await.unwrap();
    (fixture, pool)
}

/// Creates a database from a dump, and prints its first line, which names the release.
pub(super) async fn load_unchanged(dump: &str) -> (Fixture<Db>, Pool<Db>) {
    println!("{}", dump.lines().next().unwrap());
    let fixture = Fixture::<Db>::new().await;
    let pool = fixture.pool(5).await;
    sqlx::raw_sql(AssertSqlSafe(dump)).execute(&pool).await.unwrap();
    (fixture, pool)
}
