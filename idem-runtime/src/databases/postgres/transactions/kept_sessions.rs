//! Pipelines and chains the deliveries of a worker on PostgreSQL.

use sqlx::{PgConnection, PgPool, Postgres};

use crate::backend::transactions::CommitFailure;
use crate::backend::transactions::kept_sessions::{KeptSessions, NextClaim, PipelinedBegin};
use crate::databases::postgres::commit;
use crate::databases::postgres::kept_session::KeptSession;
use crate::databases::postgres::tx_state::{Sealing, TxState};

impl KeptSessions for Postgres {
    const PIPELINES_BEGIN: bool = true;

    // BEGIN joins a transaction that someone has left open. That has an id if it has written anything.
    const ENSURE_EMPTY: &str = "SELECT 1 / (txid_current_if_assigned() IS NULL)::int";

    type KeptSession = KeptSession;

    fn keep_session(pool: Option<&PgPool>) -> KeptSession {
        KeptSession::new(pool)
    }

    async fn restore_session(conn: &mut PgConnection, session: &KeptSession) -> sqlx::Result<bool> {
        session.restore(conn).await
    }

    fn pipelined(pipelined: PipelinedBegin<KeptSession>) -> TxState {
        TxState::pipelined(pipelined)
    }

    fn can_chain(tx_state: &TxState) -> bool {
        matches!(tx_state.sealing, Sealing::Known(_))
    }

    fn commit_and_chain(
        conn: &mut PgConnection,
        tx_state: &mut TxState,
        next_claim: &mut (dyn FnMut() -> Option<NextClaim> + Send),
    ) -> impl Future<Output = Result<Option<TxState>, CommitFailure>> + Send {
        commit::commit_pipelined(conn, tx_state, next_claim)
    }
}
