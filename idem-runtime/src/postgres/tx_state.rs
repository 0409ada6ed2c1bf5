//! What a claim learns about its transaction and its session, so that statements after the body can prove that they run
//! in the same ones.

use std::sync::LazyLock;

use sqlx::{PgConnection, Row as _, ValueRef as _, postgres::PgRow};

use crate::backend::options::{GroupOptions, Isolation};
use crate::backend::shortcut::Shortcut;
use crate::backend::transactions::{PipelinedBegin, next_nonce};
use crate::postgres::query::{Template, check, desynced, query, quote};

/// How many columns of a claim's result hold the transaction state.
pub(crate) const COLUMNS: usize = 7;

/// The first of them, with the nonce $1.
pub(crate) const SESSION_COLUMNS: &str = "$1::int8, txid_current_if_assigned(), current_setting('search_path'), \
    current_setting('role'), current_setting('session_authorization')";

/// A condition: that the encodings preserve keys. In others, some characters are merged or missing. `SQL_ASCII` takes bytes
/// as they are. The client's encoding is set by sqlx, unless someone has changed it. A failed check looks up a
/// nonexistent name, whose error has the message. The planner cannot evaluate that in advance, and it runs once per
/// statement.
pub(crate) const KEEPS_KEYS: &str = "CASE WHEN getdatabaseencoding() NOT IN ('UTF8', 'SQL_ASCII') \
       THEN (quote_ident('idem needs a database in UTF8, and this is in ' || getdatabaseencoding())::text)::regconfig IS NULL \
     WHEN current_setting('client_encoding') <> 'UTF8' \
       THEN (quote_ident('idem needs client_encoding UTF8, and it is ' || current_setting('client_encoding'))::text)::regconfig IS NULL \
     ELSE true END";

/// Selects the nonce $1, divides by zero unless the transaction's id is $2, and restores what the claim ran with: the
/// user, the `search_path`, the encoding. Names are qualified, since the body may have put its own schemas first.
///
/// Otherwise a body's `SET` of these would remain in the session after COMMIT, and the next claim would look into
/// another table, or for another key. The result has one column, since each further one costs both sides time.
pub(crate) static SEAL: LazyLock<Template> = LazyLock::new(|| {
    Template::new(format!(
        "SELECT CASE WHEN pg_catalog.concat({}) IS NOT NULL THEN $1::pg_catalog.int8 OPERATOR(pg_catalog./) \
           (coalesce(pg_catalog.txid_current_if_assigned(), '0') OPERATOR(pg_catalog.=) $2)::pg_catalog.int4 END",
        restore(["$3", "$4", "$5"], |_, _| "false".to_owned()),
    ))
});

#[derive(Debug, Default)]
pub struct TxState {
    /// `None` before the claim.
    set: Option<Set>,
    pub(crate) pipelined: Option<PipelinedBegin>,
    /// Set until the first claim, if BEGIN has left the bound on its wait to it.
    pub(crate) shortcut: Option<(Shortcut, Option<Isolation>)>,
    /// After that claim on a pool: whether the session has prepared the seal.
    pub(crate) sealing: Option<(Shortcut, bool)>,
    /// A statement to send between the seal and the end.
    pub(crate) after_seal: Option<String>,
    pub(crate) group: Option<GroupState>,
}

#[derive(Debug)]
pub(crate) struct GroupState {
    pub(crate) options: GroupOptions,
    /// The value of the setting `idem.turn`. Whatever undoes a member's work, or ends the transaction, undoes it too.
    pub(crate) mark: i64,
    /// The settings that are restored after each turn, and their values before the first.
    pub(crate) settings: Vec<String>,
    pub(crate) values: Vec<String>,
}

#[derive(Debug)]
struct Set {
    /// The claim's nonce. In a caller's transaction the nonce is also the mark, which disappears with this delivery's
    /// savepoint.
    nonce: i64,
    /// The transaction's id.
    xid: Option<i64>,
    search_path: String,
    role: String,
    session_authorization: String,
    /// The mark of the delivery whose handler called this one, if any.
    mark_outside: String,
}

impl TxState {
    pub(crate) fn pipelined(pipelined: PipelinedBegin) -> Self {
        Self {
            pipelined: Some(pipelined),
            ..Self::default()
        }
    }

    /// Captures the state from a claim's result, which begins with [`COLUMNS`] columns for it.
    pub(crate) fn set(&mut self, row: &PgRow, nonce: i64) -> sqlx::Result<()> {
        check(row, nonce)?;
        let wrong = |_| desynced();
        // A delivery may have claims in both tables. The second one finds the mark of the first.
        let mark_outside = match self.set.take() {
            Some(set) => set.mark_outside,
            None => row.try_get(5).map_err(wrong)?,
        };
        self.set = Some(Set {
            nonce,
            xid: row.try_get(1).map_err(wrong)?,
            search_path: row.try_get(2).map_err(wrong)?,
            role: row.try_get(3).map_err(wrong)?,
            session_authorization: row.try_get(4).map_err(wrong)?,
            mark_outside,
        });
        Ok(())
    }

    /// Captures the state from a shortcut's claim, which is never inside another delivery.
    pub(crate) fn set_alone(&mut self, nonce: i64, xid: Option<i64>, [user, role, search_path]: [&str; 3]) {
        self.set = Some(Set {
            nonce,
            xid,
            search_path: search_path.to_owned(),
            role: role.to_owned(),
            session_authorization: user.to_owned(),
            mark_outside: String::new(),
        });
    }

    /// Captures the state without a claim. The query assigns the transaction its id.
    pub(crate) async fn fetch(&mut self, conn: &mut PgConnection) -> sqlx::Result<()> {
        let nonce = next_nonce();
        let text = format!(
            "SELECT {nonce}::pg_catalog.int8, pg_catalog.txid_current(), \
             pg_catalog.current_setting('search_path'), pg_catalog.current_setting('role'), \
             pg_catalog.current_setting('session_authorization'), ''"
        );
        self.set(query(conn, text).await.whole(nonce)?.first(nonce)?, nonce)
    }

    /// The transaction's id, if it has one.
    pub(crate) fn xid(&self) -> Option<i64> {
        self.set.as_ref()?.xid
    }

    pub(crate) fn search_path(&self) -> &str {
        self.set.as_ref().map_or("", |set| &set.search_path)
    }

    /// Whether these are the encoding, user, role and `search_path` of the claim, separated by spaces.
    pub(crate) fn is_session(&self, settings: &str) -> bool {
        self.set.as_ref().is_some_and(|set| {
            let (user, role, search_path) = (&set.session_authorization, &set.role, &set.search_path);
            settings == format!("UTF8 {user} {role} {search_path}")
        })
    }

    /// A query that returns a row, and restores the session, if the claim's transaction has been committed.
    pub(crate) fn commit_probe(&self) -> Option<String> {
        let set = self.set.as_ref()?;
        let restore = restore(set.session().each_ref().map(String::as_str), |_, _| "false".to_owned());
        let status = format!("pg_catalog.txid_status({})", set.xid?);
        Some(format!(
            "SELECT {restore} WHERE {status} OPERATOR(pg_catalog.=) 'committed'"
        ))
    }

    /// Columns to follow a nonce, which restore the session as the claim found it. There are none before the claim.
    pub(crate) fn restoring(&self) -> String {
        let Some(session) = self.set.as_ref().map(Set::session) else {
            return String::new();
        };
        let columns = restore(session.each_ref().map(String::as_str), |_, _| "false".to_owned());
        format!(", {columns}")
    }

    pub(crate) fn is_set(&self) -> bool {
        self.set.is_some()
    }

    /// The name of the [`savepoint`] behind the claim, in a caller's transaction.
    pub(crate) fn savepoint(&self) -> Option<String> {
        self.set.as_ref().map(|set| savepoint(set.nonce))
    }

    /// Whether the claim has neither written nor locked a row.
    pub(crate) fn holds_nothing(&self) -> bool {
        self.set.as_ref().is_some_and(|set| set.xid.is_none())
    }

    /// The parameters of [`SEAL`], which fails without a claim.
    pub(crate) fn seal(&self, nonce: i64) -> [String; 5] {
        let set = self.set.as_ref();
        let xid = set.and_then(|set| set.xid).unwrap_or(-1);
        let [user, role, search_path] = set.map_or_else(|| ["NULL"; 3].map(str::to_owned), Set::session);
        [format!("'{nonce}'"), format!("'{xid}'"), user, role, search_path]
    }

    /// Columns that do what [`SEAL`] does, in a caller's transaction, where the savepoint has the mark.
    pub(crate) fn seal_joined(&self) -> String {
        let Some(set) = &self.set else {
            return "1 OPERATOR(pg_catalog./) 0".to_owned();
        };
        format!(
            "1 OPERATOR(pg_catalog./) (coalesce(pg_catalog.current_setting('idem.mark', true), '') OPERATOR(pg_catalog.=) '{}')::pg_catalog.int4, {}",
            set.nonce,
            restore(set.session().each_ref().map(String::as_str), is_the_callers),
        )
    }

    /// Like [`seal_joined`](Self::seal_joined), for the last time: it restores the mark of the delivery around this
    /// one.
    pub(crate) fn seal_released(&self) -> String {
        let outside = self.set.as_ref().map_or("", |set| &set.mark_outside);
        format!(
            "{}, pg_catalog.set_config('idem.mark', {}, true)",
            self.seal_joined(),
            quote(outside)
        )
    }
}

/// A savepoint that follows the claim with this nonce. Unlike sqlx's savepoints, it has a unique name; unlike the mark,
/// it can be checked in an aborted transaction.
pub(crate) fn savepoint(nonce: i64) -> String {
    format!("idem_claim_{nonce}")
}

impl Set {
    /// The constants for [`restore`].
    fn session(&self) -> [String; 3] {
        [&self.session_authorization, &self.role, &self.search_path].map(|value| quote(value))
    }
}

/// Whether one of the columns of [`TxState::restoring`] has changed a setting.
pub(crate) fn has_restored(row: &PgRow) -> bool {
    (1..row.len()).any(|column| row.try_get_raw(column).is_ok_and(|value| !value.is_null()))
}

/// Columns that restore the session to these values.
fn restore([user, role, search_path]: [&str; 3], is_local: impl Fn(&str, &str) -> String) -> String {
    let one = |name: &str, value: &str| {
        let is_local = is_local(name, value);
        format!(
            "CASE WHEN pg_catalog.current_setting('{name}') OPERATOR(pg_catalog.<>) {value} \
             THEN pg_catalog.set_config('{name}', {value}, {is_local}) END"
        )
    };
    // The order matters: the role must be available to the session user. Without both, the table may not be accessible.
    [
        one("session_authorization", user),
        one("role", role),
        one("search_path", search_path),
        one("client_encoding", "'UTF8'"),
    ]
    .join(", ")
}

/// An expression that is true if the caller has set the value that the claim ran with, perhaps for its transaction
/// only. If the value is the session's default instead, a body's `SET` without LOCAL is undone beyond the end of the
/// transaction. Evaluated only if there is something to restore.
fn is_the_callers(name: &str, value: &str) -> String {
    // `pg_settings` lists neither the role nor the session's user.
    let default = match name {
        "role" => "'none'".to_owned(),
        "session_authorization" => "pg_catalog.pg_get_userbyid(usesysid) \
            FROM pg_catalog.pg_stat_get_activity(pg_catalog.pg_backend_pid())"
            .to_owned(),
        _ => format!("reset_val FROM pg_catalog.pg_settings WHERE name OPERATOR(pg_catalog.=) '{name}'"),
    };
    format!("(SELECT {default}) OPERATOR(pg_catalog.<>) {value}")
}
