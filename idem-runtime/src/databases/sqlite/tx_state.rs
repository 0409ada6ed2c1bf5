//! The *write guard*, which refuses a handler's writes once its delivery's transaction is lost.
//!
//! SQLite may end a transaction on its own: under `OR ROLLBACK`, by `RAISE(ROLLBACK)` in a trigger, after some I/O
//! errors (<https://www.sqlite.org/lang_transaction.html>). What a body writes after that would be committed statement
//! by statement. So while a delivery runs, a commit hook refuses every commit that is not the delivery's own:
//! <https://www.sqlite.org/c3ref/commit_hook.html>

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use sqlx::{AssertSqlSafe, SqliteConnection};

use crate::backend::transactions::next_nonce;
use crate::databases::sqlite::query::{now, tell};
use crate::databases::sqlite::worker_thread::WorkerThread;

/// Begins a transaction and sets a savepoint, in one call to sqlx's worker thread. Releasing that savepoint before
/// COMMIT proves that the transaction is still open. The name need not be unique: if a handler ends the transaction and
/// another delivery begins one, idem's commit hook keeps that from being committed.
pub(crate) const BEGIN: &str = "BEGIN IMMEDIATE; SAVEPOINT idem_mark_0";

/// The write guard and the savepoints of a delivery. Empty before a fresh claim.
#[derive(Debug, Default)]
pub struct TxState {
    write_guard: Option<Arc<WriteGuard>>,
    /// The unique number in the name of a savepoint (the *mark*) that is set with the claim. Whatever undoes the claim
    /// also removes that savepoint, so releasing it before COMMIT proves that the claim is still there.
    mark: Option<i64>,
    /// The unique number in the name of the *base*, a savepoint that precedes sqlx's own in a caller's transaction. The
    /// base is needed because sqlx reuses names, so a savepoint with sqlx's name may not be this delivery's.
    base: Option<i64>,
    claim: Option<i64>,
}

impl TxState {
    /// Returns a unique number for the claim to pass to the collation `idem_claim`, which notes it in the connection's
    /// write guard. The delivery then finds that guard without a trip to sqlx's worker thread.
    pub(crate) fn name_claim(&mut self) -> i64 {
        *self.claim.insert(next_nonce())
    }

    /// Makes the connection's commit hook refuse commits while the handler runs. Also sets the savepoint that is
    /// checked before COMMIT, unless [`BEGIN`] has done so.
    pub(crate) async fn guard_writes(&mut self, conn: &mut SqliteConnection) -> sqlx::Result<()> {
        let write_guard = match self.claim.and_then(WriteGuard::for_claim) {
            Some(write_guard) => write_guard,
            None => WriteGuard::for_connection(conn).await?,
        };
        // Only a plain claim calls the collation by itself. After any other, this is needed once for each connection.
        if !write_guard.thread.is_watched() {
            tell(conn, WATCH_THREAD);
        }
        write_guard.deliveries.fetch_add(1, Ordering::AcqRel);
        self.write_guard = Some(write_guard);
        if self.base.is_none() {
            self.mark = Some(0);
            return Ok(());
        }
        let mark = next_nonce();
        let savepoint = AssertSqlSafe(format!("SAVEPOINT idem_mark_{mark}"));
        sqlx::raw_sql(savepoint).execute(conn).await?;
        self.mark = Some(mark);
        Ok(())
    }

    /// Awaits the first command after the body, which gets no answer if the body has crashed sqlx's worker thread.
    pub(crate) async fn unless_crashed<T>(&self, command: impl Future<Output = sqlx::Result<T>>) -> sqlx::Result<T> {
        match &self.write_guard {
            Some(write_guard) => write_guard.thread.answer(command).await,
            None => command.await,
        }
    }

    pub(crate) async fn set_base(&mut self, conn: &mut SqliteConnection) -> sqlx::Result<()> {
        let base = next_nonce();
        let savepoint = AssertSqlSafe(format!("SAVEPOINT idem_base_{base}"));
        sqlx::raw_sql(savepoint).execute(conn).await?;
        self.base = Some(base);
        Ok(())
    }

    /// Releases the savepoint that was set before a delivery in a caller's transaction, if there is one.
    pub(crate) fn release_base(&mut self, conn: &mut SqliteConnection) -> sqlx::Result<()> {
        let Some(base) = self.base.take() else { return Ok(()) };
        now(conn, AssertSqlSafe(format!("RELEASE SAVEPOINT idem_base_{base}")))
    }

    /// Returns statements that roll back to the savepoint which was set before a delivery in a caller's transaction.
    /// They fail if that savepoint is gone. `None` if none was set.
    pub(crate) fn back_to_base(&self) -> Option<String> {
        let base = self.base?;
        Some(format!(
            "ROLLBACK TO SAVEPOINT idem_base_{base}; RELEASE SAVEPOINT idem_base_{base}"
        ))
    }

    /// Returns the statement that checks the transaction before COMMIT (the seal). It releases the savepoint that was
    /// set with the claim, and so fails if the transaction has ended or the claim was rolled back. Without that
    /// savepoint no handler ran, so there is nothing to check.
    pub(crate) fn seal(&self) -> String {
        match self.mark {
            Some(mark) => format!("RELEASE SAVEPOINT idem_mark_{mark}"),
            None => "SELECT 1".to_owned(),
        }
    }

    /// Returns statements that check that the claim's transaction is still open, like [`seal`](Self::seal), but can be
    /// repeated.
    pub(crate) fn prove(&self) -> String {
        match self.mark {
            Some(mark) => format!("RELEASE SAVEPOINT idem_mark_{mark}; SAVEPOINT idem_mark_{mark}"),
            None => "SELECT 1".to_owned(),
        }
    }

    /// Makes the connection's commit hook allow commits again, because the delivery is over or about to commit.
    pub(crate) fn open(&mut self) {
        if let Some(write_guard) = self.write_guard.take() {
            write_guard.open();
        }
    }

    /// Stops tracking the write guard, which refuses commits during a delivery, and returns whether it is set. If so,
    /// the caller must queue [`OPEN`] to lift it.
    pub(crate) fn leave_to_the_worker(&mut self) -> bool {
        self.write_guard.take().is_some()
    }
}

impl Drop for TxState {
    fn drop(&mut self) {
        self.open();
    }
}

/// A statement that ends one delivery's ban on commits (the write guard) when sqlx's worker thread runs it. The
/// comparison calls the collation `idem_fence`, whose callback lifts the ban.
pub(crate) const OPEN: &str = "SELECT 'a' < 'b' COLLATE idem_fence";

/// A statement that calls the collation `idem_claim`, whose callback starts to watch sqlx's worker thread.
const WATCH_THREAD: &str = "SELECT '0' < '1' COLLATE idem_claim";

/// Each connection's write guard, by the address of its handle. A later connection may reuse the address.
static GUARDS: Mutex<BTreeMap<usize, Weak<WriteGuard>>> = Mutex::new(BTreeMap::new());

/// The state behind one connection's commit hook, which refuses commits while a delivery is running. Otherwise a
/// handler whose transaction SQLite has ended would commit its later writes one by one.
#[derive(Debug, Default)]
pub(super) struct WriteGuard {
    /// How many nested deliveries are running on the connection. Commits are refused unless this is zero.
    deliveries: AtomicUsize,
    last_claim: AtomicI64,
    thread: Arc<WorkerThread>,
}

impl WriteGuard {
    fn open(&self) {
        let less = |deliveries: usize| Some(deliveries.saturating_sub(1));
        let _ = self.deliveries.try_update(Ordering::AcqRel, Ordering::Acquire, less);
    }

    fn for_claim(claim: i64) -> Option<Arc<Self>> {
        let has_seen = |write_guard: &Arc<Self>| write_guard.last_claim.load(Ordering::Acquire) == claim;
        GUARDS.lock().values().filter_map(Weak::upgrade).find(has_seen)
    }

    /// Returns the connection's write guard, which refuses commits during a delivery, and installs the commit hook and
    /// the collations on first use. Those hold the strong references, because SQLite drops collations when the
    /// connection is closed, whereas sqlx keeps hooks forever.
    pub(super) async fn for_connection(conn: &mut SqliteConnection) -> sqlx::Result<Arc<Self>> {
        let mut handle = conn.lock_handle().await?;
        let address = handle.as_raw_handle().as_ptr() as usize;
        let mut guards = GUARDS.lock();
        if let Some(write_guard) = guards.get(&address).and_then(Weak::upgrade) {
            return Ok(write_guard);
        }

        // This connection has no guard yet. Forget those of closed connections, and create one.
        guards.retain(|_, write_guard| write_guard.strong_count() > 0);
        let write_guard = Arc::new(WriteGuard::default());
        guards.insert(address, Arc::downgrade(&write_guard));

        // The hook returns whether to allow a commit, which it does only while no delivery is running.
        let hook = Arc::downgrade(&write_guard);
        handle.set_commit_hook(move || {
            let is_closed = |write_guard: Arc<Self>| write_guard.deliveries.load(Ordering::Acquire) > 0;
            !hook.upgrade().is_some_and(is_closed)
        });

        // The collation lets SQL end a delivery's ban on commits, by comparing two texts with it. That way, a queued
        // statement can do so at the right moment.
        let opened = Arc::clone(&write_guard);
        handle.create_collation("idem_fence", move |one, other| {
            opened.open();
            one.cmp(other)
        })?;
        let claimed = Arc::clone(&write_guard);
        handle.create_collation("idem_claim", move |name, other| {
            claimed.thread.watch_current();
            claimed.last_claim.store(name.parse().unwrap_or(0), Ordering::Release);
            name.cmp(other)
        })?;
        Ok(write_guard)
    }
}
