//! Runs the library's own short transactions, which happen before, after and between deliveries.

use sqlx::{AssertSqlSafe, Pool, SqlStr};

use crate::backend::Backend;
use crate::backend::ledger::LedgerSql;
use crate::backend::options::Isolation;
use crate::backend::query::QueryResult;
use crate::backend::script::Script;
use crate::backend::statement::Statement;
use crate::backend::tables::SideTable;
use crate::error::Error;
use crate::error::letter::LetterError;
use crate::protocol::connection::ConnectionGuard;
use crate::protocol::driver::begin_outer_with;
use crate::protocol::steps::{Nesting, Steps};
use crate::protocol::unanswered;
use crate::util::codes;
use crate::util::erased::erased;
use crate::util::sqlx_internals::nesting;

/// Runs and commits one statement that is written for all databases, in one round trip. If the statement has users'
/// data, that is sent ahead.
pub(crate) async fn run<DB: Backend>(
    guard: &mut ConnectionGuard<'_, DB>,
    statement: impl Into<Statement>,
) -> Result<QueryResult, Error> {
    send(guard, Script::committed(statement)).await
}

/// Runs a script that begins and ends outside a transaction.
pub(crate) async fn send<DB: Backend>(
    guard: &mut ConnectionGuard<'_, DB>,
    script: Script,
) -> Result<QueryResult, Error> {
    send_or(guard, script, Error::at_letters).await
}

/// Converts a database error into the library's error.
pub(crate) type ErrorMapper = fn(sqlx::Error) -> Error;

/// Like [`send`], but converts a database error with `failed`.
pub(crate) async fn send_or<DB: Backend>(
    guard: &mut ConnectionGuard<'_, DB>,
    script: Script,
    failed: ErrorMapper,
) -> Result<QueryResult, Error> {
    erased(outside_transaction(guard, script, failed)).await
}

async fn outside_transaction<DB: Backend>(
    guard: &mut ConnectionGuard<'_, DB>,
    mut script: Script,
    failed: ErrorMapper,
) -> Result<QueryResult, Error> {
    script.may_prepare = script.steps.iter().any(|step| step.statement.is_fixed) && guard.may_prepare();
    guard.update_depth().await;
    // These statements commit, so refuse a connection that still has an open transaction. Skip the check on a
    // connection that is set up to send BEGIN with its claim: sqlx counts a transaction there although none is open.
    if guard.pipelined.is_none() && nesting::depth::<DB>(guard.connection()) > 0 {
        // A rollback may only be queued, so wait for it before looking again.
        DB::settle(guard.connection()).await.map_err(Error::at_begin)?;
        if nesting::depth::<DB>(guard.connection()) > 0 {
            guard.close();
            return Err(Error::outer_transaction());
        }
    }
    let _watch = guard.watch_statement();
    let pool = guard.pool().filter(|_| script.may_prepare).cloned();
    // The result is nested, so that the guard can tell two kinds of failure apart. After the outer `Err`, the
    // connection's state is unknown, and the guard closes it. After the inner `Err`, the server has only refused a
    // statement, and the connection can be used again.
    let result = guard.run(|conn| async move {
        match unanswered::limit_lock_waits(pool, DB::send(conn, script)).await {
            Err(error @ sqlx::Error::Database(_)) => {
                // The error has kept the script's own COMMIT from running, so roll back the transaction that it began.
                if DB::SYNTAX.opens_transaction && DB::run(conn, DB::END_EMPTY).await.is_err() {
                    return Err(error);
                }
                Ok(Err(error))
            }
            result => result.map(Ok),
        }
    });
    let result = result.await.and_then(|result| result);
    result.inspect_err(|error| guard.note_error(error)).map_err(failed)
}

/// Like [`run`], on any connection of the pool.
pub(crate) async fn run_on<DB: Backend>(
    pool: &Pool<DB>,
    statement: impl Into<Statement>,
) -> Result<QueryResult, Error> {
    run_on_or(pool, statement, Error::at_letters).await
}

/// Like [`run_on`], but converts a database error with `failed`. `run_on` assumes that the statement is about the
/// tables of attempts, dead letters or effects.
pub(crate) async fn run_on_or<DB: Backend>(
    pool: &Pool<DB>,
    statement: impl Into<Statement>,
    failed: ErrorMapper,
) -> Result<QueryResult, Error> {
    let mut guard = ConnectionGuard::acquire(pool).await?;
    send_or(&mut guard, Script::committed(statement), failed).await
}

pub(crate) async fn exists<DB: Backend>(guard: &mut ConnectionGuard<'_, DB>, table: &SideTable) -> Result<bool, Error> {
    Ok(!run(guard, &table.find(DB::SYNTAX)).await?.rows.is_empty())
}

/// Runs a statement on a table that is optional. Returns `None` if the table is missing, or the user lacks the right.
pub(crate) async fn run_if_possible<DB: Backend>(
    guard: &mut ConnectionGuard<'_, DB>,
    table: &SideTable,
    statement: impl Into<Statement>,
) -> Result<Option<QueryResult>, Error> {
    run_if_all_exist(guard, &[table], statement).await
}

/// Like [`run_if_possible`], for statements on several tables.
pub(crate) async fn run_if_all_exist<DB: Backend>(
    guard: &mut ConnectionGuard<'_, DB>,
    tables: &[&SideTable],
    statement: impl Into<Statement>,
) -> Result<Option<QueryResult>, Error> {
    let finds: Vec<String> = tables.iter().map(|table| table.find(DB::SYNTAX)).collect();
    if run(guard, &finds.join("; ")).await?.rows.len() < tables.len() {
        return Ok(None);
    }
    match run(guard, statement).await {
        Err(Error::Letter(LetterError::NoTables(_))) => Ok(None),
        Err(Error::Database { source, .. }) if codes::is_denied(&source) => Ok(None),
        result => result.map(Some),
    }
}

pub(crate) async fn ledger<DB: Backend>(guard: &mut ConnectionGuard<'_, DB>) -> Result<LedgerSql, Error> {
    let _watch = guard.watch_statement();
    guard
        .run(LedgerSql::for_connection::<DB>)
        .await
        .map_err(Error::at_letters)
}

/// Begins a transaction for several statements. Like a delivery's, it is checked before COMMIT to be still the same
/// transaction.
pub(crate) async fn begin<DB: Backend>(guard: &mut ConnectionGuard<'_, DB>) -> Result<Nesting, Error> {
    erased(begin_and_configure(guard, DB::SYNTAX.settings)).await
}

async fn begin_and_configure<DB: Backend>(
    guard: &mut ConnectionGuard<'_, DB>,
    settings: Option<&'static str>,
) -> Result<Nesting, Error> {
    let _watch = guard.watch_statement();
    let level = begin_with(guard, DB::begin_outer(Some(Isolation::ReadCommitted))).await?;
    if let Some(settings) = settings {
        DB::run(guard.connection(), settings).await.map_err(Error::at_begin)?;
    }
    Ok(level)
}

/// Begins a transaction for the user's queries, with the session's own settings.
#[cfg(feature = "effects")]
pub(crate) async fn begin_reading<DB: Backend>(guard: &mut ConnectionGuard<'_, DB>) -> Result<Nesting, Error> {
    let _watch = guard.watch_statement();
    begin_with(guard, SqlStr::from_static(DB::SYNTAX.begin_reading)).await
}

async fn begin_with<DB: Backend>(guard: &mut ConnectionGuard<'_, DB>, statement: SqlStr) -> Result<Nesting, Error> {
    if guard.pipelined.take().is_some() {
        let stopped = guard.run(|conn| async move {
            stop_pipelining::<DB>(conn).await?;
            match nesting::depth::<DB>(conn) {
                0 => Ok(()),
                _ => Err(Error::outer_transaction()),
            }
        });
        stopped.await?;
    }
    erased(begin_outer_with(guard, statement, false)).await
}

/// Commits the transaction if `result` is `Ok`, and rolls it back otherwise.
pub(crate) async fn end<DB: Backend, T>(
    guard: &mut ConnectionGuard<'_, DB>,
    level: Nesting,
    result: Result<T, Error>,
) -> Result<T, Error> {
    let mut steps = Steps::on(guard, level);
    match &result {
        Ok(_) => erased(steps.commit()).await?,
        Err(error) => {
            steps.armed.note_error(error);
            erased(steps.roll_back()).await;
        }
    }
    result
}

/// A transaction from [`begin`], on any connection of a pool.
pub(crate) struct Transaction<DB: Backend> {
    guard: ConnectionGuard<'static, DB>,
    level: Nesting,
}

impl<DB: Backend> Transaction<DB> {
    pub(crate) async fn begin(pool: &Pool<DB>) -> Result<Self, Error> {
        let mut guard = ConnectionGuard::acquire(pool).await?;
        let level = begin(&mut guard).await?;
        Ok(Self { guard, level })
    }

    /// Like [`begin`](Self::begin), for a transaction that the other replicas have to wait for. PostgreSQL ends it if
    /// this process freezes.
    #[cfg(feature = "declarations")]
    pub(crate) async fn begin_brief(pool: &Pool<DB>) -> Result<Self, Error> {
        let mut guard = ConnectionGuard::acquire(pool).await?;
        let level = erased(begin_and_configure(&mut guard, DB::SYNTAX.brief_settings)).await?;
        Ok(Self { guard, level })
    }

    pub(crate) fn connection(&mut self) -> &mut DB::Connection {
        self.guard.connection()
    }

    /// Commits the transaction if `result` is `Ok`, and rolls it back otherwise.
    pub(crate) async fn end<T>(mut self, result: sqlx::Result<T>, failed: ErrorMapper) -> Result<T, Error> {
        end(&mut self.guard, self.level, result.map_err(failed)).await
    }

    #[cfg(feature = "outbox")]
    pub(crate) async fn roll_back(mut self) {
        erased(Steps::on(&mut self.guard, self.level).roll_back()).await;
    }
}

/// Prepares a connection for a [pipelined BEGIN](crate::backend::transactions::kept_sessions::PipelinedBegin): one that
/// is sent in the same round trip as the claim, without sqlx's knowledge. It begins a transaction through sqlx and ends
/// it with raw SQL, so that sqlx counts one open transaction although the server has none.
pub(crate) async fn start_pipelining<DB: Backend>(conn: &mut DB::Connection) -> Result<(), Error> {
    if nesting::depth::<DB>(conn) == 0 {
        let begun = nesting::begin::<DB>(conn, Some(DB::begin_outer(None))).await;
        begun.map_err(Error::at_begin)?;
        // Commit if that is safe, because a ROLLBACK shows as a failure in the server's statistics.
        let ended = match DB::run(conn, AssertSqlSafe(format!("{}; COMMIT", DB::ENSURE_EMPTY))).await {
            Err(sqlx::Error::Database(_)) => DB::run(conn, DB::END_EMPTY).await,
            committed => committed,
        };
        ended.map_err(Error::at_begin)?;
    }
    Ok(())
}

/// Undoes [`start_pipelining`], so that sqlx counts no open transaction. Does nothing if it already counts none.
pub(crate) async fn stop_pipelining<DB: Backend>(conn: &mut DB::Connection) -> Result<(), Error> {
    if DB::PIPELINES_BEGIN && nesting::depth::<DB>(conn) > 0 {
        let begin = format!("{}; {}", DB::begin_outer(None).as_str(), DB::ENSURE_EMPTY);
        let ended = match DB::run(conn, AssertSqlSafe(begin)).await {
            Ok(()) => nesting::commit::<DB>(conn).await,
            Err(sqlx::Error::Database(_)) => nesting::rollback::<DB>(conn).await,
            Err(error) => Err(error),
        };
        ended.map_err(Error::at_begin)?;
    }
    Ok(())
}
