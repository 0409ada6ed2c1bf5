//! What a claim learns about its session, and the write guard around its transaction.
//!
//! MySQL may end a transaction on its own: after a deadlock, or when another node of a cluster takes it away. What a
//! body writes after that would be committed statement by statement. Two measures prevent this. `autocommit` is off
//! during a delivery's own transaction, so later writes go into another transaction, and the seal fails. And after a
//! fresh claim the *session* is read-only, which does not affect the open transaction
//! (<https://dev.mysql.com/doc/refman/8.4/en/set-transaction.html>): a write outside of it fails with 1792, except for
//! the first one after a deadlock, which both servers let pass. A caller's transaction has neither protection, because
//! `autocommit` cannot be turned on again without a commit, unless [`begin`](crate::begin()) began it. Anything that is
//! left behind nevertheless fails loudly.

use sqlx::{AssertSqlSafe, MySql, MySqlConnection, Row as _, mysql::MySqlRow};

use crate::backend::claims::ClaimOptions;
#[cfg(feature = "outbox")]
use crate::backend::events::{self, EventRow};
use crate::backend::options::InFlight;
use crate::backend::probe::TransactionId;
#[cfg(feature = "outbox")]
use crate::backend::query::Query as _;
use crate::backend::shortcut::Shortcut;
use crate::backend::transactions::{PipelinedBegin, Transactions as _};
#[cfg(feature = "outbox")]
use crate::mysql::data::stage;
use crate::mysql::group::{GroupXid, LIFT_LIMITS};
use crate::mysql::primaries::SERVER;
use crate::mysql::query::{desynced, next_nonce, query};

#[derive(Debug, Default)]
pub struct TxState {
    /// `None` before the claim.
    pub(super) set: Option<Set>,
    pub(crate) pipelined: Option<PipelinedBegin>,
    /// The statement that inserts the events of a delivery in its own transaction, to be sent in front of the seal.
    pub(super) events: Option<String>,
    pub(super) group: Option<GroupXid>,
    /// Lets a claim ask whether the server is in a cluster.
    pub(super) shortcut: Option<Shortcut>,
}

#[derive(Debug)]
pub(super) struct Set {
    /// The nonce of the savepoint that is set after the claim. Whatever undoes the claim removes the savepoint, too.
    mark: u64,
    pub(super) session: Settings,
    /// Whether the write guard is set, or none is needed.
    is_guarded: bool,
    /// Whether `autocommit` is off.
    is_manual: bool,
    /// A condition that one row of the table meets once the claim is committed, if a single row can tell.
    pub(super) proof: Option<String>,
    /// Whether the server is known to be a MariaDB outside any cluster.
    pub(super) is_standalone: bool,
    pub(super) id: Option<TransactionId>,
}

/// The result of a claim's packet.
pub(crate) struct Claimed {
    pub(crate) mark: u64,
    pub(crate) is_fresh: bool,
    /// Whether there was only one claim to make.
    pub(crate) is_one: bool,
    pub(crate) proof: Option<String>,
}

impl TxState {
    pub(crate) fn pipelined(pipelined: PipelinedBegin) -> Self {
        Self {
            pipelined: Some(pipelined),
            ..Self::default()
        }
    }

    /// The statements that begin the transaction, if they are still to be sent.
    pub(crate) fn begin(&self) -> String {
        match (&self.set, &self.group, &self.pipelined) {
            (None, Some(group), _) => group.begin.clone(),
            (None, None, Some(pipelined)) => format!("{}; ", pipelined.begin.as_str()),
            _ => String::new(),
        }
    }

    /// The database in which the claim was made.
    pub(crate) fn database(&self) -> &str {
        let database = self.set.as_ref().and_then(|set| set.session.database.as_deref());
        database.unwrap_or_default()
    }

    /// Whether a claim was made, and found `autocommit` on.
    pub(crate) fn commits_by_itself(&self) -> bool {
        self.set.as_ref().is_some_and(|set| set.session.commits_by_itself)
    }

    /// Lifts the write guard after a claim that failed. The delivery's own transaction is rolled back as well.
    pub(crate) async fn lift(&self, conn: &mut MySqlConnection, options: ClaimOptions<'_>) -> sqlx::Result<()> {
        let lift = lift_limit(options.in_flight);
        if options.joins {
            let text = format!("SET @idem_joins = NULL{lift}");
            return MySql::run(conn, AssertSqlSafe(text)).await;
        }
        // The variables hold what this claim found. A later claim of the same delivery finds the write guard's own
        // values, so the captured ones are used instead.
        let (autocommit, read_only) = match &self.set {
            Some(Set { session, .. }) => (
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

    /// Like [`lift`](Self::lift), before another claim in another transaction.
    pub(crate) async fn take_down(
        &mut self,
        conn: &mut MySqlConnection,
        options: ClaimOptions<'_>,
    ) -> sqlx::Result<()> {
        self.pipelined = None;
        if let Some(set) = &mut self.set {
            set.is_guarded = false;
        }
        self.lift(conn, options).await
    }

    /// Captures the state from the first row of a claim's result. The session state is that of the delivery's first
    /// claim.
    pub(crate) fn set(&mut self, row: &MySqlRow, options: ClaimOptions<'_>, claimed: Claimed) -> sqlx::Result<()> {
        let (mark, is_fresh) = (claimed.mark, claimed.is_fresh);
        match &mut self.set {
            Some(set) => {
                set.mark = mark;
                set.is_guarded |= is_fresh;
                set.is_manual |= !options.joins && is_fresh;
            }
            None => {
                self.set = Some(Set {
                    mark,
                    session: Settings::new(row)?,
                    is_guarded: options.joins || is_fresh,
                    is_manual: !options.joins && (is_fresh || !claimed.is_one),
                    proof: claimed.proof,
                    is_standalone: row.try_get_unchecked::<&[u8], _>(STANDALONE).is_ok_and(|it| it == b"1"),
                    id: session_id(row),
                });
            }
        }
        Ok(())
    }

    /// Captures the state and sets the write guard, without a claim.
    pub(crate) async fn fetch(&mut self, conn: &mut MySqlConnection) -> sqlx::Result<()> {
        let mark = next_nonce();
        let begin = before_claim(mark, false, InFlight::Wait, false);
        let text = format!("{begin}SET SESSION {READ_ONLY} = 1; SAVEPOINT idem_mark_{mark}");
        let result = query(conn, text).await.whole(mark, 4)?;
        self.set = Some(Set {
            mark,
            session: Settings::new(result.first(mark)?)?,
            is_guarded: true,
            is_manual: true,
            proof: None,
            is_standalone: false,
            id: session_id(result.first(mark)?),
        });
        Ok(())
    }

    /// Whether the delivery's own transaction has something in it to end.
    pub(crate) fn is_manual(&self) -> bool {
        self.set.as_ref().is_some_and(|set| set.is_manual)
    }

    /// The assignment that restores `autocommit`. It must follow COMMIT or ROLLBACK, since turning `autocommit` on commits what
    /// is open. After a COMMIT that fails, the rest of the packet does not run.
    pub(super) fn autocommit(&self) -> String {
        let set = self.set.as_ref();
        let commits = set.is_none_or(|set| set.session.commits_by_itself);
        format!("SESSION autocommit = {}", u8::from(commits))
    }

    /// Ends the delivery's own transaction.
    pub(crate) fn rollback(&self) -> String {
        let rollback = match &self.group {
            Some(group) => group.rollback(),
            None => "ROLLBACK".to_owned(),
        };
        format!("{rollback}; SET {}; UNLOCK TABLES; ", self.autocommit())
    }

    /// A statement that fails unless the claim still exists, in its transaction.
    pub(crate) fn seal(&self) -> String {
        let mark = self.set.as_ref().map_or(0, |set| set.mark);
        format!("RELEASE SAVEPOINT idem_mark_{mark}; ")
    }

    /// Like [`seal`](Self::seal), but it can be repeated, and it restores the session for a statement that must mean
    /// the same as the claim did: the body may have switched to another database.
    pub(crate) async fn prove(&self, conn: &mut MySqlConnection) -> sqlx::Result<()> {
        let Some(set) = &self.set else {
            return Err(desynced());
        };
        let (nonce, mark) = (next_nonce(), set.mark);
        let text = format!(
            "SELECT CAST({nonce} AS UNSIGNED), {SETTINGS}; RELEASE SAVEPOINT idem_mark_{mark}; SAVEPOINT idem_mark_{mark}"
        );
        let now = Settings::new(query(conn, text).await.whole(nonce, 3)?.first(nonce)?)?;
        restore(conn, &set.session, &now).await
    }

    /// Restores what the body has changed.
    pub(super) async fn restore(&self, conn: &mut MySqlConnection, now: &Settings) -> sqlx::Result<()> {
        restore(conn, &self.set.as_ref().ok_or_else(desynced)?.session, now).await
    }

    /// Leaves the events to the seal's packet: with `autocommit` off, a failed seal rolls them back. In a caller's
    /// transaction nothing would roll them back, so there they are inserted after [`prove`](Self::prove).
    #[cfg(feature = "outbox")]
    pub(crate) async fn publish(&mut self, conn: &mut MySqlConnection, events: &[EventRow]) -> sqlx::Result<()> {
        let set = self.set.as_ref().ok_or_else(desynced)?;
        let insert = events::insert(MySql::SYNTAX, &set.session.schema(), events);
        if set.is_manual {
            self.events = Some(insert);
            return Ok(());
        }
        let insert = stage(conn, insert, next_nonce()).await?;
        self.prove(conn).await?;
        MySql::run(conn, AssertSqlSafe(insert)).await
    }

    /// Sets the write guard for a delivery whose claim took more than one statement.
    pub(crate) async fn guard_writes(&mut self, conn: &mut MySqlConnection) -> sqlx::Result<()> {
        let Some(set) = &mut self.set else {
            return Err(desynced());
        };
        if set.is_guarded {
            return Ok(());
        }
        set.is_guarded = true;
        let text = format!("SET SESSION {READ_ONLY} = 1");
        MySql::run(conn, AssertSqlSafe(text)).await
    }

    /// Appends the statements that restore the session as the claim found it. If the body had changed
    /// `completion_type`, COMMIT would open another transaction.
    pub(crate) fn back(&self, statements: &str) -> String {
        let is_read_only = self.set.as_ref().is_some_and(|set| set.session.is_read_only);
        format!(
            "{statements}SET SESSION {READ_ONLY} = {}, SESSION completion_type = 'NO_CHAIN'{}",
            u8::from(is_read_only),
            self.group.as_ref().map_or("", |_| LIFT_LIMITS)
        )
    }

    /// Restores the session as the claim found it, after these statements, unless one of them fails.
    pub(crate) async fn restore_after(&self, conn: &mut MySqlConnection, statements: &str) -> sqlx::Result<()> {
        let nonce = next_nonce();
        let count = 2 + statements.matches(';').count();
        let Some(set) = &self.set else {
            let text = format!("SELECT CAST({nonce} AS UNSIGNED); {statements}DO 0");
            return query(conn, text).await.whole(nonce, count).map(drop);
        };
        let back = self.back(statements);
        let text = format!("SELECT CAST({nonce} AS UNSIGNED), {SETTINGS}; {back}");
        let now = Settings::new(query(conn, text).await.whole(nonce, count)?.first(nonce)?)?;
        restore(conn, &set.session, &now).await
    }
}

/// The columns that read the session's settings. They follow the nonce.
pub(crate) const SETTINGS: &str = "CAST(/*M!100000 @@SESSION.tx_read_only *//*!50720 @@SESSION.transaction_read_only */ AS UNSIGNED), \
     DATABASE(), CURRENT_ROLE(), CAST(@@SESSION.autocommit AS UNSIGNED), \
     CAST(ABS(TIMESTAMPDIFF(MICROSECOND, NOW(6), SYSDATE(6))) > 1000000 AS UNSIGNED)";

/// The session's settings that a body may change. If they stayed changed, later statements would mean something else,
/// or fail.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) is_read_only: bool,
    pub(crate) database: Option<String>,
    role: Option<String>,
    pub(crate) commits_by_itself: bool,
    /// Whether `timestamp` was set, which stops the clock: a claim of a later day would be pruned as one of today's.
    is_frozen: bool,
}

impl Settings {
    /// Reads the columns of [`SETTINGS`].
    pub(crate) fn new(row: &MySqlRow) -> sqlx::Result<Self> {
        let wrong = |_| desynced();
        Ok(Self {
            is_read_only: row.try_get::<u64, _>(1).map_err(wrong)? != 0,
            database: row.try_get(2).map_err(wrong)?,
            role: row.try_get(3).map_err(wrong)?,
            commits_by_itself: row.try_get::<u64, _>(4).map_err(wrong)? != 0,
            is_frozen: row.try_get::<u64, _>(5).map_err(wrong)? != 0,
        })
    }

    /// What qualifies the library's tables, whichever database the body has switched to.
    pub(crate) fn schema(&self) -> String {
        let database = self.database.as_deref().map(quote);
        database.map(|name| format!("{name}.")).unwrap_or_default()
    }
}

fn quote(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

/// Restores what has changed, which is seldom anything.
async fn restore(conn: &mut MySqlConnection, before: &Settings, now: &Settings) -> sqlx::Result<()> {
    let mut statements = Vec::new();
    if before.database != now.database
        && let Some(database) = &before.database
    {
        statements.push(format!("USE {}", quote(database)));
    }
    if before.role != now.role {
        statements.push(match &before.role {
            // Already quoted by MySQL itself; there may be several.
            Some(role) if role.contains('`') => format!("SET ROLE {role}"),
            Some(role) if role != "NONE" => format!("SET ROLE `{role}`"),
            _ => "SET ROLE NONE".to_owned(),
        });
    }
    if now.is_frozen {
        statements.push("SET SESSION timestamp = DEFAULT".to_owned());
    }
    if statements.is_empty() {
        return Ok(());
    }
    let count = statements.len();
    let nonce = next_nonce();
    let text = format!("SELECT CAST({nonce} AS UNSIGNED); {}", statements.join("; "));
    query(conn, text).await.whole(nonce, 1 + count).map(drop)
}

/// The name of the read-only variable on each server.
const READ_ONLY: &str = "/*M!100000 tx_read_only *//*!50720 transaction_read_only */";

/// The index of the column after the nonce and [`SETTINGS`], which is 1 on a MariaDB outside any cluster.
const STANDALONE: usize = 6;

/// Names the server, and the user whose sessions a probe can see there.
pub(super) const SERVER_NAME: &str = "CONCAT_WS(' ', CURRENT_USER(), @@hostname, @@port)";

/// Reads the column after [`STANDALONE`].
fn session_id(row: &MySqlRow) -> Option<TransactionId> {
    let (number, server) = row.try_get_unchecked::<&str, _>(STANDALONE + 1).ok()?.split_once(' ')?;
    Some(TransactionId {
        number: number.parse().ok()?,
        server: server.to_owned(),
    })
}

/// The first two statements of a claim's packet: they read the session's state, and set the write guard. The guard
/// already covers the claim's own statement, since a cluster may take the transaction away before that. On MariaDB,
/// [`GUARD_OF_CLAIM`] guards that statement; its setting ends with the statement, even if nobody reads the result.
///
/// With `asks_for_cluster`, they fail on a MariaDB that was built without Galera, and so lacks its variables.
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
    format!(
        "SELECT CAST({nonce} AS UNSIGNED), {SETTINGS}, {standalone}, CONCAT(CONNECTION_ID(), ' ', {SERVER_NAME}), {SERVER}; \
         {write_guard}{limit}; "
    )
}

/// Continues a SET with MySQL's bound on how long the claim waits for a row, for which there is no hint. The bound is
/// lifted after the claim.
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

/// What MariaDB sets for the claim's own statement only.
pub(crate) const GUARD_OF_CLAIM: &str = "tx_read_only = 1";

/// The last two statements of the packet: the write guard stays if this condition says that the claim is fresh, and the
/// mark is set. If the only claim is not fresh, nothing is left to do, and turning `autocommit` on commits what there
/// is. With several claims that must not happen, since some may be fresh.
pub(crate) fn after_claim(is_fresh: &str, mark: u64, options: ClaimOptions<'_>, is_one: bool) -> String {
    let write_guard = match (options.joins, is_one) {
        (true, _) => "SET @idem_joins = NULL".to_owned(),
        (false, false) => format!("SET SESSION {READ_ONLY} = IF({is_fresh}, 1, @idem_read_only)"),
        (false, true) => format!(
            "SET SESSION {READ_ONLY} = IF({is_fresh}, 1, @idem_read_only), SESSION autocommit = IF({is_fresh}, 0, @idem_autocommit)"
        ),
    };
    let lift = lift_limit(options.in_flight);
    format!("; {write_guard}{lift}; SAVEPOINT idem_mark_{mark}")
}
