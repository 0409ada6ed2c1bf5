//! A *timer* is a delayed message with an ordering key. It is one row, which can be cancelled until a process leases it.
//!
//! It has its place in its key's [lane](super::lists) from the start. Once it is due and first there, it may still be *held*, because
//! an earlier message of its key is in the outbox, or waits as a copy. `subscription/holding.rs` decides that.

pub(crate) mod drops;
pub(crate) mod gate;

use crate::backend::Backend;
use crate::backend::syntax::any_of;
use crate::features::inbox::entry::MISSING_ROW;
use crate::features::inbox::lists::{UNORDERED, YIELDING};
use crate::util::copies::AwaitedHandler;

/// Returns the condition that the timer `l` is held for a copy, and has to be woken: the copy has gone, it has begun or ceased to miss
/// a row, or its handler is no longer worth waiting for.
pub(super) fn is_released<DB: Backend>(handlers: &[AwaitedHandler]) -> String {
    let sql = DB::SYNTAX;
    let mut is_awaited = Vec::new();
    for handler in handlers {
        is_awaited.push(format!(
            "c.queue = {} AND c.handler = {}{}",
            sql.literal(&handler.queue),
            sql.literal(&handler.consumer),
            if handler.is_paused {
                " AND l.waits_if_paused = 1"
            } else {
                ""
            }
        ));
    }
    let holds_timer = format!(
        "c.list <> '{UNORDERED}' AND l.list = CASE WHEN c.state = '{MISSING_ROW}' THEN '{YIELDING}' ELSE 'delayed' END AND {}",
        any_of(&is_awaited)
    );
    format!(
        "l.due_at IS NULL AND l.awaited_row IS NOT NULL \
         AND (SELECT CASE WHEN {holds_timer} THEN 1 END FROM idem_inbox AS c WHERE {} ORDER BY c.id LIMIT 1) IS NULL",
        (DB::INBOX.seek_id)("c.id", "l.awaited_row")
    )
}
