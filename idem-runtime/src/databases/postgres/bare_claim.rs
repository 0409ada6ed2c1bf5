//! The *bare claim*, which is the cheapest one: a plain INSERT, for a connection whose session settings a worker
//! [already knows](KnownSession).
//!
//! It reads no settings and sets no TCP keepalives, but it still limits its wait for locks. Behind a connection pooler
//! it may run in another session than the known one, so it returns the id of the server's process for comparison.

use std::sync::{Arc, LazyLock};

use sqlx::postgres::PgRow;
use sqlx::{PgConnection, Row as _};

use crate::backend::transactions::kept_sessions::PipelinedBegin;
use crate::backend::transactions::next_nonce;
use crate::databases::postgres::kept_session::{KeptSession, KnownSession};
use crate::databases::postgres::packet::Packet;
use crate::databases::postgres::query::{Template, check, query, quote};
use crate::databases::postgres::tx_state::{Sealing, TxState};
use crate::databases::postgres::wait;

/// Inserts the claim. If the row is new, returns the nonce $1, the transaction's id and the id of the server's process.
/// Otherwise returns no row.
static INSERT: LazyLock<Template> = LazyLock::new(|| {
    Template::new(
        "INSERT INTO processed_messages (consumer, message_id, processed_at) VALUES ($2::text, $3::text, clock_timestamp()) \
         ON CONFLICT (consumer, message_id) DO NOTHING RETURNING $1::int8, txid_current_if_assigned(), pg_backend_pid()"
            .to_owned(),
    )
});

/// How long a claim waits for a lock if it is sent behind another delivery's COMMIT, whose answer waits with it.
pub(crate) const CHAINED_WAIT_MS: u32 = 20;

/// A claim that was added to a packet as a plain INSERT, with what is needed to read its result.
pub(crate) struct BareClaim {
    nonce: i64,
    pipelined: PipelinedBegin<KeptSession>,
    known: Arc<KnownSession>,
}

impl BareClaim {
    /// Adds BEGIN and a plain INSERT of the claim to the packet, for a worker's connection whose session settings are
    /// `known`. Returns what is needed to read the INSERT's result once the packet is sent.
    pub(crate) fn add(
        packet: &mut Packet<'_>,
        pipelined: PipelinedBegin<KeptSession>,
        known: Arc<KnownSession>,
        wait_ms: u32,
        consumer: &str,
        key: &str,
    ) -> Self {
        let nonce = next_nonce();
        packet.push(pipelined.begin.as_str());
        // A delivery that has to wait longer starts again with the ordinary claim, which applies its real timeout.
        packet.push(format_args!("SET LOCAL lock_timeout = {wait_ms}"));
        // Prepare the seal (the check before COMMIT) in the same packet as the claim, so that a session has either both
        // statements or neither. If a pooler switches sessions, the claim then fails, before the handler's body has
        // run.
        packet.prepare(&known.seal);
        packet.execute(&INSERT, &[format!("'{nonce}'"), quote(consumer), quote(key)]);

        // Give the handler's body the session's own lock timeout again.
        packet.push(&known.restore_lock_timeout);
        if known.can_watch_client {
            packet.push(wait::WATCH_CLIENT_AGAIN);
        }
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
        tx_state.is_client_watched = self.known.can_watch_client;
        tx_state.sealing = Sealing::Known(self.known);
        Ok(Some(tx_state))
    }
}

/// Rolls back after a claim that returned no row, which means that the message is a duplicate. An empty result has no
/// nonce to prove that it is the claim's own and not an earlier statement's, so this function selects one.
pub(crate) async fn roll_back_duplicate(conn: &mut PgConnection, tx_state: &mut TxState) -> sqlx::Result<()> {
    let nonce = next_nonce();
    let text = format!("ROLLBACK; SELECT {nonce}::pg_catalog.int8");
    query(conn, text).await.whole(nonce)?;
    tx_state.has_ended = true;
    Ok(())
}
