//! Wakes the timers that are held for the copies which an operator drops.

use crate::backend::Backend;
use crate::backend::syntax::one_of;
use crate::features::inbox::row::lane;
use crate::features::inbox::sleepers::wake;
use crate::features::inbox::statements::id_lists;
use crate::features::inbox::timers::HELD;
use crate::protocol::letter::progress::decode_headers;
use crate::util::decode::{EVENT_KEY, exact_header};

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
