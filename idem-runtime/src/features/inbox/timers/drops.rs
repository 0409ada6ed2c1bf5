//! Wakes the timers that are held for the copies which an operator drops.

use crate::backend::Backend;
use crate::backend::syntax::one_of;
use crate::features::inbox::lists::{in_lanes, lane};
use crate::features::inbox::sleepers::wake;
use crate::features::inbox::statements::id_lists;

/// Wakes the timers in these inboxes that are held for one of the rows, which an operator's transaction is about to delete.
pub(crate) async fn wake_timers_behind<DB: Backend>(
    conn: &mut DB::Connection,
    inboxes: &[String],
    rows: &str,
) -> sqlx::Result<()> {
    let select = format!("SELECT id, ordering_key FROM idem_inbox WHERE {rows} AND handler > '' AND ordering_key > ''");
    let mut copies = Vec::new();
    let mut lanes = Vec::new();
    for copy in DB::query(conn, select).await?.rows {
        let key = copy.text(1)?;
        copies.push(copy.number(0)?);
        lanes.extend(inboxes.iter().map(|inbox| lane(inbox, "", key.as_bytes())));
    }

    let held = format!(
        "SELECT id FROM idem_inbox WHERE {} AND {}",
        in_lanes(lanes),
        one_of("awaited_row", copies)
    );
    let mut ids = Vec::new();
    for timer in DB::query(conn, held).await?.rows {
        ids.push(timer.number(0)?);
    }
    for ids in id_lists::<DB>(ids) {
        DB::query(conn, [DB::INBOX.seek, &wake::<DB>(&ids)].concat()).await?;
    }
    Ok(())
}
