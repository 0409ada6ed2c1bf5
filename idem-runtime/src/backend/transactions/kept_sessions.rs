//! What a worker needs from a database to keep its connection between deliveries, which saves round trips.

use std::future::ready;

use sqlx::{Pool, SqlStr};

use crate::backend::options::Isolation;
use crate::backend::transactions::{CommitFailure, CommitOptions, Transactions};

/// How each database sends BEGIN with a claim, and the next claim with a COMMIT, on a connection that a worker keeps.
pub trait KeptSessions: Transactions {
    /// Whether a worker sends BEGIN with its claim: see [`PipelinedBegin`]. Pipelining pays only where statements are
    /// round trips.
    const PIPELINES_BEGIN: bool;

    /// The statement after which a transaction that was only just begun can be ended with a plain COMMIT. It fails if
    /// the transaction may hold someone else's writes. Only used where BEGIN is pipelined.
    const ENSURE_EMPTY: &str = "";

    /// What a worker remembers about its connection between deliveries. Clones share it.
    type KeptSession: Clone + Send + Sync + Unpin + 'static;

    /// Creates the `KeptSession` for a connection that a worker has just taken from this pool. Without a pool,
    /// deliveries neither prepare statements nor change settings in the connection's session.
    fn keep_session(pool: Option<&Pool<Self>>) -> Self::KeptSession;

    /// Undoes what a worker's deliveries have left in the connection's session, such as prepared statements. Returns
    /// `false` if the server's session is not the one that they used, as happens behind a pooler.
    fn restore_session(
        _conn: &mut Self::Connection,
        _session: &Self::KeptSession,
    ) -> impl Future<Output = sqlx::Result<bool>> + Send {
        ready(Ok(true))
    }

    /// Creates the initial transaction state of a delivery that sends BEGIN with its claim.
    fn pipelined(pipelined: PipelinedBegin<Self::KeptSession>) -> Self::TxState;

    /// Whether the open transaction can end with [`KeptSessions::commit_and_chain`].
    fn can_chain(_tx_state: &Self::TxState) -> bool {
        false
    }

    /// Like [`Transactions::seal_and_commit`] on a pipelined connection. If `next_claim` returns a claim, also begins a
    /// new transaction and makes that claim, in the round trip of the COMMIT.
    ///
    /// Returns the state of the new transaction if its claim is fresh. Otherwise that transaction is rolled back. An
    /// error is always about the first transaction.
    fn commit_and_chain(
        conn: &mut Self::Connection,
        tx_state: &mut Self::TxState,
        _next_claim: &mut (dyn FnMut() -> Option<NextClaim> + Send),
    ) -> impl Future<Output = Result<Option<Self::TxState>, CommitFailure>> + Send {
        async move {
            Self::seal_and_commit(conn, tx_state, CommitOptions::default())
                .await
                .map(|()| None)
        }
    }
}

/// What a delivery starts with on a *pipelined* connection, where BEGIN needs no round trip of its own.
///
/// A body's nested `begin()` is a savepoint only if sqlx counts an open transaction, and the one call that raises this
/// count discards the rows of its statement. So BEGIN and the claim usually take a round trip each. On a pipelined
/// connection, sqlx goes on counting one transaction between deliveries, while the server has none. A delivery sends
/// BEGIN with its claim, and leaves the count alone at its end. No other code may get hold of such a connection.
#[derive(Debug, Clone)]
pub struct PipelinedBegin<Session = ()> {
    /// The BEGIN statement, which is sent in front of the first claim.
    pub(crate) begin: SqlStr,
    /// The connection's [`KeptSessions::KeptSession`].
    pub(crate) session: Session,
}

/// The claim of a delivery that waits for a connection, which another delivery can send along with its COMMIT. It has
/// one key, and goes into `processed_messages`.
#[derive(Debug)]
pub struct NextClaim {
    pub(crate) consumer: String,
    pub(crate) key: String,
    pub(crate) isolation: Option<Isolation>,
}
