//! Refuses claims in a MySQL replication group with several primaries.
//!
//! If two primaries insert the same row at once, and the transactions set a savepoint after a write, both COMMITs can
//! succeed, and a node then leaves the group (seen on MySQL 9.6). idem sets such a savepoint for its check before
//! COMMIT. Avoiding that one would not be enough, because a delivery in a caller's transaction needs a savepoint too,
//! and any handler may set its own.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use sqlx::mysql::MySqlRow;
use sqlx::{MySqlConnection, Row as _};

use crate::databases::mysql::query::{next_nonce, query};
use crate::util::codes::Unfit;
use crate::util::erased::erased;

/// Appends the column that [`check_claim`] reads to a SELECT, except on MariaDB, which has no Group Replication.
pub(crate) const SERVER: &str = " /*!50720 , CONCAT(@@server_uuid, ' ', DATABASE()) */";

/// How long a passed check is trusted. A group can change its mode while connections stay open, and checking takes a
/// millisecond.
const TRUSTED: Duration = Duration::from_secs(1);

/// The databases that passed the check, each with the time of the check. The time is `None` if the server lacks the
/// Group Replication plugin, and that result never expires: if the server joins a group later, the other primaries
/// still refuse claims.
static PASSED: Mutex<BTreeMap<Vec<u8>, Option<Instant>>> = Mutex::new(BTreeMap::new());

/// Fails with [`Unfit::Primaries`] if the group has several primaries, unless the claims table waives the check with
/// the comment `idem: one writer`.
pub(crate) async fn check(conn: &mut MySqlConnection) -> sqlx::Result<()> {
    has_plugin(conn).await.map(drop)
}

/// Like [`check`], after a claim whose first row ends with [`SERVER`]. A recent check is reused.
pub(crate) async fn check_claim(conn: &mut MySqlConnection, row: &MySqlRow) -> sqlx::Result<()> {
    const COLUMN: usize = 4;
    if row.len() == COLUMN {
        return Ok(());
    }
    let server: &[u8] = row.try_get_unchecked(COLUMN)?;
    let is_trusted = |checked_at: &Option<Instant>| checked_at.is_none_or(|checked_at| checked_at.elapsed() < TRUSTED);
    if passed().get(server).is_some_and(is_trusted) {
        return Ok(());
    }
    let checked_at = Instant::now();
    let has_plugin = erased(has_plugin(conn)).await?;
    let trusted_since = if has_plugin { Some(checked_at) } else { None };
    passed().insert(server.to_vec(), trusted_since);
    Ok(())
}

/// Does the work of [`check`], and returns whether the server has the Group Replication plugin.
async fn has_plugin(conn: &mut MySqlConnection) -> sqlx::Result<bool> {
    // Use SHOW, because selecting the variable would fail without the plugin.
    const MODE: &str = "SHOW GLOBAL VARIABLES LIKE 'group_replication_single_primary_mode'";
    const WAIVER: &str = "SELECT 1 FROM information_schema.tables WHERE table_schema = DATABASE() \
        AND table_name = 'processed_messages' AND table_comment LIKE '%idem: one writer%'";
    let Some(mode) = first_row(conn, MODE).await? else {
        return Ok(false);
    };
    if mode.try_get_unchecked::<&[u8], _>(1)? == b"ON" || first_row(conn, WAIVER).await?.is_some() {
        return Ok(true);
    }
    Err(sqlx::Error::Configuration(Box::new(Unfit::Primaries)))
}

async fn first_row(conn: &mut MySqlConnection, select: &str) -> sqlx::Result<Option<MySqlRow>> {
    let nonce = next_nonce();
    let text = format!("SELECT CAST({nonce} AS UNSIGNED); {select}");
    Ok(query(conn, text).await.whole(nonce, 2)?.rows.into_iter().nth(1))
}

fn passed() -> MutexGuard<'static, BTreeMap<Vec<u8>, Option<Instant>>> {
    PASSED.lock()
}
