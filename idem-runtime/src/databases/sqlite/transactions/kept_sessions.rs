//! A worker keeps nothing about its session on SQLite, which has no round trips to save.

use sqlx::Sqlite;

use crate::backend::transactions::kept_sessions::{KeptSessions, PipelinedBegin};
use crate::databases::sqlite::tx_state::TxState;

impl KeptSessions for Sqlite {
    const PIPELINES_BEGIN: bool = false;

    type KeptSession = ();

    fn keep_session(_: Option<&sqlx::Pool<Self>>) {}

    fn pipelined(_: PipelinedBegin) -> TxState {
        TxState::default()
    }
}
