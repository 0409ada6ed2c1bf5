//! `Orm`: a delivery's transaction as SeaORM's connection and transaction.

use std::fmt::{self, Debug, Display};
use std::sync::Arc;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use futures_util::lock::{Mutex, MutexGuard};
use sea_orm::{
    AccessMode, ConnectionTrait, DbBackend, DbErr, ExecResult, IsolationLevel, QueryResult, Statement,
    TransactionError, TransactionOptions, TransactionSession, TransactionTrait,
};

use crate::driver::Driver;
use crate::savepoints::{Savepoints, Token};

/// A delivery's transaction for SeaORM: pass `&orm` wherever it takes a `ConnectionTrait` or a `TransactionTrait`.
///
/// A transaction that is begun on it is a savepoint, and another `Orm`. Its `commit` keeps its writes for the
/// delivery's commit, and dropping it rolls them back. Only the innermost open transaction can be used; the others
/// return an error meanwhile.
pub struct Orm<'c, DB: Driver> {
    savepoints: Arc<Mutex<Savepoints<'c, DB>>>,
    /// `None` for the delivery's own transaction.
    token: Option<Token>,
}

impl<'c, DB: Driver> Orm<'c, DB> {
    /// Borrows a handler's transaction until this value is dropped. For a `Tx`, pass `&mut **tx`.
    pub fn new<C>(tx: &'c mut C) -> Self
    where
        C: sqlx::Connection<Database = DB>,
        DB: sqlx::Database<Connection = C>,
    {
        Self {
            savepoints: Arc::new(Mutex::new(Savepoints::new(tx))),
            token: None,
        }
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

    async fn enter(&self) -> Result<MutexGuard<'_, Savepoints<'c, DB>>, DbErr> {
        let mut savepoints = self.savepoints.lock().await;
        savepoints.enter(self.token.as_ref()).await?;
        Ok(savepoints)
    }

    async fn enter_to_end(&self) -> Result<MutexGuard<'_, Savepoints<'c, DB>>, DbErr> {
        if self.token.is_none() {
            let text = "idem ends the delivery's transaction; return `Ok` to commit it, or an error to roll it back";
            return Err(DbErr::Custom(text.to_owned()));
        }
        self.enter().await
    }
}

#[async_trait]
impl<DB: Driver> ConnectionTrait for Orm<'_, DB> {
    fn get_database_backend(&self) -> DbBackend {
        DB::BACKEND
    }

    async fn execute_raw(&self, statement: Statement) -> Result<ExecResult, DbErr> {
        let mut entered = self.enter().await?;
        let result = DB::orm_execute(entered.conn, statement).await;
        result.map_err(|error| DbErr::Exec(entered.failed(error)))
    }

    async fn execute_unprepared(&self, sql: &str) -> Result<ExecResult, DbErr> {
        let mut entered = self.enter().await?;
        let result = DB::orm_unprepared(entered.conn, sql).await;
        result.map_err(|error| DbErr::Exec(entered.failed(error)))
    }

    async fn query_one_raw(&self, statement: Statement) -> Result<Option<QueryResult>, DbErr> {
        let mut entered = self.enter().await?;
        let result = DB::orm_one(entered.conn, statement).await;
        result.map_err(|error| DbErr::Query(entered.failed(error)))
    }

    async fn query_all_raw(&self, statement: Statement) -> Result<Vec<QueryResult>, DbErr> {
        let mut entered = self.enter().await?;
        let result = DB::orm_all(entered.conn, statement).await;
        result.map_err(|error| DbErr::Query(entered.failed(error)))
    }
}

#[async_trait]
impl<DB: Driver> TransactionTrait for Orm<'_, DB> {
    type Transaction = Self;

    async fn begin(&self) -> Result<Self, DbErr> {
        let token = Some(self.enter().await?.set().await?);
        let savepoints = Arc::clone(&self.savepoints);
        Ok(Self { savepoints, token })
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
