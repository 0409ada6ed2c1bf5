//! The cheapest claim: a plain INSERT, for a session that a worker [knows](KnownSession).
//!
//! It asks for no settings and sets no keepalives, but it still bounds its wait for locks. Behind a pooler it may reach
//! another session, so it returns the id of the server's process.

use std::sync::{Arc, LazyLock};

use sqlx::postgres::PgRow;
use sqlx::{PgConnection, Row as _};

use crate::backend::transactions::{PipelinedBegin, next_nonce};
use crate::postgres::kept_session::{KeptSession, KnownSession};
use crate::postgres::query::{Packet, Template, check, query, quote};
use crate::postgres::tx_state::{Sealing, TxState};

/// Returns the nonce, the transaction's id and the server's process if it inserts the row, and otherwise nothing.
static INSERT: LazyLock<Template> = LazyLock::new(|| {
    Template::new(
        "INSERT INTO processed_messages (consumer, message_id, processed_at) VALUES ($2::text, $3::text, clock_timestamp()) \
         ON CONFLICT (consumer, message_id) DO NOTHING RETURNING $1::int8, txid_current_if_assigned(), pg_backend_pid()"
            .to_owned(),
    )
});

/// A bare claim that is being sent.
pub(crate) struct BareClaim {
    nonce: i64,
    pipelined: PipelinedBegin<KeptSession>,
    known: Arc<KnownSession>,
}

impl BareClaim {
    /// Adds BEGIN and the claim to the packet.
    pub(crate) fn add(
        packet: &mut Packet<'_>,
        pipelined: PipelinedBegin<KeptSession>,
        known: Arc<KnownSession>,
        consumer: &str,
        key: &str,
    ) -> Self {
        let nonce = next_nonce();
        packet.push(pipelined.begin.as_str());
        // Wait only briefly for any lock. A delivery that has to wait longer starts again with the full checks.
        packet.push("SET LOCAL lock_timeout = 20");
        // Prepare the seal together with the claim. A session that has one then has both, so a pooler is detected at
        // the claim, before the body runs.
        packet.prepare(&known.seal);
        packet.execute(&INSERT, &[format!("'{nonce}'"), quote(consumer), quote(key)]);
        packet.push(&known.restore_lock_timeout);
        Self {
            nonce,
            pipelined,
            known,
        }
    }

    /// Reads the row that a fresh claim returns, and builds the state of its transaction. Returns `None` if the claim
    /// cannot be used, because Citus wrote it on another node, or a pooler ran it in another session.
    pub(crate) fn read(self, row: &PgRow) -> sqlx::Result<Option<TxState>> {
        check(row, self.nonce)?;
        if row.try_get::<i32, _>(2)? != self.known.pid {
            self.pipelined.session.abandon();
            return Ok(None);
        }
        let Some(xid) = row.try_get(1)? else {
            return Ok(None);
        };
        let mut tx_state = TxState::pipelined(self.pipelined);
        tx_state.set_alone(self.nonce, Some(xid), Arc::clone(&self.known.settings));
        tx_state.sealing = Sealing::Known(self.known);
        Ok(Some(tx_state))
    }
}

/// Ends the transaction of a claim that returned no row, and so no nonce. The nonce that this function selects proves
/// that the connection is in sync, so that the empty result was the claim's own.
pub(crate) async fn roll_back_duplicate(conn: &mut PgConnection, tx_state: &mut TxState) -> sqlx::Result<()> {
    let nonce = next_nonce();
    let text = format!("ROLLBACK; SELECT {nonce}::pg_catalog.int8");
    query(conn, text).await.whole(nonce)?;
    tx_state.has_ended = true;
    Ok(())
}
