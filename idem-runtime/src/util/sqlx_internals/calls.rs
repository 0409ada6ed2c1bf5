//! Names sqlx's futures on a connection or a pool, wherever a box does not add to a delivery's allocations.
//!
//! Each of them contains sqlx's code for reading the server's answers, which a release build copies into every codegen unit
//! that polls one. The methods of one type share a unit, so here that code is compiled once for each database.

use std::marker::PhantomData;

use futures_util::future::BoxFuture;
use sqlx::pool::PoolConnection;
use sqlx::{Connection, Database, Pool, SqlStr};

use super::TransactionManager as _;

type Options<DB> = <<DB as Database>::Connection as Connection>::Options;

/// Calls the method of the same name in sqlx.
pub(crate) struct Sqlx<DB>(PhantomData<DB>);

impl<DB: Database> Sqlx<DB> {
    #[inline(never)]
    pub(crate) fn connect_with(options: &Options<DB>) -> BoxFuture<'_, sqlx::Result<DB::Connection>> {
        Box::pin(DB::Connection::connect_with(options))
    }

    #[inline(never)]
    pub(crate) fn close(conn: DB::Connection) -> BoxFuture<'static, sqlx::Result<()>> {
        Box::pin(conn.close())
    }

    #[inline(never)]
    pub(crate) fn ping(conn: &mut DB::Connection) -> BoxFuture<'_, sqlx::Result<()>> {
        Box::pin(conn.ping())
    }

    #[inline(never)]
    pub(crate) fn flush(conn: &mut DB::Connection) -> BoxFuture<'_, sqlx::Result<()>> {
        Box::pin(conn.flush())
    }

    #[inline(never)]
    pub(super) fn begin(conn: &mut DB::Connection, statement: Option<SqlStr>) -> BoxFuture<'_, sqlx::Result<()>> {
        Box::pin(DB::TransactionManager::begin(conn, statement))
    }

    #[inline(never)]
    pub(super) fn commit(conn: &mut DB::Connection) -> BoxFuture<'_, sqlx::Result<()>> {
        Box::pin(DB::TransactionManager::commit(conn))
    }

    #[inline(never)]
    pub(super) fn rollback(conn: &mut DB::Connection) -> BoxFuture<'_, sqlx::Result<()>> {
        Box::pin(DB::TransactionManager::rollback(conn))
    }

    #[inline(never)]
    pub(crate) fn acquire(pool: &Pool<DB>) -> BoxFuture<'static, sqlx::Result<PoolConnection<DB>>> {
        Box::pin(pool.acquire())
    }

    #[inline(never)]
    pub(super) fn return_to_pool(connection: &mut PoolConnection<DB>) -> BoxFuture<'static, ()> {
        Box::pin(connection.return_to_pool())
    }
}
