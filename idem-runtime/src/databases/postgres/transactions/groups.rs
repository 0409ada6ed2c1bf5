//! Opens and checks a group's transaction on PostgreSQL.

use sqlx::{AssertSqlSafe, PgConnection, Postgres, SqlSafeStr as _, SqlStr};

use crate::backend::group::{Objection, Opening, Survey};
use crate::backend::options::GroupOptions;
use crate::backend::transactions::groups::Groups;
use crate::databases::postgres::commit::begin;
use crate::databases::postgres::query::desynced;
use crate::databases::postgres::tx_state::{GroupState, TxState};
use crate::databases::postgres::{group, hazards};

impl Groups for Postgres {
    fn open_group(tx_state: &mut TxState, options: GroupOptions) {
        tx_state.group = Some(GroupState {
            options,
            mark: group::FIRST_MARK,
            settings: Vec::new(),
            values: Vec::new(),
        });
    }

    fn begin_group(options: GroupOptions) -> Option<SqlStr> {
        let begin = begin(options.isolation);
        let guard = group::guard(options).join("; ");
        Some(AssertSqlSafe(format!("{begin}; {guard}")).into_sql_str())
    }

    fn keeps_snapshot(level: &str) -> bool {
        !level.to_lowercase().starts_with("read")
    }

    async fn begin_turns(
        conn: &mut PgConnection,
        tx_state: &mut TxState,
        opening: Opening<'_, Self>,
    ) -> sqlx::Result<Option<Objection>> {
        hazards::before_turns(conn, tx_state.group.as_mut().ok_or_else(desynced)?, opening.survey).await
    }

    async fn check_turn(conn: &mut PgConnection, tx_state: &mut TxState) -> sqlx::Result<()> {
        group::check_turn(conn, tx_state).await
    }

    async fn end_turns(
        conn: &mut PgConnection,
        tx_state: &TxState,
        survey: &Survey,
    ) -> sqlx::Result<Option<Objection>> {
        hazards::after_turns(conn, tx_state.group.as_ref().ok_or_else(desynced)?, survey).await
    }

    /// PostgreSQL needs this query, because a body can commit a shared transaction: `CLOSE ALL` removes the cursor that
    /// otherwise makes its COMMIT fail.
    fn commit_probe(tx_state: &TxState) -> Option<String> {
        tx_state.commit_probe()
    }
}
