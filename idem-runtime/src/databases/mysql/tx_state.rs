//! What a claim learns about its session, and the write guard around its transaction.
//!
//! MySQL may end a transaction on its own: after a deadlock, or when another node of a cluster aborts it. What a body
//! writes after that would be committed statement by statement. The *write guard* prevents this with two measures.
//!
//! First, `autocommit` is off during a delivery's own transaction, so later writes go into another transaction, and the
//! check before COMMIT fails. Second, after a new claim the *session* is read-only, which does not affect the open
//! transaction (<https://dev.mysql.com/doc/refman/8.4/en/set-transaction.html>). A write outside of that transaction
//! fails with error 1792, except for the first one after a deadlock, which both servers let pass.
//!
//! A caller's transaction has neither protection unless [`begin`](crate::begin()) began it, because `autocommit` cannot
//! be turned on again without a commit. If the guard is ever left set on a connection, later writes fail with an error.

use std::fmt;
use std::sync::Arc;

use sqlx::{AssertSqlSafe, MySql, MySqlConnection, Row as _, mysql::MySqlRow};

use crate::backend::claims::ClaimOptions;
#[cfg(feature = "outbox")]
use crate::backend::events::{self, EventRow};
use crate::backend::options::InFlight;
use crate::backend::probe::{Session, TransactionId};
#[cfg(feature = "outbox")]
use crate::backend::query::Query as _;
use crate::backend::shortcut::Shortcut;
use crate::backend::statement::Statement;
use crate::backend::transactions::Transactions as _;
use crate::backend::transactions::kept_sessions::PipelinedBegin;
#[cfg(feature = "outbox")]
use crate::databases::mysql::data::stage;
use crate::databases::mysql::group::{GroupXid, LIFT_LIMITS};
use crate::databases::mysql::primaries::SERVER;
use crate::databases::mysql::query::{desynced, next_nonce, query};
use crate::util::sqlx_internals::{SQLX_SAVEPOINT, nesting};

/// The state of one delivery's transaction.
#[derive(Debug, Default)]
pub struct TxState {
    /// What the claim found out about its transaction and session. `None` before the claim.
    pub(super) captured: Option<CapturedState>,
    pub(crate) pipelined: Option<PipelinedBegin>,
    /// The statement that inserts the delivery's events. It is kept here to be sent in the same round trip as the check
    /// before COMMIT.
    pub(super) events: Option<Statement>,
    pub(super) group: Option<GroupXid>,
    /// If set, the claim also checks whether the server is in a cluster, because a standalone MariaDB can commit with
    /// fewer statements.
    pub(super) shortcut: Option<Shortcut>,
    /// Whether the rollback has already run, in the round trip that checked whether the transaction was still open.
    pub(super) is_undone: bool,
}

/// What the claim found out about its transaction and its session.
#[derive(Debug)]
pub(super) struct CapturedState {
    mark: Mark,
    pub(super) session: Settings,
    /// Whether the write guard is set, or none is needed. The guard makes the session read-only outside the claim's
    /// transaction.
    is_guarded: bool,
    /// Whether `autocommit` is off.
    is_manual: bool,
    /// An SQL condition that finds the claim once it is committed. `None` if a single row cannot prove the commit.
    pub(super) proof: Option<String>,
    /// In a caller's transaction or a batch, an SQL condition that finds one of the claims that this delivery has made.
    pub(super) fresh_claim: Option<String>,
    /// The stamp of the first statement that made a new claim: see [`Receipt`](super::committed_claim::Receipt).
    pub(super) stamp: Option<u64>,
    /// Whether the server is known to be a MariaDB outside any cluster.
    pub(super) is_standalone: bool,
    pub(super) identity: Option<Arc<Session>>,
}

/// The savepoint that is set right after a claim. Whatever undoes the claim also removes it, so releasing it before
/// COMMIT proves that the claim is still there.
///
/// It is named after sqlx's depth, because the server's statistics keep an entry for each name. Setting it replaces any
/// leftover of that name, and a delivery that the body calls is deeper, so it cannot set this one again.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Mark {
    depth: usize,
}

impl Mark {
    pub(crate) fn on(conn: &MySqlConnection) -> Self {
        Self {
            depth: nesting::depth::<MySql>(conn),
        }
    }
}

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "idem_mark_{}", self.depth)
    }
}

/// What the round trip that inserted a claim found out.
pub(crate) struct ClaimResult {
    pub(crate) mark: Mark,
    pub(crate) is_fresh: bool,
    /// Whether there was only one claim to make.
    pub(crate) is_one: bool,
    /// An SQL condition that finds the claim, with which a commit on a cluster is verified.
    pub(crate) proof: Option<String>,
}

impl TxState {
    pub(crate) fn pipelined(pipelined: PipelinedBegin) -> Self {
        Self {
            pipelined: Some(pipelined),
            ..Self::default()
        }
    }

    /// Returns the statements that begin the transaction, or an empty text if they were already sent.
    pub(crate) fn begin(&self) -> String {
        match (&self.captured, &self.group, &self.pipelined) {
            // End the empty transaction that sqlx has just begun.
            (None, Some(group), None) => format!("COMMIT AND NO CHAIN NO RELEASE; {}", group.begin),
            (None, Some(group), Some(_)) => group.begin.clone(),
            (None, None, Some(pipelined)) => format!("{}; ", pipelined.begin.as_str()),
            _ => String::new(),
        }
    }

    /// The session's settings as the claim found them.
    fn session(&self) -> Option<&Settings> {
        Some(&self.captured.as_ref()?.session)
    }

    /// The database in which the claim was made.
    pub(crate) fn database(&self) -> Option<&str> {
        self.session()?.database.as_deref()
    }

    /// Whether a claim was made, and found `autocommit` on.
    pub(crate) fn commits_by_itself(&self) -> bool {
        self.session().is_some_and(|session| session.commits_by_itself)
    }

    /// Whether the claim found the write guard already set, as it is in the transactions that idem begins.
    pub(crate) fn has_joined_guarded(&self) -> bool {
        self.session()
            .is_some_and(|session| session.is_read_only && !session.commits_by_itself)
    }

    /// Restores the session's settings after a claim that failed, and so removes the write guard, which keeps the
    /// session read-only outside the transaction. The delivery's own transaction is rolled back as well.
    pub(crate) async fn lift(&self, conn: &mut MySqlConnection, options: ClaimOptions<'_>) -> sqlx::Result<()> {
        // These assignments restore the lock timeout, if the claim changed it, and the "last insert id".
        let lift = format!("{}, {RESTORE_ID}", lift_limit(options.in_flight));

        // Leave the caller's transaction and its settings alone.
        if options.joins {
            let text = format!("SET @idem_joins = NULL{lift}");
            return MySql::run(conn, AssertSqlSafe(text)).await;
        }
        // Restore the settings that the delivery's first claim saved in `captured`, if there are any. The user
        // variables hold the original settings only until a second claim of the same delivery overwrites them with
        // idem's own temporary settings.
        let (autocommit, read_only) = match &self.captured {
            Some(CapturedState { session, .. }) => (
                u8::from(session.commits_by_itself).to_string(),
                u8::from(session.is_read_only).to_string(),
            ),
            None => (
                "COALESCE(@idem_autocommit, 1)".to_owned(),
                "COALESCE(@idem_read_only, 0)".to_owned(),
            ),
        };
        let text = format!("ROLLBACK; SET SESSION autocommit = {autocommit}, SESSION {READ_ONLY} = {read_only}{lift}");
        MySql::run(conn, AssertSqlSafe(text)).await
    }

    /// Like [`lift`](Self::lift), but also resets the state, so that the claim can be retried in a new transaction.
    pub(crate) async fn take_down(
        &mut self,
        conn: &mut MySqlConnection,
        options: ClaimOptions<'_>,
    ) -> sqlx::Result<()> {
        self.pipelined = None;
        if let Some(captured) = &mut self.captured {
            captured.is_guarded = false;
        }
        self.lift(conn, options).await
    }

    /// Captures the state from the first row of a claim's result. A later claim of the same delivery keeps the session
    /// settings that the first claim found.
    pub(crate) fn capture(
        &mut self,
        row: &MySqlRow,
        options: ClaimOptions<'_>,
        claimed: ClaimResult,
    ) -> sqlx::Result<()> {
        let is_fresh = claimed.is_fresh;
        match &mut self.captured {
            Some(captured) => {
                captured.is_guarded |= is_fresh;
                captured.is_manual |= !options.joins && is_fresh;
            }
            None => {
                self.captured = Some(CapturedState {
                    mark: claimed.mark,
                    session: Settings::new(row)?,
                    // A new claim leaves the session read-only outside this transaction. A caller's transaction needs
                    // no such guard.
                    is_guarded: options.joins || is_fresh,
                    // `autocommit` stays off, unless the delivery's only claim was a duplicate.
                    is_manual: !options.joins && (is_fresh || !claimed.is_one),
                    proof: claimed.proof,
                    fresh_claim: None,
                    stamp: None,
                    is_standalone: about_server(row).next() == Some("1"),
                    identity: identity(row),
                });
            }
        }
        Ok(())
    }

    /// Saves the session's settings and makes it read-only outside the current transaction, as a claim would, but
    /// without inserting one.
    pub(crate) async fn fetch(&mut self, conn: &mut MySqlConnection) -> sqlx::Result<()> {
        let nonce = next_nonce();
        let mark = Mark::on(conn);
        let begin = before_claim(nonce, false, InFlight::Wait, false);
        let text = format!("{begin}SET SESSION {READ_ONLY} = 1; SAVEPOINT {mark}");
        let result = query(conn, text).await.whole(nonce, 4)?;
        self.captured = Some(CapturedState {
            mark,
            session: Settings::new(result.first(nonce)?)?,
            is_guarded: true,
            is_manual: true,
            proof: None,
            fresh_claim: None,
            stamp: None,
            is_standalone: false,
            identity: identity(result.first(nonce)?),
        });
        Ok(())
    }

    /// Whether the claim turned `autocommit` off, so that the delivery's own transaction still needs an explicit COMMIT
    /// or ROLLBACK.
    pub(crate) fn is_manual(&self) -> bool {
        self.captured.as_ref().is_some_and(|captured| captured.is_manual)
    }

    /// Returns the assignment that restores `autocommit`. It must follow COMMIT or ROLLBACK, since turning `autocommit`
    /// on commits whatever is open. If a COMMIT fails, the rest of its packet does not run.
    pub(super) fn autocommit(&self) -> String {
        let commits = self.session().is_none_or(|session| session.commits_by_itself);
        format!("SESSION autocommit = {}", u8::from(commits))
    }

    /// Returns the statements that roll back the delivery's own transaction, restore `autocommit`, and release any
    /// table locks.
    pub(crate) fn rollback(&self) -> String {
        self.rollback_to(0, "")
    }

    /// Returns the statements that roll back a delivery which began at sqlx's depth `outer`. `check` follows the ROLLBACK itself.
    pub(super) fn rollback_to(&self, outer: usize, check: &str) -> String {
        if outer > 0 {
            return format!("ROLLBACK TO SAVEPOINT {SQLX_SAVEPOINT}{outer}; {check}");
        }
        let rollback = match &self.group {
            Some(group) => group.rollback(),
            None => "ROLLBACK".to_owned(),
        };
        format!("{rollback}; {check}SET {}; UNLOCK TABLES; ", self.autocommit())
    }

    /// Runs those statements and restores the session, unless that is already done.
    pub(super) async fn undo(&self, conn: &mut MySqlConnection, outer: usize) -> sqlx::Result<()> {
        if self.is_undone {
            return Ok(());
        }
        self.restore_after(conn, &self.rollback_to(outer, "")).await
    }

    /// Returns the statement that checks the transaction before COMMIT (the seal). It releases the savepoint that was
    /// set after the claim, and so fails if the transaction has ended or the claim was rolled back.
    pub(crate) fn seal(&self) -> String {
        let mark = self.captured.as_ref().map_or_default(|captured| captured.mark);
        format!("RELEASE SAVEPOINT {mark}; ")
    }

    /// Checks that the claim's transaction is still open, like [`seal`](Self::seal), but can be repeated. It also
    /// restores the session, since the handler may have switched to another database, and the next statement must use
    /// the claim's.
    pub(crate) async fn prove(&self, conn: &mut MySqlConnection) -> sqlx::Result<()> {
        let mark = self.captured.as_ref().ok_or_else(desynced)?.mark;
        let renew = format!("RELEASE SAVEPOINT {mark}; SAVEPOINT {mark}");
        self.run_and_restore(conn, &renew).await
    }

    /// Fails unless the claim is known to be gone, after a rollback that may have left it.
    pub(crate) async fn prove_undone(&self, conn: &mut MySqlConnection) -> sqlx::Result<()> {
        let captured = self.captured.as_ref().ok_or_else(desynced)?;
        let claim = captured.fresh_claim.as_ref().ok_or_else(desynced)?;
        let schema = captured.session.schema();
        let nonce = next_nonce();
        let text = format!(
            "SELECT CAST({nonce} AS UNSIGNED), EXISTS (SELECT 1 FROM {schema}processed_messages WHERE {claim})"
        );
        let result = query(conn, text).await.whole(nonce, 1)?;
        match result.first(nonce)?.try_get::<i64, _>(1)? {
            0 => Ok(()),
            _ => Err(desynced()),
        }
    }

    /// Runs `statements` behind a query of the session's settings, and then restores those that the body changed.
    async fn run_and_restore(&self, conn: &mut MySqlConnection, statements: &str) -> sqlx::Result<()> {
        let nonce = next_nonce();
        let text = format!("{}; {statements}", select_settings(nonce, ""));
        let count = 2 + statements.matches(';').count();
        let now = Settings::new(query(conn, text).await.whole(nonce, count)?.first(nonce)?)?;
        self.restore(conn, &now).await
    }

    /// Restores the settings in which `now` differs from what the claim found. Usually none does, and nothing is sent.
    pub(super) async fn restore(&self, conn: &mut MySqlConnection, now: &Settings) -> sqlx::Result<()> {
        let Some(before) = self.session() else { return Ok(()) };
        let mut statements = Vec::new();
        if before.database != now.database
            && let Some(database) = &before.database
        {
            statements.push(format!("USE {}", quote(database)));
        }
        if before.role != now.role {
            statements.push(match &before.role {
                // MySQL reports the roles as a list that is already quoted, so use it as it is. MariaDB's single role still
                // needs quotes.
                Some(role) if role.contains('`') => format!("SET ROLE {role}"),
                Some(role) if role != "NONE" => format!("SET ROLE `{role}`"),
                _ => "SET ROLE NONE".to_owned(),
            });
        }

        // The handler has stopped the session's clock with `SET timestamp`, which would give later claims an old time.
        if now.is_frozen {
            statements.push("SET SESSION timestamp = DEFAULT".to_owned());
        }
        if statements.is_empty() {
            return Ok(());
        }

        // Select a unique number first, to prove that the result is not left over from a cancelled statement.
        let count = statements.len();
        let nonce = next_nonce();
        let text = format!("SELECT CAST({nonce} AS UNSIGNED); {}", statements.join("; "));
        query(conn, text).await.whole(nonce, 1 + count).map(drop)
    }

    /// Inserts the events into the outbox. In the delivery's own transaction, the INSERT is only saved, to be sent
    /// together with the check before COMMIT: `autocommit` is off, so the events are rolled back if that check fails.
    /// In a caller's transaction nothing would roll them back, so there [`prove`](Self::prove) checks first, and they
    /// are inserted at once.
    #[cfg(feature = "outbox")]
    pub(crate) async fn publish(&mut self, conn: &mut MySqlConnection, events: &[EventRow]) -> sqlx::Result<()> {
        let captured = self.captured.as_ref().ok_or_else(desynced)?;
        let insert = events::insert(MySql::SYNTAX, &captured.session.schema(), events);
        if captured.is_manual {
            self.events = Some(insert);
            return Ok(());
        }
        let insert = stage(conn, insert, next_nonce()).await?;
        self.prove(conn).await?;
        MySql::run(conn, keeping_insert_id(&insert)).await
    }

    /// Makes the session read-only outside the current transaction, so that the handler cannot write if the transaction
    /// is lost. A claim that takes only one statement has already done that.
    pub(crate) async fn guard_writes(&mut self, conn: &mut MySqlConnection) -> sqlx::Result<()> {
        let captured = self.captured.as_mut().ok_or_else(desynced)?;
        if captured.is_guarded {
            return Ok(());
        }
        captured.is_guarded = true;
        let text = format!("SET SESSION {READ_ONLY} = 1");
        MySql::run(conn, AssertSqlSafe(text)).await
    }

    /// Returns `statements` followed by a SET that restores the session's read-only setting and, after a shared
    /// transaction, its timeouts. The SET also resets `completion_type`: if the handler had changed that, COMMIT would
    /// open another transaction.
    pub(crate) fn back(&self, statements: &str) -> String {
        let is_read_only = self.session().is_some_and(|session| session.is_read_only);
        format!(
            "{statements}SET SESSION {READ_ONLY} = {}, SESSION completion_type = 'NO_CHAIN'{}",
            u8::from(is_read_only),
            if self.group.is_some() { LIFT_LIMITS } else { "" }
        )
    }

    /// Runs `statements`, and then restores the session as the claim found it. Nothing is restored if one of the
    /// statements fails.
    pub(crate) async fn restore_after(&self, conn: &mut MySqlConnection, statements: &str) -> sqlx::Result<()> {
        let statements = match self.captured {
            Some(_) => self.back(statements),
            None => format!("{statements}DO 0"),
        };
        self.run_and_restore(conn, &statements).await
    }
}

/// Returns a query of `nonce`, the unique number that identifies it, and of the session's [`Settings`].
///
/// Each column costs the server and the client time, so all values that cannot be null share the column [`WORDS`].
/// `more_words` adds SQL expressions to it, each after a comma.
pub(super) fn select_settings(nonce: u64, more_words: &str) -> String {
    format!(
        "SELECT CAST({nonce} AS UNSIGNED), DATABASE(), CURRENT_ROLE(), \
         CONCAT_WS(' ', {IS_READ_ONLY}, @@autocommit, TIMESTAMPDIFF(SECOND, NOW(6), SYSDATE(6)){more_words}) w"
    )
}

/// The index of the last column of [`select_settings`].
const WORDS: usize = 3;

/// The session's settings that a body may change. If they stayed changed, later statements would mean something else,
/// or fail.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) is_read_only: bool,
    pub(crate) database: Option<String>,
    role: Option<String>,
    pub(crate) commits_by_itself: bool,
    /// Whether the variable `timestamp` was set, which freezes the session's clock. Later claims would get that old
    /// time, and be pruned too early.
    is_frozen: bool,
}

impl Settings {
    /// Reads the row of [`select_settings`].
    pub(crate) fn new(row: &MySqlRow) -> sqlx::Result<Self> {
        let wrong = |_| desynced();
        let words: &[u8] = row.try_get_unchecked(WORDS).map_err(wrong)?;
        // As text, a switch is 0 or 1 on MySQL, and OFF or ON on MariaDB.
        let mut flags = words
            .split(|byte| *byte == b' ')
            .map(|word| !matches!(word, b"0" | b"OFF"));
        Ok(Self {
            database: row.try_get(1).map_err(wrong)?,
            role: row.try_get(2).map_err(wrong)?,
            is_read_only: flags.next().ok_or_else(desynced)?,
            commits_by_itself: flags.next().ok_or_else(desynced)?,
            is_frozen: flags.next().ok_or_else(desynced)?,
        })
    }

    /// Returns the prefix that qualifies the library's tables, so that they are found even if the body switched to
    /// another database.
    pub(crate) fn schema(&self) -> String {
        let database = self.database.as_deref().map(quote);
        database.map_or_default(|name| format!("{name}."))
    }
}

fn quote(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

/// The assignments around a statement of idem's that changes the "last insert id", which the caller may still need.
const SAVE_ID: &str = "@idem_id = LAST_INSERT_ID()";
const RESTORE_ID: &str = "@idem_id = LAST_INSERT_ID(@idem_id)";

pub(super) fn keeping_insert_id(insert: &str) -> AssertSqlSafe<String> {
    AssertSqlSafe(format!("SET {SAVE_ID}; {insert}; SET {RESTORE_ID}"))
}

/// The name of the read-only variable on each server.
const READ_ONLY: &str = "/*M!100000 tx_read_only *//*!50720 transaction_read_only */";

/// The value of that variable.
const IS_READ_ONLY: &str = "/*M!100000 @@tx_read_only *//*!50720 @@transaction_read_only */";

/// An SQL expression that names the server and the current user. The user is included because it determines which
/// sessions are visible in the process list.
pub(super) const SERVER_NAME: &str = "CONCAT_WS(' ', CURRENT_USER(), @@hostname, @@port)";

/// An SQL expression that tells one run of a server from another. The last two groups of a UUID are a random number that
/// the server draws once, and its machine's address: <https://dev.mysql.com/doc/refman/8.4/en/miscellaneous-functions.html#function_uuid>
pub(super) const SERVER_RUN: &str = "RIGHT(UUID(), 17)";

/// Returns the words that [`before_claim`] selects after the three settings. The first is 1 on a MariaDB outside any
/// cluster.
fn about_server(row: &MySqlRow) -> impl Iterator<Item = &str> {
    let words: &str = row.try_get_unchecked(WORDS).unwrap_or_default();
    words.splitn(7, ' ').skip(3)
}

/// Reads the connection's id, the server's run and its name.
fn identity(row: &MySqlRow) -> Option<Arc<Session>> {
    let mut parts = about_server(row).skip(1);
    let number = parts.next()?.parse().ok()?;
    let run = parts.next()?.to_owned();
    let server = parts.next()?.to_owned();
    let id = TransactionId { number, server };
    Some(Arc::new(Session { id, run }))
}

/// Returns the two statements that precede a claim in its round trip. They read the session's state and set the write
/// guard, which makes the session read-only outside this transaction.
///
/// The guard must already cover the claim's own statement, since a cluster may abort the transaction before that runs.
/// On MariaDB, [`GUARD_OF_CLAIM`] guards that statement instead; its setting ends with the statement, even if nobody
/// reads the result.
///
/// With `asks_for_cluster`, the statements fail on a MariaDB that was built without Galera, and so lacks its variables.
pub(crate) fn before_claim(nonce: u64, joins: bool, in_flight: InFlight, asks_for_cluster: bool) -> String {
    let write_guard = if joins {
        "SET @idem_joins = 1"
    } else {
        "SET @idem_read_only = /*M!100000 @@SESSION.tx_read_only *//*!50720 @@SESSION.transaction_read_only */ \
             /*!50720 , SESSION transaction_read_only = 1 */, @idem_autocommit = @@SESSION.autocommit, SESSION autocommit = 0"
    };
    let limit = limit(in_flight);
    let standalone = if asks_for_cluster {
        "/*M!100100 NOT (@@GLOBAL.wsrep_on OR @@wsrep_on) OR */ 0"
    } else {
        "0"
    };
    let select = select_settings(
        nonce,
        &format!(", {standalone}, CONNECTION_ID(), {SERVER_RUN}, {SERVER_NAME}"),
    );
    format!("{select}{SERVER}; {write_guard}{limit}, {SAVE_ID}; ")
}

/// Returns assignments, to be appended to a SET, that limit how long the claim waits for a row on MySQL, which has no
/// optimizer hint for that. The limit is lifted after the claim.
fn limit(in_flight: InFlight) -> String {
    let Some(milliseconds) = in_flight.milliseconds() else {
        return String::new();
    };
    let seconds = milliseconds.unsigned_abs().div_ceil(1000).max(1);
    format!(
        " /*!50720 , @idem_wait = @@SESSION.innodb_lock_wait_timeout, SESSION innodb_lock_wait_timeout = {seconds} */"
    )
}

fn lift_limit(in_flight: InFlight) -> &'static str {
    match in_flight {
        InFlight::Wait => "",
        InFlight::Fail | InFlight::Within(_) => " /*!50720 , SESSION innodb_lock_wait_timeout = @idem_wait */",
    }
}

/// On MariaDB, the setting that makes the claim's own statement fail if it would run outside its transaction. It
/// applies only to that statement.
pub(crate) const GUARD_OF_CLAIM: &str = "tx_read_only = 1";

/// Returns the two statements that follow a claim in its round trip. The first keeps the session read-only outside the
/// transaction (the write guard) only if the SQL condition `is_fresh` holds, and the second sets the savepoint that is
/// checked before COMMIT.
///
/// If the delivery's only claim is a duplicate, nothing is left to do, so `autocommit` is restored at once, which
/// commits the transaction. With several claims that must not happen, since some of them may be fresh.
pub(crate) fn after_claim(is_fresh: &str, mark: Mark, options: ClaimOptions<'_>, is_one: bool) -> String {
    let write_guard = if options.joins {
        "SET @idem_joins = NULL".to_owned()
    } else if is_one {
        format!(
            "SET SESSION {READ_ONLY} = IF({is_fresh}, 1, @idem_read_only), SESSION autocommit = IF({is_fresh}, 0, @idem_autocommit)"
        )
    } else {
        format!("SET SESSION {READ_ONLY} = IF({is_fresh}, 1, @idem_read_only)")
    };
    let lift = lift_limit(options.in_flight);
    format!("; {write_guard}{lift}, @idem_claim_id = LAST_INSERT_ID(), {RESTORE_ID}; SAVEPOINT {mark}")
}
