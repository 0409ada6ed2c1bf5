//! What a *group* of deliveries needs from a database to share one transaction under `coalesce`.

use sqlx::SqlStr;

use crate::backend::group::{Objection, Opening, Survey};
use crate::backend::options::GroupOptions;
use crate::backend::transactions::Transactions;

/// How each database opens a group's transaction, and checks it around the *turn* of each member's body.
pub trait Groups: Transactions {
    /// How many transactions can write at the same time.
    const MOST_WRITERS: u32 = u32::MAX;

    /// Marks the transaction that just began as shared by a *group* of deliveries. Once the group's claims are
    /// inserted, a COMMIT in a handler's body fails, and the server enforces the group's timeouts.
    fn open_group(_tx_state: &mut Self::TxState, _options: GroupOptions) {}

    /// Returns the statement that begins a group's transaction, or `None` if the ordinary statement will do.
    fn begin_group(_options: GroupOptions) -> Option<SqlStr> {
        None
    }

    /// Whether all statements of a transaction read one snapshot at this isolation level, however it is spelled.
    fn keeps_snapshot(_level: &str) -> bool {
        false
    }

    /// Checks, after the claims of a shared transaction are inserted, whether the deliveries' bodies may run in that
    /// one transaction. Returns the reason if they may not.
    fn begin_turns(
        conn: &mut Self::Connection,
        tx_state: &mut Self::TxState,
        opening: Opening<'_, Self>,
    ) -> impl Future<Output = sqlx::Result<Option<Objection>>> + Send;

    /// Checks, after one delivery's body ran in a shared transaction, that the transaction still contains the work of
    /// all earlier deliveries. The body could have rolled back to another delivery's savepoint. Also restores the
    /// session's settings for the next body.
    fn check_turn(
        conn: &mut Self::Connection,
        tx_state: &mut Self::TxState,
    ) -> impl Future<Output = sqlx::Result<()>> + Send {
        Self::prove(conn, tx_state)
    }

    /// Checks, after the last body in a shared transaction ran, whether the work of all deliveries may be committed
    /// together. Returns the reason if it may not.
    fn end_turns(
        conn: &mut Self::Connection,
        tx_state: &Self::TxState,
        survey: &Survey,
    ) -> impl Future<Output = sqlx::Result<Option<Objection>>> + Send;

    /// Returns a query that detects whether a body committed the group's transaction. If so, the query returns a row
    /// and restores the session. `None` on a database where a body cannot bypass the guard against COMMIT.
    fn commit_probe(_tx_state: &Self::TxState) -> Option<String> {
        None
    }
}
