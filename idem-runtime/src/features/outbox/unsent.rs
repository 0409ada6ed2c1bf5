//! Finds the events that the relay has yet to send, for the inbox's timers.

use std::collections::BTreeSet;

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::syntax::one_of;
use crate::error::Error;
use crate::features::outbox::outgoing::Outgoing;
use crate::features::outbox::queries::{by_index, read_rows};
use crate::protocol::autonomous;

/// The oldest unsent event with one key and one topic.
pub(crate) struct UnsentEvent {
    pub(crate) key_hash: i64,
    pub(crate) topic: String,
    /// When it was published or, if it is delayed, when it is due.
    pub(crate) time: i64,
}

/// Finds the oldest events with these keys. It leaves out dead letters, and the events that wait behind one.
///
/// It fails quickly if the outbox is locked, because the inbox leases nothing meanwhile.
pub(crate) async fn oldest_events<DB: Backend>(
    pool: &Pool<DB>,
    key_hashes: BTreeSet<i64>,
) -> Result<Vec<UnsentEvent>, Error> {
    let force = DB::OUTBOX.force_index;
    let select = format!(
        "{} o.key_hash, {}, min(CASE WHEN o.not_before > o.published_at THEN o.not_before ELSE o.published_at END) \
         FROM outbox o {} \
         LEFT JOIN idem_outbox_blocks b {} ON b.position = o.position AND b.due_at IS NULL \
         LEFT JOIN idem_outbox_blocks h {} ON h.holds = o.key_hash AND h.due_at IS NULL AND o.not_before IS NULL \
         WHERE {} AND b.position IS NULL AND h.holds IS NULL GROUP BY 1, 2",
        DB::OUTBOX.impatient_select,
        Outgoing::TOPIC,
        force("outbox_key"),
        force("PRIMARY"),
        force("idem_outbox_blocks_holds"),
        one_of("o.key_hash", key_hashes),
    );
    let result = autonomous::run_on_or(pool, by_index::<DB>(&select), Error::at_outbox).await?;
    read_rows(&result, |row| {
        Ok(UnsentEvent {
            key_hash: row.number(0)?,
            topic: row.text(1)?,
            time: row.number(2)?,
        })
    })
}
