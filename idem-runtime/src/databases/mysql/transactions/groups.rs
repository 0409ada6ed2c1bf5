//! Opens and checks a group's transaction on MySQL and MariaDB.

use sqlx::{Connection as _, MySql, MySqlConnection};

use crate::backend::group::{Kind, Objection, Opening, Survey};
use crate::backend::options::GroupOptions;
use crate::backend::transactions::groups::Groups;
use crate::databases::mysql::group::GroupXid;
use crate::databases::mysql::query::desynced;
use crate::databases::mysql::transactions::begin;
use crate::databases::mysql::tx_state::TxState;

impl Groups for MySql {
    fn open_group(tx_state: &mut TxState, options: GroupOptions) {
        let level = begin(options.isolation).trim_end_matches("START TRANSACTION");
        tx_state.group = Some(GroupXid::new(options, level));
    }

    /// Only REPEATABLE READ keeps a snapshot. Under SERIALIZABLE every read takes a lock, and so sees the latest rows.
    /// With `innodb_snapshot_isolation`, it fails on a row that is newer than the group, whose members then run alone.
    fn keeps_snapshot(level: &str) -> bool {
        level.to_lowercase().starts_with("repeatable")
    }

    async fn begin_turns(
        conn: &mut MySqlConnection,
        tx_state: &mut TxState,
        opening: Opening<'_, Self>,
    ) -> sqlx::Result<Option<Objection>> {
        let captured = tx_state.captured.as_ref().ok_or_else(desynced)?;
        let group = tx_state.group.as_mut().ok_or_else(desynced)?;
        group.options.checks_turns |= !captured.is_standalone;
        let configured = opening.connect_options.get_database().unwrap_or_default();
        let database = captured.session.database.as_deref().unwrap_or_default();
        if !group.options.has_tenant && !database.eq_ignore_ascii_case(configured) {
            return Ok(Some(Objection::Hazard(Kind::SESSION.hazard(format!("USE {database}")))));
        }
        group.begin_turns(conn, opening, &captured.session.schema()).await
    }

    async fn check_turn(conn: &mut MySqlConnection, tx_state: &mut TxState) -> sqlx::Result<()> {
        if tx_state.group.as_ref().is_none_or(|group| group.options.checks_turns) {
            tx_state.prove(conn).await?;
        } else {
            // Read any pending results, so that the next handler in this shared transaction does not get the error of a
            // statement that this handler cancelled.
            conn.flush().await?;
        }
        tx_state.group.as_mut().ok_or_else(desynced)?.stop_waiting(conn).await
    }

    async fn end_turns(conn: &mut MySqlConnection, tx_state: &TxState, _: &Survey) -> sqlx::Result<Option<Objection>> {
        tx_state.group.as_ref().ok_or_else(desynced)?.end_turns(conn).await
    }
}
