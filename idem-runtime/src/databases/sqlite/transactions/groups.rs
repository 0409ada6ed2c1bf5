//! Opens and checks a group's transaction on SQLite.

use sqlx::{Sqlite, SqliteConnection};

use crate::backend::group::{Objection, Opening, Survey};
use crate::backend::transactions::groups::Groups;
use crate::databases::sqlite::group;
use crate::databases::sqlite::tx_state::TxState;

impl Groups for Sqlite {
    const MOST_WRITERS: u32 = 1;

    async fn begin_turns(
        conn: &mut SqliteConnection,
        _: &mut TxState,
        _: Opening<'_, Self>,
    ) -> sqlx::Result<Option<Objection>> {
        Ok(group::deferred_keys(conn).await?.pop().map(Objection::Hazard))
    }

    async fn end_turns(conn: &mut SqliteConnection, tx_state: &TxState, _: &Survey) -> sqlx::Result<Option<Objection>> {
        let hazard = tx_state.unless_crashed(group::deferred_by_body(conn)).await?;
        Ok(hazard.map(Objection::Hazard))
    }
}
