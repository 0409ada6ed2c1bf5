//! The delivery's connection and the savepoints on it, which an `Orm` shares with the transactions begun on it.

use std::sync::{Arc, Weak};

use idem_runtime::delivery::detached::{DetachedSavepoint, Lent};
use sea_orm::{DbBackend, DbErr, RuntimeErr};

use crate::driver::Driver;

pub(crate) const STILL_OPEN: &str = "a transaction that was begun on this one is still open, and a delivery has only one connection; use that transaction, or end it first";

/// Identifies a SeaORM transaction, which owns the only strong reference. Once the token is dropped, its savepoint is
/// rolled back before the next statement.
pub(crate) type Token = Arc<()>;

pub(crate) struct Savepoints<'c, DB: Driver> {
    pub(crate) lent: Lent<'c, DB>,
    /// Counts the uses of the connection, so that a waiting transaction can tell whether another one makes progress.
    pub(crate) uses: u64,
    /// The open savepoints with their owners' tokens, the outermost first.
    open: Vec<(Weak<()>, DetachedSavepoint<DB>)>,
}

impl<'c, DB: Driver> Savepoints<'c, DB> {
    pub(crate) fn new(lent: Lent<'c, DB>) -> Self {
        Self {
            lent,
            uses: 0,
            open: Vec::new(),
        }
    }

    /// Rolls back the transactions that were dropped, and checks that the token's is the innermost that remains.
    /// `None` stands for the delivery's own transaction.
    ///
    /// A statement of an outer transaction would run inside the inner one's savepoint, and be lost with its rollback.
    pub(crate) async fn enter(&mut self, token: Option<&Token>) -> Result<(), DbErr> {
        // Count the use, so that a transaction that waits for this one can see progress.
        self.uses += 1;

        // `open` lists the savepoints from the outermost to the innermost, each with a weak reference to its owner's
        // token. Roll back from the innermost until no savepoint with a dropped owner is left.
        while self.open.iter().any(|(owner, _)| owner.strong_count() == 0) {
            self.roll_back().await;
        }

        // Count the savepoints up to and including the token's. The result is `None` if its savepoint is gone.
        let depth = match token {
            None => Some(0),
            Some(token) => {
                let mut owners = self.open.iter().map(|(owner, _)| owner.as_ptr());
                owners.position(|owner| owner == Arc::as_ptr(token)).map(|at| at + 1)
            }
        };

        match depth {
            Some(depth) if depth == self.open.len() => Ok(()),
            Some(_) => Err(DbErr::Custom(
                STILL_OPEN.to_owned()
            )),
            None => Err(DbErr::Custom(
                "this transaction was rolled back with the one around it; end an inner transaction first, and return a deadlock's error with `?`".to_owned(),
            )),
        }
    }

    /// Sets a savepoint, and returns the token that keeps it open.
    pub(crate) async fn set(&mut self) -> Result<Token, DbErr> {
        let savepoint = DetachedSavepoint::set(&mut self.lent).await.map_err(savepoint_error)?;
        let token = Token::default();
        self.open.push((Arc::downgrade(&token), savepoint));
        Ok(token)
    }

    /// Wraps a statement's error for SeaORM.
    pub(crate) fn failed(&mut self, error: sqlx::Error) -> RuntimeErr {
        // On a deadlock, MySQL rolls back the whole transaction, so forget its savepoints. Rolling back to one would
        // fail and lose the connection, which a handler with `retries` needs for its next run. sqlx still counts the
        // savepoints as open, so idem cannot commit this transaction by mistake.
        let code = error.as_database_error().and_then(sqlx::error::DatabaseError::code);
        if DB::BACKEND == DbBackend::MySql && code.as_deref() == Some("40001") {
            self.open.clear();
        }
        for_orm(error)
    }

    /// Keeps the writes of the innermost savepoint.
    pub(crate) async fn release(&mut self) -> Result<(), DbErr> {
        if let Some((_, savepoint)) = self.open.pop() {
            savepoint.release(&mut self.lent).await.map_err(savepoint_error)?;
        }
        Ok(())
    }

    /// Undoes the writes of the innermost savepoint.
    pub(crate) async fn roll_back(&mut self) {
        if let Some((_, savepoint)) = self.open.pop() {
            savepoint.roll_back(&mut self.lent).await;
        }
    }
}

/// Wraps an sqlx error for SeaORM. First lets the runtime remember a transient error, because the application may hide
/// it inside a `TransactionError`.
pub(crate) fn for_orm(error: sqlx::Error) -> RuntimeErr {
    idem_runtime::error::remember_if_transient(&error);
    RuntimeErr::SqlxError(error.into())
}

fn savepoint_error(error: idem::Error) -> DbErr {
    DbErr::Exec(for_orm(error.into()))
}

/// Queues a rollback for each open savepoint, before the delivery or its body can use the connection again.
impl<DB: Driver> Drop for Savepoints<'_, DB> {
    fn drop(&mut self) {
        while let Some((_, savepoint)) = self.open.pop() {
            savepoint.start_rollback(&mut self.lent);
        }
    }
}
