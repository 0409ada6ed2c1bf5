//! Pipelines the deliveries of a worker on MySQL and MariaDB.

use sqlx::MySql;

use crate::backend::transactions::kept_sessions::{KeptSessions, PipelinedBegin};
use crate::databases::mysql::tx_state::TxState;

impl KeptSessions for MySql {
    const PIPELINES_BEGIN: bool = true;

    /// START TRANSACTION always begins a new transaction, so only `completion_type` needs care.
    const ENSURE_EMPTY: &str = "SET SESSION completion_type = 'NO_CHAIN'";

    type KeptSession = ();

    fn keep_session(_: Option<&sqlx::Pool<Self>>) {}

    fn pipelined(pipelined: PipelinedBegin) -> TxState {
        TxState::pipelined(pipelined)
    }
}
