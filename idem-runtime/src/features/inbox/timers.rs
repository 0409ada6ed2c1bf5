//! A *timer* is a delayed message with an ordering key. It is one row, which can be cancelled until a process leases it.
//!
//! 1. Until its time, it has no lane, so it blocks nothing.
//! 2. Once a search has found it due, it is [*pending*](pending), usually for a moment.
//! 3. It then *joins* its lane (`subscription/joining.rs`), where it is a row like any other, in the state `behind`.
//! 4. If it is first there, but an earlier message of its key waits as a copy, it is *held* (`subscription/holding.rs`).

pub(crate) mod drops;
pub(crate) mod gate;
pub(super) mod pending;
pub(super) mod review;

use crate::backend::Backend;
use crate::features::inbox::rank::IS_UNTAKEN;
use crate::util::decode::EVENT_KEY;

/// The due time of a held timer. Searches start above it, so such a timer costs them nothing. Earlier releases find it due,
/// and hold it in their own way.
pub(crate) const HELD: i64 = -1;

/// The condition for a timer that has not joined its lane. It also holds for a delayed message that only mentions the key's
/// header in another one. Such a message gets a lane of its own.
pub(super) fn is_unjoined<DB: Backend>() -> String {
    let has_key = (DB::INBOX.headers_contain)(&format!("{}:{EVENT_KEY}", EVENT_KEY.len()));
    format!("(state = 'delayed' AND lane IS NULL AND {IS_UNTAKEN} AND {has_key})")
}
