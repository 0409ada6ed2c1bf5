//! The library's own transactions, before, after and between deliveries.

use sqlx::Pool;

use crate::database::dialect::Dialect;
use crate::database::isolation::Isolation;
use crate::database::ledger::LedgerSql;
use crate::database::level;
use crate::database::portable::BOUND;
use crate::database::portable::run::{Answer, ask};
use crate::database::side_tables::SideTable;
use crate::database::which::Kind;
use crate::error::Error;
use crate::protocol::connection::Link;
use crate::protocol::session::begin::begin_outer;
use crate::protocol::session::{Level, Session};

/// Runs and commits one portable statement, in one round trip.
pub(crate) async fn run<DB: Dialect>(link: &mut Link<'_, DB>, statement: &str) -> Result<Answer, Error> {
    send(link, DB::KIND.committed(statement)).await
}

/// Runs statements that end their own transactions.
pub(crate) async fn send<DB: Dialect>(link: &mut Link<'_, DB>, statements: String) -> Result<Answer, Error> {
    send_or(link, statements, Error::at_letters).await
}

/// Makes the library's error from the database's.
pub(crate) type Failed = fn(sqlx::Error) -> Error;

async fn send_or<DB: Dialect>(link: &mut Link<'_, DB>, statements: String, failed: Failed) -> Result<Answer, Error> {
    if link.parked.is_none() && level::depth::<DB>(link.connection()) > 0 {
        DB::settle(link.connection()).await.map_err(Error::at_begin)?;
        if level::depth::<DB>(link.connection()) > 0 {
            link.close();
            return Err(Error::outer_transaction());
        }
    }
    let answer = ask(DB::which(link.guarded()), statements).await;
    let is_clean = match &answer {
        Ok(_) => true,
        Err(sqlx::Error::Database(_)) => DB::KIND == Kind::Sqlite || DB::run(link.connection(), DB::PARK).await.is_ok(),
        Err(_) => false,
    };
    if is_clean {
        link.disarm();
    }
    answer.map_err(failed)
}

/// Like [`run`], on any connection of the pool.
pub(crate) async fn run_on<DB: Dialect>(pool: &Pool<DB>, statement: &str) -> Result<Answer, Error> {
    run_on_or(pool, statement, Error::at_letters).await
}

/// Like [`run_on`], for other tables than those of attempts, dead letters and effects.
pub(crate) async fn run_on_or<DB: Dialect>(pool: &Pool<DB>, statement: &str, failed: Failed) -> Result<Answer, Error> {
    send_or(&mut Link::of_pool(pool).await?, DB::KIND.committed(statement), failed).await
}

pub(crate) async fn exists<DB: Dialect>(link: &mut Link<'_, DB>, table: &SideTable) -> Result<bool, Error> {
    Ok(!run(link, &table.find(DB::KIND)).await?.rows.is_empty())
}

pub(crate) async fn ledger<DB: Dialect>(link: &mut Link<'_, DB>) -> Result<LedgerSql, Error> {
    let ledger = LedgerSql::of::<DB>(link.guarded()).await.map_err(Error::at_letters)?;
    link.disarm();
    Ok(ledger)
}

/// Begins a transaction for several statements, which is sealed like a delivery's.
pub(crate) async fn begin<DB: Dialect>(link: &mut Link<'_, DB>) -> Result<Level, Error> {
    if link.parked.take().is_some() {
        unpark::<DB>(link.guarded()).await?;
    }
    let level = begin_outer(link, Some(Isolation::ReadCommitted)).await?;
    if DB::KIND == Kind::Postgres {
        DB::run(link.connection(), BOUND).await.map_err(Error::at_begin)?;
    }
    Ok(level)
}

/// Commits after `Ok`, and rolls back otherwise.
pub(crate) async fn end<DB: Dialect, T>(
    link: &mut Link<'_, DB>,
    level: Level,
    result: Result<T, Error>,
) -> Result<T, Error> {
    let mut session = Session::on(link, level);
    match &result {
        Ok(_) => session.commit().await?,
        Err(_) => session.roll_back().await,
    }
    result
}

/// Makes sqlx stop counting a transaction on a connection that may be [parked](crate::database::parked).
pub(crate) async fn unpark<DB: Dialect>(conn: &mut DB::Connection) -> Result<(), Error> {
    if DB::PARKS && level::depth::<DB>(conn) > 0 {
        DB::run(conn, DB::begin_outer(None)).await.map_err(Error::at_begin)?;
        level::rollback::<DB>(conn).await.map_err(Error::at_begin)?;
    }
    Ok(())
}
