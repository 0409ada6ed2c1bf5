//! What a claim learns about its transaction and its session, so that statements after the body can prove that they run
//! in the same ones.

use std::sync::{Arc, LazyLock};

use sqlx::{PgConnection, Row as _, ValueRef as _, postgres::PgRow};

use crate::backend::options::{GroupOptions, Isolation};
use crate::backend::shortcut::Shortcut;
use crate::backend::transactions::kept_sessions::{NextClaim, PipelinedBegin};
use crate::backend::transactions::next_nonce;
use crate::databases::postgres::events::EventInsert;
use crate::databases::postgres::joined_settings;
use crate::databases::postgres::kept_session::{KeptSession, KnownSession};
use crate::databases::postgres::query::{Template, check, desynced, fetch_own, query, quote};
use crate::databases::postgres::seal::{Expected, Settings, is_the_callers, never_local};
use crate::databases::postgres::wait::STOP_WATCHING;

/// How many columns of a claim's result hold the transaction state.
pub(crate) const COLUMNS: usize = 9;

/// The first five columns of the transaction state, beginning with the nonce $1.
pub(crate) const SESSION_COLUMNS: &str = "$1::int8, current_setting('session_authorization'), \
    current_setting('role'), current_setting('search_path'), txid_current_if_assigned()";

/// A condition that raises an error unless the encodings preserve keys. Encodings other than UTF-8 merge or lack some
/// characters, except `SQL_ASCII`, which stores bytes unchanged. sqlx sets the client's encoding, but someone may have
/// changed it.
///
/// To raise the error, the condition looks up a nonexistent name that contains the message. The planner cannot evaluate
/// that in advance, and it runs once per statement.
pub(crate) const KEEPS_KEYS: &str = "CASE WHEN getdatabaseencoding() NOT IN ('UTF8', 'SQL_ASCII') \
       THEN (quote_ident('idem needs a database in UTF8, and this is in ' || getdatabaseencoding())::text)::regconfig IS NULL \
     WHEN current_setting('client_encoding') <> 'UTF8' \
       THEN (quote_ident('idem needs client_encoding UTF8, and it is ' || current_setting('client_encoding'))::text)::regconfig IS NULL \
     ELSE true END";

/// Selects the transaction state where there is no claim. Without the comment, Pgpool-II may send this to a standby.
static CAPTURE: LazyLock<Template> = LazyLock::new(|| {
    Template::new(
        "/*NO LOAD BALANCE*/SELECT $1::pg_catalog.int8, pg_catalog.current_setting('session_authorization'), \
         pg_catalog.current_setting('role'), pg_catalog.current_setting('search_path'), pg_catalog.txid_current(), '', false"
            .to_owned(),
    )
});

/// The state of one delivery's transaction.
#[derive(Debug, Default)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub struct TxState {
    /// `None` before the claim.
    captured: Option<CapturedState>,
    pub(crate) pipelined: Option<PipelinedBegin<KeptSession>>,
    /// Set if the first claim is to use the *shortcut*, the cheaper form that sets its own timeout because BEGIN set
    /// none. The isolation level is kept in case the transaction has to begin again. The first claim takes this value.
    pub(crate) shortcut: Option<(Shortcut, Option<Isolation>)>,
    pub(crate) sealing: Sealing,
    /// The claim that another delivery has already inserted for this one, in the round trip of its COMMIT. This
    /// delivery's own claim takes this value instead of sending an INSERT.
    pub(crate) chained: Option<NextClaim>,
    /// Whether the server watches the connection, and ends a statement once that is closed.
    pub(crate) is_client_watched: bool,
    /// Whether the claim has already rolled the transaction back.
    pub(crate) has_ended: bool,
    /// The INSERT of the delivery's events, which is sent after the check of the transaction and before COMMIT or
    /// RELEASE.
    pub(crate) after_seal: Option<Box<EventInsert>>,
    /// Whether storing the value has sealed the transaction, and left the body's settings as they were.
    pub(crate) is_sealed: bool,
    pub(crate) group: Option<GroupState>,
    /// Whether the message is claimed in the table by days.
    pub(crate) has_day: bool,
    /// The result of the rollback, if that has already run to find out whether the body has committed.
    pub(crate) undone: Option<sqlx::Result<()>>,
}

/// Which form of the seal, the check before COMMIT, a packet has. The claim decides that.
#[derive(Debug, Default)]
pub(crate) enum Sealing {
    /// `SEAL` itself.
    #[default]
    General,
    /// `SEAL`, on a worker's connection whose session settings the claim has just read. The worker remembers those
    /// settings if the transaction commits.
    Examined(Box<KnownSession>),
    /// A seal with the session's settings built in as constants, on a worker's connection whose settings are already
    /// known.
    Known(Arc<KnownSession>),
}

#[derive(Debug)]
pub(crate) struct GroupState {
    pub(crate) options: GroupOptions,
    /// The expected value of the setting `idem.turn`, which changes after each delivery's body. Anything that undoes a
    /// delivery's work, or ends the transaction, also reverts the setting, so a different value reveals lost work.
    pub(crate) mark: i64,
    /// The settings that are restored after each delivery's body, and their values before the first body ran.
    pub(crate) settings: Vec<String>,
    pub(crate) values: Vec<String>,
}

/// What the claim found out about its transaction and its session.
#[derive(Debug)]
struct CapturedState {
    /// The unique number that the claim selected. In a caller's transaction, the claim also stores it in the setting
    /// `idem.mark`. A rollback of this delivery's savepoint reverts that setting, which the check before RELEASE
    /// detects.
    nonce: i64,
    /// The transaction's id.
    xid: Option<i64>,
    settings: Arc<Settings>,
    /// The value that `idem.mark` had before the claim. It identifies the delivery whose handler called this one, if
    /// any.
    mark_outside: String,
    /// Whether the server was already watching the connection before the claim, as for such a delivery.
    is_watched_outside: bool,
}

impl TxState {
    pub(crate) fn pipelined(pipelined: PipelinedBegin<KeptSession>) -> Self {
        Self {
            pipelined: Some(pipelined),
            ..Self::default()
        }
    }

    /// Saves what the check before COMMIT needs from a claim's row: the transaction's id and the session's settings.
    /// They are in its first [`COLUMNS`] columns. Fails if the row does not start with `nonce`, or has other columns,
    /// because it is then left over from a cancelled statement.
    pub(crate) fn capture(&mut self, row: &PgRow, nonce: i64) -> sqlx::Result<()> {
        check(row, nonce)?;
        let wrong = |_| desynced();
        // Keep the value that `idem.mark` had before this delivery's first claim, which belongs to an enclosing
        // delivery and is restored at the end. A delivery may claim in both tables, and its second claim only sees the
        // value that its first one has set.
        let (mark_outside, is_watched_outside) = match self.captured.take() {
            Some(captured) => (captured.mark_outside, captured.is_watched_outside),
            None => (row.try_get(5).map_err(wrong)?, row.try_get(6).map_err(wrong)?),
        };
        self.captured = Some(CapturedState {
            nonce,
            xid: row.try_get(4).map_err(wrong)?,
            settings: Arc::new(Settings::read(row).map_err(wrong)?),
            mark_outside,
            is_watched_outside,
        });
        Ok(())
    }

    /// Captures the state from a claim that used the cheaper checks (the shortcut). Such a delivery never runs inside
    /// another one, so it has no earlier value of `idem.mark` to restore.
    pub(crate) fn set_alone(&mut self, nonce: i64, xid: Option<i64>, settings: Arc<Settings>) {
        self.captured = Some(CapturedState {
            nonce,
            xid,
            settings,
            mark_outside: String::new(),
            is_watched_outside: false,
        });
    }

    /// Captures the state without a claim. The query assigns the transaction its id.
    pub(crate) async fn fetch(&mut self, conn: &mut PgConnection, persistent: bool) -> sqlx::Result<()> {
        let nonce = next_nonce();
        if persistent {
            let row = fetch_own(conn, sqlx::query(CAPTURE.sql.as_str()).bind(nonce), nonce).await?;
            return self.capture(&row, nonce);
        }
        let text = CAPTURE.with(&[nonce.to_string()]);
        self.capture(query(conn, text).await.whole(nonce)?.first(nonce)?, nonce)
    }

    /// The transaction's id, if it has one.
    pub(crate) fn xid(&self) -> Option<i64> {
        self.captured.as_ref()?.xid
    }

    /// The settings with which the claim ran.
    pub(crate) fn settings(&self) -> Option<&Settings> {
        Some(&self.captured.as_ref()?.settings)
    }

    /// Whether these are the encoding, user, role and `search_path` of the claim, separated by spaces.
    pub(crate) fn is_session(&self, settings: &str) -> bool {
        self.settings()
            .is_some_and(|claim| settings == format!("UTF8 {} {} {}", claim.user, claim.role, claim.search_path))
    }

    /// A query that returns a row, and restores the session, if the claim's transaction has been committed.
    pub(crate) fn commit_probe(&self) -> Option<String> {
        let captured = self.captured.as_ref()?;
        let restore = captured.settings.restore_columns(never_local);
        let status = format!("pg_catalog.txid_status({})", captured.xid?);
        Some(format!(
            "SELECT {restore} WHERE {status} OPERATOR(pg_catalog.=) 'committed'"
        ))
    }

    /// Returns columns, to be appended after a nonce, that restore the session as the claim found it. The text is empty
    /// before the claim.
    pub(crate) fn restoring(&self) -> String {
        let columns = |claim: &Settings| format!(", {}", claim.restore_columns(never_local));
        self.settings().map_or_default(columns)
    }

    /// Like [`restoring`](Self::restoring), but the columns also set what seems unchanged, which undoes a `SET`
    /// that a `SET LOCAL` hides.
    pub(crate) fn restoring_all(&self) -> String {
        let columns = |claim: &Settings| format!(", {}", claim.set_columns());
        self.settings().map_or_default(columns)
    }

    pub(crate) fn is_set(&self) -> bool {
        self.captured.is_some()
    }

    /// Whether the claim has neither written nor locked a row.
    pub(crate) fn holds_nothing(&self) -> bool {
        self.captured.as_ref().is_some_and(|captured| captured.xid.is_none())
    }

    /// Fails if no claim was made. No transaction has the id -1, so the seal fails if the id is unknown.
    pub(crate) fn expected(&self) -> sqlx::Result<Expected<'_>> {
        let xid = self.xid().unwrap_or(-1);
        let settings = self.settings().ok_or_else(desynced)?;
        Ok(Expected { xid, settings })
    }

    /// Returns columns that do the work of `SEAL` in a caller's transaction. They check the setting `idem.mark`,
    /// which the claim has set, instead of the transaction's id, because the delivery's savepoint can be rolled back
    /// while the transaction continues.
    pub(crate) fn seal_joined(&self) -> String {
        let Some(captured) = &self.captured else {
            return "1 OPERATOR(pg_catalog./) 0".to_owned();
        };
        format!(
            "1 OPERATOR(pg_catalog./) (coalesce(pg_catalog.current_setting('idem.mark', true), '') OPERATOR(pg_catalog.=) '{}')::pg_catalog.int4, {}, {}",
            captured.nonce,
            joined_settings::save(captured.settings.quoted()),
            captured.settings.restore_columns(is_the_callers),
        )
    }

    /// Like [`seal_joined`](Self::seal_joined), but for the end of the delivery: it also sets `idem.mark` back to the
    /// value of the enclosing delivery, and keeps the server from interrupting the caller's COMMIT.
    pub(crate) fn seal_released(&self) -> String {
        let seal = self.seal_joined();
        let Some(captured) = &self.captured else { return seal };
        let mark = quote(&captured.mark_outside);
        let stop = if captured.is_watched_outside {
            "NULL"
        } else {
            STOP_WATCHING
        };
        format!("{seal}, pg_catalog.set_config('idem.mark', {mark}, true), {stop}")
    }
}

/// Returns the name of the savepoint that follows a claim in a caller's transaction, at this depth of sqlx. Whatever undoes
/// the claim removes it. The name has no nonce, because `pg_stat_statements` would keep an entry for each.
pub(crate) fn claim_savepoint(depth: usize) -> String {
    format!("idem_claim_{depth}")
}

/// Whether one of the columns of [`TxState::restoring`], which begin with the third, has changed a setting.
pub(crate) fn has_restored(row: &PgRow) -> bool {
    (2..row.len()).any(|column| row.try_get_raw(column).is_ok_and(|value| !value.is_null()))
}
