//! Finds out whether a failed delivery's own claim is committed, on MySQL and MariaDB.
//!
//! START TRANSACTION in a stored procedure commits the open transaction, and so do DDL and LOCK TABLES. But a deadlock ends
//! that transaction too, and another delivery may then commit a claim with the same key. The two differ in `processed_at`,
//! which is the microsecond at which the claiming statement began. That statement reports it in its [`Receipt`].

use std::collections::BTreeSet;

use sqlx::{MySqlConnection, Row as _};

use crate::backend::syntax::one_of;
use crate::backend::transactions::{Proof, Undone};
use crate::databases::mysql::query::{next_nonce, query};
use crate::databases::mysql::tx_state::{Settings, TxState, select_settings};
use crate::util::codes::{self, ErrorClass};

/// One more than the largest [`stamp`].
const STAMPS: u64 = 100_000_000;

/// The warning that a rollback has left changes in a table without transactions.
const INCOMPLETE_ROLLBACK: u32 = 1196;

/// Returns the SQL for the second and the microsecond of a time, which are the same in every time zone.
fn stamp(time: &str) -> String {
    format!("EXTRACT(SECOND_MICROSECOND FROM {time})")
}

/// The "last insert id" of a statement that makes a claim: a nonce, followed by the stamp of the statement's start.
#[derive(Clone, Copy)]
pub(super) struct Receipt {
    nonce: u64,
}

impl Receipt {
    pub(super) fn new() -> Self {
        // Leave room for the stamp, and for the two bits that a message with a business key adds.
        let nonce = (1 << 32) + next_nonce() % (1 << 32);
        Self { nonce }
    }

    /// Returns the SQL for the id.
    pub(super) fn id(self) -> String {
        format!("({} + {})", self.nonce * STAMPS, stamp("NOW(6)"))
    }

    /// Returns the SQL condition, for a later statement, that this was the last id.
    pub(super) fn is_last(self) -> String {
        format!("LAST_INSERT_ID() DIV {STAMPS} = {}", self.nonce)
    }

    /// Returns the stamp in an id, or `None` if the id is not this receipt's.
    pub(super) fn stamp_in(self, id: u64) -> Option<u64> {
        (id / STAMPS == self.nonce).then_some(id % STAMPS)
    }
}

/// Returns the stamps that a column may store for this one. A user's own table may have fewer digits, which are cut or rounded.
fn stored_forms(stamp: u64) -> BTreeSet<u64> {
    const MINUTE: u64 = 60_000_000;
    let units = (0..=6).map(|digits| 10_u64.pow(digits));
    let forms = |unit: u64| [stamp / unit * unit, (stamp + unit / 2) / unit * unit % MINUTE];
    units.flat_map(forms).collect()
}

/// Returns a query for one of the delivery's new claims. They are all committed or all undone, so one is enough.
pub(super) fn lookup(tx_state: &TxState, outer: usize, proof: Proof) -> Option<String> {
    // A group has an XA transaction, in which the server refuses every statement that would commit.
    let captured = tx_state.captured.as_ref().filter(|_| tx_state.group.is_none())?;
    let own_stamp = captured.stamp?;
    let claim = captured.fresh_claim.as_ref().or(captured.proof.as_ref())?;
    let has_own_stamp = match proof {
        Proof::Fitting => one_of(&stamp("processed_at"), stored_forms(own_stamp)),
        Proof::Exact => one_of(&stamp("processed_at"), [own_stamp]),
    };
    // The query begins a transaction if the session has `autocommit` off.
    let end = if outer == 0 { "; ROLLBACK" } else { "" };
    Some(format!(
        "EXISTS (SELECT 1 FROM {}processed_messages WHERE {claim} AND {has_own_stamp}){end}",
        captured.session.schema(),
    ))
}

/// Runs a [`lookup`] outside the claim's transaction.
pub(super) async fn exists(conn: &mut MySqlConnection, lookup: &str) -> sqlx::Result<bool> {
    let nonce = next_nonce();
    let mut result = query(conn, format!("SELECT CAST({nonce} AS UNSIGNED), {lookup}")).await;
    match result.error.take() {
        Some(error) => Err(error),
        None => Ok(result.first(nonce)?.try_get::<i64, _>(1)? == 1),
    }
}

/// Rolls the delivery back to sqlx's depth `outer` if its transaction is still open. So an ordinary failure takes no
/// further round trip.
pub(super) async fn roll_back_if_open(conn: &mut MySqlConnection, tx_state: &mut TxState, outer: usize) -> Undone {
    // The seal fails if the claim's transaction has ended.
    let nonce = next_nonce();
    let rollback = tx_state.back(&tx_state.rollback_to(outer, "SHOW WARNINGS; "));
    let text = format!("{}; {}{rollback}", select_settings(nonce, ""), tx_state.seal());
    let mut result = query(conn, text.clone()).await;
    // sqlx first reports the failed rollback of each nested transaction that the body has dropped, and sends nothing.
    while result.done.is_empty() && result.error.as_ref().map(codes::classify) == Some(ErrorClass::NoTransaction) {
        result = query(conn, text.clone()).await;
    }

    let Ok(result) = result.whole(nonce, 1 + text.matches(';').count()) else {
        return Undone::Nothing;
    };
    let Ok(now) = result.first(nonce).and_then(Settings::new) else {
        return Undone::Nothing;
    };
    tx_state.is_undone = tx_state.restore(conn, &now).await.is_ok();

    let mut warnings = result.rows.iter().skip(1);
    if warnings.any(|warning| warning.try_get_unchecked(1).ok() == Some(INCOMPLETE_ROLLBACK)) {
        Undone::Part
    } else {
        Undone::Everything
    }
}
