//! Loads the checked-in data of a format.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use idem_tests::Fixture;
use sqlx::Pool;

use crate::inspect::Inspect;

/// The format that today's code writes.
pub(crate) const NEWEST: u32 = idem::sql::FORMAT;

/// The first format with attempts, dead letters, effects and the outbox.
pub(crate) const WITH_SIDE_TABLES: u32 = 2;

pub(crate) fn folder(format: u32) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("compat/stored/data/{format}"))
}

/// A test's own database.
pub(crate) struct Database<DB: Inspect> {
    pub(crate) pool: Pool<DB>,
    pub(crate) fixture: Fixture<DB>,
}

impl<DB: Inspect> Database<DB> {
    pub(crate) async fn empty() -> Self {
        let fixture = Fixture::new().await;
        let pool = fixture.pool(3).await;
        Self { pool, fixture }
    }

    /// As the format's release has left it.
    pub(crate) async fn of(format: u32) -> Self {
        let database = Self::empty().await;
        let dump = std::fs::read_to_string(folder(format).join(format!("{}.sql", DB::FILE)));
        DB::execute(&database.pool, &dump.unwrap()).await;
        database
    }
}

/// Runs the check on the data of each format from this one on: as it was written, and after every `migrate`.
pub(crate) async fn before_and_after_migrate<DB: Inspect>(first: u32, check: impl AsyncFn(&Pool<DB>, u32)) {
    for format in first..=NEWEST {
        for is_migrated in [false, true] {
            println!("format {format}, migrated: {is_migrated}");
            let database = Database::<DB>::of(format).await;
            if is_migrated {
                idem::DeadLetters::new(&database.pool).migrate().await.unwrap();
                idem::Outbox::new(&database.pool).migrate().await.unwrap();
            }
            check(&database.pool, format).await;
        }
    }
}

/// The text of an archive, which must be readable to its end.
pub(crate) fn text_of(file: &Path) -> String {
    let bytes = std::fs::read(file).unwrap();
    if file.extension().is_some_and(|extension| extension == "gz") {
        let mut decoder = flate2::read::MultiGzDecoder::new(bytes.as_slice());
        let mut text = String::new();
        decoder.read_to_string(&mut text).unwrap();
        return text;
    }
    String::from_utf8(bytes).unwrap()
}
