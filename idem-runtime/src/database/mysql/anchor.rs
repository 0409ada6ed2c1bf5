//! What a claim learns about its session, and the fence around its transaction.
//!
//! MySQL may end a transaction on its own: after a deadlock, or when another node of a cluster takes it away. What a
//! body writes after that would be committed statement by statement. Two measures prevent this. `autocommit` is off
//! during a delivery's own transaction, so later writes go into another transaction, and the seal fails. And after a
//! fresh claim the *session* is read-only, which does not affect the open transaction
//! (<https://dev.mysql.com/doc/refman/8.4/en/set-transaction.html>): a write outside of it fails with 1792, except for
//! the first one after a deadlock, which both servers let pass. A caller's transaction has neither protection, because
//! `autocommit` cannot be turned on again without a commit, unless [`begin`](crate::begin()) began it. Anything that is
//! left behind nevertheless fails loudly.

use sqlx::{AssertSqlSafe, MySql, MySqlConnection, mysql::MySqlRow};

use crate::database::dialect::Dialect as _;
#[cfg(feature = "outbox")]
use crate::database::events::{self, EventRow};
use crate::database::in_flight::InFlight;
use crate::database::mysql::answer::{ask, next_number, out_of_step};
use crate::database::mysql::fence::{READ_ONLY, begin, lift_limit};
use crate::database::mysql::settings::{FACTS, Settings, restore};
use crate::database::parked::Parked;
use crate::database::rows::Call;

#[derive(Debug, Default)]
pub struct Anchor {
    /// `None` before the claim.
    pub(super) set: Option<Set>,
    pub(crate) parked: Option<Parked>,
    /// The statement that inserts the events of a delivery in its own transaction, to be sent in front of the seal.
    pub(super) events: Option<String>,
}

#[derive(Debug)]
pub(super) struct Set {
    /// The number of the savepoint that is set after the claim. Whatever undoes the claim removes the savepoint, too.
    mark: u64,
    pub(super) session: Settings,
    /// Whether the fence is up, or none is needed.
    is_fenced: bool,
    /// Whether `autocommit` is off.
    is_manual: bool,
    /// A condition that one row of the table meets once the claim is committed, if a single row can tell.
    pub(super) proof: Option<String>,
}

/// The result of a claim's packet.
pub(crate) struct Claimed {
    pub(crate) mark: u64,
    pub(crate) is_fresh: bool,
    /// Whether there was only one claim to make.
    pub(crate) is_one: bool,
    pub(crate) proof: Option<String>,
}

impl Anchor {
    pub(crate) fn parked(parked: Parked) -> Self {
        Self {
            parked: Some(parked),
            ..Self::default()
        }
    }

    /// The statements that begin the transaction, if they are still to be sent.
    pub(crate) fn begin(&self) -> Option<&str> {
        let parked = self.parked.as_ref().filter(|_| self.set.is_none());
        parked.map(|parked| parked.begin.as_str())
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

    /// Lifts the fence after a claim that failed. The delivery's own transaction is rolled back as well.
    pub(crate) async fn lift(&self, conn: &mut MySqlConnection, call: Call<'_>) -> Result<(), sqlx::Error> {
        let lift = lift_limit(call.in_flight);
        if call.joins {
            let text = format!("SET @idem_joins = NULL{lift}");
            return MySql::run(conn, AssertSqlSafe(text)).await;
        }
        let name = READ_ONLY;
        // The variables hold what this claim found. If it is not the first claim of its delivery, that is the fence
        // itself, so the anchor's values are used.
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
        let text = format!("ROLLBACK; SET SESSION autocommit = {autocommit}, SESSION {name} = {read_only}{lift}");
        sqlx::raw_sql(AssertSqlSafe(text)).execute(conn).await.map(drop)
    }

    /// Like [`lift`](Self::lift), before another claim in another transaction.
    pub(crate) async fn take_down(&mut self, conn: &mut MySqlConnection, call: Call<'_>) -> Result<(), sqlx::Error> {
        self.parked = None;
        if let Some(set) = &mut self.set {
            set.is_fenced = false;
        }
        self.lift(conn, call).await
    }

    /// Sets the anchor from the first row of a claim's answer. The session state is that of the delivery's first claim.
    pub(crate) fn set(&mut self, row: &MySqlRow, call: Call<'_>, claimed: Claimed) -> Result<(), sqlx::Error> {
        let Claimed {
            mark,
            is_fresh,
            is_one,
            proof,
        } = claimed;
        match &mut self.set {
            Some(set) => {
                set.mark = mark;
                set.is_fenced |= is_fresh;
                set.is_manual |= !call.joins && is_fresh;
            }
            None => {
                self.set = Some(Set {
                    mark,
                    session: Settings::new(row)?,
                    is_fenced: call.joins || is_fresh,
                    is_manual: !call.joins && (is_fresh || !is_one),
                    proof,
                });
            }
        }
        Ok(())
    }

    /// Sets the anchor without a claim.
    pub(crate) async fn fetch(&mut self, conn: &mut MySqlConnection) -> Result<(), sqlx::Error> {
        let mark = next_number();
        let (begin, name) = (begin(mark, false, InFlight::Wait), READ_ONLY);
        let text = format!("{begin}SET SESSION {name} = 1; SAVEPOINT idem_mark_{mark}");
        let answer = ask(conn, text).await.whole(mark, 4)?;
        self.set = Some(Set {
            mark,
            session: Settings::new(answer.first(mark)?)?,
            is_fenced: true,
            is_manual: true,
            proof: None,
        });
        Ok(())
    }

    /// Whether the delivery's own transaction has something in it to end.
    pub(crate) fn is_manual(&self) -> bool {
        self.set.as_ref().is_some_and(|set| set.is_manual)
    }

    /// Restores `autocommit`. It must follow COMMIT or ROLLBACK, since turning it on commits what is open. After a
    /// COMMIT that fails, the rest of the packet does not run.
    pub(super) fn autocommit(&self) -> String {
        let set = self.set.as_ref();
        let commits = set.is_none_or(|set| set.session.commits_by_itself);
        format!("SET SESSION autocommit = {}", u8::from(commits))
    }

    /// Ends the delivery's own transaction.
    pub(crate) fn rollback(&self) -> String {
        format!("ROLLBACK; {}; UNLOCK TABLES; ", self.autocommit())
    }

    /// A statement that fails unless the claim still exists, in its transaction.
    pub(crate) fn seal(&self) -> String {
        let mark = self.set.as_ref().map_or(0, |set| set.mark);
        format!("RELEASE SAVEPOINT idem_mark_{mark}; ")
    }

    /// Like [`seal`](Self::seal), but it can be repeated, and it restores the session for a statement that must mean
    /// the same as the claim did: the body may have switched to another database.
    pub(crate) async fn prove(&self, conn: &mut MySqlConnection) -> Result<(), sqlx::Error> {
        let Some(set) = &self.set else {
            return Err(out_of_step());
        };
        let (number, mark) = (next_number(), set.mark);
        let text = format!(
            "SELECT CAST({number} AS UNSIGNED), {FACTS}; RELEASE SAVEPOINT idem_mark_{mark}; SAVEPOINT idem_mark_{mark}"
        );
        let answer = ask(conn, text).await.whole(number, 3)?;
        let now = Settings::new(answer.first(number)?)?;
        restore(conn, &set.session, &now).await
    }

    /// Leaves the events to the seal's packet: with `autocommit` off, a failed seal rolls them back. In a caller's
    /// transaction nothing would, so there they are inserted once it is proven.
    #[cfg(feature = "outbox")]
    pub(crate) async fn publish(&mut self, conn: &mut MySqlConnection, events: &[EventRow]) -> Result<(), sqlx::Error> {
        let set = self.set.as_ref().ok_or_else(out_of_step)?;
        let insert = events::insert(MySql::KIND, &set.session.schema(), events);
        if set.is_manual {
            self.events = Some(insert);
            return Ok(());
        }
        self.prove(conn).await?;
        MySql::run(conn, AssertSqlSafe(insert)).await
    }

    /// Puts up the fence for a delivery whose claim took more than one statement.
    pub(crate) async fn fence(&mut self, conn: &mut MySqlConnection) -> Result<(), sqlx::Error> {
        let Some(set) = &mut self.set else {
            return Err(out_of_step());
        };
        if set.is_fenced {
            return Ok(());
        }
        set.is_fenced = true;
        let text = format!("SET SESSION {READ_ONLY} = 1");
        MySql::run(conn, AssertSqlSafe(text)).await
    }

    /// These statements, followed by those that restore the session as the claim found it. If the body had changed
    /// `completion_type`, COMMIT would open another transaction.
    pub(crate) fn back(&self, statements: &str) -> String {
        let is_read_only = self.set.as_ref().is_some_and(|set| set.session.is_read_only);
        let name = READ_ONLY;
        format!(
            "{statements}SET SESSION {name} = {}, SESSION completion_type = 'NO_CHAIN'",
            u8::from(is_read_only)
        )
    }

    /// Restores the session as the claim found it, after these statements, unless one of them fails.
    pub(crate) async fn take_back(&self, conn: &mut MySqlConnection, statements: &str) -> Result<(), sqlx::Error> {
        let number = next_number();
        let count = 2 + statements.matches(';').count();
        let Some(set) = &self.set else {
            let text = format!("SELECT CAST({number} AS UNSIGNED); {statements}DO 0");
            return ask(conn, text).await.whole(number, count).map(drop);
        };
        let back = self.back(statements);
        let text = format!("SELECT CAST({number} AS UNSIGNED), {FACTS}; {back}");
        let answer = ask(conn, text).await.whole(number, count)?;
        let now = Settings::new(answer.first(number)?)?;
        restore(conn, &set.session, &now).await
    }
}
