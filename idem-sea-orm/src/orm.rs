//! `Orm`: a delivery's transaction as SeaORM's connection and transaction.

use std::fmt::{self, Debug, Display};
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use futures_util::lock::{Mutex, MutexGuard, OwnedMutexGuard};
use idem::error::Marked;
use idem_runtime::delivery::detached::within;
use sea_orm::{
    AccessMode, ConnectionTrait, DbBackend, DbErr, ExecResult, IsolationLevel, QueryResult, Statement,
    TransactionError, TransactionOptions, TransactionSession, TransactionTrait,
};

use crate::driver::{Driver, Joinable};
use crate::savepoints::{STILL_OPEN, Savepoints, Token, for_orm};

/// How long an outer `Orm` waits for an inner transaction that runs no statement. After that, the two are probably
/// waiting for each other.
const IDLE: Duration = Duration::from_secs(3);

/// A delivery's transaction for SeaORM: pass `&orm` wherever it takes a `ConnectionTrait` or a `TransactionTrait`.
///
/// # Example
///
/// Call `Orm::new` with the transaction that your `#[idempotent]` handler receives:
///
/// ```no_run
/// # #[cfg(feature = "sqlite")]
/// # mod example {
/// # use idem_sea_orm::Orm;
/// use sea_orm::{ConnectionTrait, DbErr};
/// use sqlx::SqliteConnection;
///
/// async fn bill(tx: &mut SqliteConnection) -> Result<(), DbErr> {
///     let db = Orm::new(tx);
///     db.execute_unprepared("INSERT INTO invoices (cents) VALUES (500)").await?;
///     Ok(())
/// }
/// # }
/// # fn main() {}
/// ```
///
/// # Nested transactions
///
/// `begin` sets a savepoint, and returns another `Orm`. Its `commit` keeps its writes for the delivery's commit, and
/// dropping it rolls them back.
///
/// A delivery has one connection, so transactions that overlap, as in `try_join!`, take turns: an outer `Orm` waits
/// while an inner one is open.
///
/// # Errors
///
/// - A statement that fails returns a `DbErr`, which idem classifies like the sqlx error inside it.
/// - If an inner `Orm` is idle for three seconds while the outer one waits, the wait ends with a transient error. This
///   happens to code that uses the outer `Orm` by mistake.
/// - `commit` and `rollback` fail on the outermost `Orm`, because idem ends the delivery's transaction.
/// - `begin_with_config` fails if it asks for an isolation level or for read-only access.
pub struct Orm<'c, DB: Driver> {
    savepoints: Arc<Mutex<Savepoints<'c, DB>>>,
    /// Identifies this transaction's savepoint. `None` for the delivery's own transaction.
    token: Option<Token>,
    /// A lock that each statement on this transaction takes, and that an inner transaction holds while it is open.
    turn: Arc<Mutex<()>>,
    /// Holds the outer transaction's `turn`. It is declared after `token`, so the next holder of the lock finds the
    /// token already dropped.
    _outer_turn: Option<OwnedMutexGuard<()>>,
}

impl<'c, DB: Driver> Orm<'c, DB> {
    /// Borrows a handler's transaction until this value is dropped.
    pub fn new<C: Joinable<Database = DB>>(tx: &'c mut C) -> Self {
        Self {
            savepoints: Arc::new(Mutex::new(Savepoints::new(tx.lend()))),
            token: None,
            turn: Arc::default(),
            _outer_turn: None,
        }
    }

    /// Like [`Tx::publish`](idem::Tx::publish), for an `Orm` that has borrowed a `Tx`. The event is rolled back with the
    /// transaction on which it is published.
    ///
    /// # Errors
    ///
    /// Those of `Tx::publish`, inside a `DbErr`. Also fails if the `Orm` was made from anything but a `Tx`.
    #[cfg(feature = "outbox")]
    pub async fn publish(&self, event: idem::Event) -> Result<idem::outbox::EventId, DbErr> {
        Ok(self.enter().await?.lent.publish(event)?)
    }

    /// Runs the closure in a savepoint, and rolls its writes back if it fails.
    ///
    /// This takes the place of [`TransactionTrait::transaction`], and returns the closure's error as it is, without a
    /// `TransactionError` around it.
    ///
    /// # Errors
    ///
    /// The closure's error, or the `DbErr` with which the savepoint could not be set or released.
    pub async fn transaction<F, T, E>(&self, body: F) -> Result<T, E>
    where
        F: for<'t> FnOnce(&'t Self) -> BoxFuture<'t, Result<T, E>> + Send,
        T: Send,
        E: From<DbErr> + Send,
    {
        self.run(TransactionOptions::default(), body).await?
    }

    /// Like [`transaction`](Self::transaction), with an async closure.
    ///
    /// # Errors
    ///
    /// Those of [`transaction`](Self::transaction).
    pub async fn transaction_async<F, T, E>(&self, body: F) -> Result<T, E>
    where
        F: AsyncFnOnce(&Orm<'_, DB>) -> Result<T, E>,
        E: From<DbErr>,
    {
        let inner = self.begin().await?;
        let value = body(&inner).await?;
        inner.commit().await?;
        Ok(value)
    }

    /// Runs `body` in a savepoint. The outer error is the savepoint's, and the inner error is the body's.
    async fn run<F, T, E>(&self, options: TransactionOptions, body: F) -> Result<Result<T, E>, DbErr>
    where
        F: for<'t> FnOnce(&'t Self) -> BoxFuture<'t, Result<T, E>> + Send,
        T: Send,
        E: Send,
    {
        let inner = self.begin_with_options(options).await?;
        let result = body(&inner).await;
        // After an error, dropping `inner` rolls it back.
        if result.is_ok() {
            inner.commit().await?;
        }
        Ok(result)
    }

    /// Waits until no transaction is open inside this one, and returns the lock that such a transaction would hold.
    /// Fails if the inner transaction runs no statement for `IDLE`, because the two are then probably waiting for each
    /// other.
    async fn take_turn(&self) -> Result<OwnedMutexGuard<()>, DbErr> {
        // `uses` reads how often the connection has been used, to tell whether the inner transaction is making
        // progress. It returns `None` while a statement runs, which also counts as progress.
        let uses = || self.savepoints.try_lock().map(|savepoints| savepoints.uses);
        if let Some(turn) = self.turn.try_lock_owned() {
            return Ok(turn);
        }

        // Wait in periods of `IDLE`, and go on for as long as the inner transaction uses the connection in each.
        let mut turn = pin!(Arc::clone(&self.turn).lock_owned());
        loop {
            let before = uses();
            if let Some(turn) = within(IDLE, &mut turn).await {
                return Ok(turn);
            } else if before.is_some() && before == uses() {
                return Err(DbErr::Exec(for_orm(
                    io::Error::other(Marked::transient(STILL_OPEN)).into(),
                )));
            }
        }
    }

    /// Waits until no inner transaction is open, and locks the connection for one statement. The lock `turn` is
    /// released on return, which is safe because its next holder still has to wait for the connection.
    async fn enter(&self) -> Result<MutexGuard<'_, Savepoints<'c, DB>>, DbErr> {
        let _turn = self.take_turn().await?;
        self.enter_now().await
    }

    /// Locks the connection without waiting for `turn`. Fails if an inner transaction is still open.
    async fn enter_now(&self) -> Result<MutexGuard<'_, Savepoints<'c, DB>>, DbErr> {
        let mut savepoints = self.savepoints.lock().await;
        savepoints.enter(self.token.as_ref()).await?;
        Ok(savepoints)
    }

    /// Locks the connection for a commit or a rollback. Fails on the delivery's own transaction, which only idem may
    /// end.
    async fn enter_to_end(&self) -> Result<MutexGuard<'_, Savepoints<'c, DB>>, DbErr> {
        if self.token.is_none() {
            let text = "idem ends the delivery's transaction; return `Ok` to commit it, or an error to roll it back";
            return Err(DbErr::Custom(text.to_owned()));
        }
        self.enter_now().await
    }
}

#[async_trait]
impl<DB: Driver> ConnectionTrait for Orm<'_, DB> {
    fn get_database_backend(&self) -> DbBackend {
        DB::BACKEND
    }

    async fn execute_raw(&self, statement: Statement) -> Result<ExecResult, DbErr> {
        let mut entered = self.enter().await?;
        let result = DB::orm_execute(entered.lent.conn, statement).await;
        result.map_err(|error| DbErr::Exec(entered.failed(error)))
    }

    async fn execute_unprepared(&self, sql: &str) -> Result<ExecResult, DbErr> {
        let mut entered = self.enter().await?;
        let result = DB::orm_unprepared(entered.lent.conn, sql).await;
        result.map_err(|error| DbErr::Exec(entered.failed(error)))
    }

    async fn query_one_raw(&self, statement: Statement) -> Result<Option<QueryResult>, DbErr> {
        let mut entered = self.enter().await?;
        let result = DB::orm_one(entered.lent.conn, statement).await;
        result.map_err(|error| DbErr::Query(entered.failed(error)))
    }

    async fn query_all_raw(&self, statement: Statement) -> Result<Vec<QueryResult>, DbErr> {
        let mut entered = self.enter().await?;
        let result = DB::orm_all(entered.lent.conn, statement).await;
        result.map_err(|error| DbErr::Query(entered.failed(error)))
    }
}

#[async_trait]
impl<DB: Driver> TransactionTrait for Orm<'_, DB> {
    type Transaction = Self;

    async fn begin(&self) -> Result<Self, DbErr> {
        let outer_turn = self.take_turn().await?;
        let token = self.enter_now().await?.set().await?;
        Ok(Self {
            savepoints: Arc::clone(&self.savepoints),
            token: Some(token),
            turn: Arc::default(),
            _outer_turn: Some(outer_turn),
        })
    }

    async fn begin_with_config(&self, level: Option<IsolationLevel>, mode: Option<AccessMode>) -> Result<Self, DbErr> {
        self.begin_with_options(options(level, mode)).await
    }

    /// SQLite's transaction mode is ignored, because a delivery already holds the write lock.
    async fn begin_with_options(&self, options: TransactionOptions) -> Result<Self, DbErr> {
        if options.isolation_level.is_some() || options.access_mode == Some(AccessMode::ReadOnly) {
            let text = "a transaction inside a delivery is a savepoint, which has no isolation level and cannot be read-only; set `isolation` on the handler";
            return Err(DbErr::Custom(text.to_owned()));
        }
        self.begin().await
    }

    async fn transaction<F, T, E>(&self, body: F) -> Result<T, TransactionError<E>>
    where
        F: for<'t> FnOnce(&'t Self::Transaction) -> BoxFuture<'t, Result<T, E>> + Send,
        T: Send,
        E: Display + Debug + Send,
    {
        self.transaction_with_config(body, None, None).await
    }

    async fn transaction_with_config<F, T, E>(
        &self,
        body: F,
        level: Option<IsolationLevel>,
        mode: Option<AccessMode>,
    ) -> Result<T, TransactionError<E>>
    where
        F: for<'t> FnOnce(&'t Self::Transaction) -> BoxFuture<'t, Result<T, E>> + Send,
        T: Send,
        E: Display + Debug + Send,
    {
        let result = self.run(options(level, mode), body).await?;
        result.map_err(TransactionError::Transaction)
    }
}

fn options(isolation_level: Option<IsolationLevel>, access_mode: Option<AccessMode>) -> TransactionOptions {
    TransactionOptions {
        isolation_level,
        access_mode,
        ..TransactionOptions::default()
    }
}

#[async_trait]
impl<DB: Driver> TransactionSession for Orm<'_, DB> {
    async fn commit(self) -> Result<(), DbErr> {
        self.enter_to_end().await?.release().await
    }

    async fn rollback(self) -> Result<(), DbErr> {
        self.enter_to_end().await?.roll_back().await;
        Ok(())
    }
}

impl<DB: Driver> Debug for Orm<'_, DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Orm").finish_non_exhaustive()
    }
}
