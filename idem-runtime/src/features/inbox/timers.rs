//! A *timer* is a delayed message with an ordering key. It is one row, which can be cancelled until a process leases it.
//!
//! 1. Until its time, it has no lane, so it blocks nothing.
//! 2. Once a search has found it due, it is [*pending*](pending), usually for a moment.
//! 3. It then *joins* its lane (`subscription/joining.rs`), where it is a row like any other, in the state `behind`.
//! 4. If it is first there, but an earlier message of its key waits as a copy, it is *held* (`subscription/holding.rs`).

pub(crate) mod gate;
pub(super) mod pending;

use crate::backend::Backend;
use crate::backend::syntax::one_of;
use crate::features::inbox::rank::IS_UNTAKEN;
use crate::features::inbox::row::lane;
use crate::features::inbox::sleepers::wake;
use crate::features::inbox::statements::id_lists;
use crate::protocol::letter::progress::decode_headers;
use crate::util::decode::{EVENT_KEY, exact_header};

/// The due time of a held timer. Searches start above it, so such a timer costs them nothing. Earlier releases find it due,
/// and hold it in their own way.
pub(crate) const HELD: i64 = -1;

/// The condition for a timer that has not joined its lane. It also holds for a delayed message that only mentions the key's
/// header in another one. Such a message gets a lane of its own.
pub(super) fn is_unjoined<DB: Backend>() -> String {
    let has_key = (DB::INBOX.headers_contain)(&format!("{}:{EVENT_KEY}", EVENT_KEY.len()));
    format!("(state = 'delayed' AND lane IS NULL AND {IS_UNTAKEN} AND {has_key})")
}

/// Wakes the timers that may be held for one of these rows, which an operator's transaction is about to delete.
pub(crate) async fn wake_timers_behind<DB: Backend>(conn: &mut DB::Connection, rows: &str) -> sqlx::Result<()> {
    let copies = format!("SELECT queue, headers FROM idem_inbox WHERE {rows} AND handler > '' AND lane IS NOT NULL");
    let mut lanes = Vec::new();
    for copy in DB::query(conn, [DB::INBOX.by_index, &copies].concat()).await?.rows {
        let queue = copy.text(0)?;
        let (headers, _) = decode_headers(&copy.optional_bytes(1)?.unwrap_or_default());
        lanes.extend(exact_header(&headers, EVENT_KEY).map(|key| lane(&queue, "", key)));
    }

    let held = format!(
        "SELECT id FROM idem_inbox WHERE {} AND due_at = {HELD}",
        one_of("lane", lanes)
    );
    let mut ids = Vec::new();
    for timer in DB::query(conn, held).await?.rows {
        ids.push(timer.number(0)?);
    }
    for ids in id_lists::<DB>(ids) {
        DB::query(conn, wake::<DB>(&ids)).await?;
    }
    Ok(())
}
