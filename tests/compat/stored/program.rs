//! The program whose data is checked in. `write.py` builds it against a release, and the suite builds it against today's
//! code, so it may only use what all releases have. It imports items that have moved from `crate::release`.
//!
//! Changing what it stores makes the data of every format stale: run `write.py` again for each.

pub(crate) mod archives;
pub(crate) mod claims;
pub(crate) mod days;
pub(crate) mod fingerprints;

use std::path::Path;
use std::time::SystemTime;

use idem::{Claimed, Delivery, Error, Outcome};
use sqlx::{AssertSqlSafe, MySql, PgPool, Pool, Postgres, Sqlite};

/// What the program needs of a database.
pub(crate) trait Db: idem::Backend {
    /// The stem of its files.
    const FILE: &str;

    async fn execute(pool: &Pool<Self>, sql: &str);

    /// Only PostgreSQL keeps claims by day.
    fn with_days(pool: &Pool<Self>) -> Option<&PgPool> {
        (pool as &dyn std::any::Any).downcast_ref()
    }
}

macro_rules! databases {
    ($($db:ident $file:literal)*) => {$(
        impl Db for $db {
            const FILE: &str = $file;

            async fn execute(pool: &Pool<Self>, sql: &str) {
                sqlx::raw_sql(AssertSqlSafe(sql)).execute(pool).await.unwrap();
            }
        }
    )*};
}

databases!(Postgres "postgres" MySql "mysql" Sqlite "sqlite");

/// What became of a delivery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Seen {
    Processed,
    Duplicate,
    /// With the value's `Debug` text.
    Replayed(String),
    Stale,
    Mismatch,
}

impl Seen {
    pub(crate) fn of<T: std::fmt::Debug>(result: Result<Outcome<T>, Error>) -> Self {
        match result {
            Ok(Outcome::Processed(_)) => Self::Processed,
            Ok(Outcome::Duplicate) => Self::Duplicate,
            Ok(Outcome::Replayed(value)) => Self::Replayed(format!("{value:?}")),
            Ok(Outcome::Stale) => Self::Stale,
            Err(Error::Mismatch) => Self::Mismatch,
            Err(error) => panic!("{error}"),
        }
    }
}

/// Delivers a message without a body.
pub(crate) async fn deliver<DB: Db>(pool: &Pool<DB>, delivery: Delivery<'_>) -> Seen {
    Seen::of(match delivery.claim(pool).await {
        Ok(Claimed::Fresh(claim)) => claim.commit().await.map(Outcome::Processed),
        Ok(Claimed::Duplicate) => Ok(Outcome::Duplicate),
        Ok(Claimed::Stale) => Ok(Outcome::Stale),
        Ok(Claimed::Replayed(_)) => panic!("no value was asked for"),
        Err(error) => Err(error),
    })
}

/// Stores claims of every kind in an empty database, and archives in the folder.
pub(crate) async fn write<DB: Db>(pool: &Pool<DB>, folder: &Path) {
    idem::migrate(pool).await.unwrap();
    let mut seen = claims::keys(pool).await;
    seen.extend(claims::business_keys(pool).await);
    seen.extend(claims::versions(pool, 0).await);
    seen.extend(claims::values(pool).await);
    seen.extend(fingerprints::deliver_all(pool, fingerprints::CENTS).await);
    for (archive, id) in archives::all::<DB>(folder).into_iter().zip(["table", "plain", "gzip"]) {
        archives::fill(pool, archive, id).await;
    }
    if let Some(pool) = DB::with_days(pool) {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap();
        days::create(pool).await;
        seen.extend(days::deliver_all(pool, now.as_secs() / days::SECONDS, fingerprints::CENTS).await);
    }
    assert!(seen.iter().all(|seen| *seen == Seen::Processed), "{seen:?}");
}
