//! Everything that idem uses of sqlx beyond its stable API. A new version of sqlx can break only this module.

pub(crate) mod features;

pub(crate) use sqlx_core::rt::{sleep, spawn, timeout, yield_now};
pub(crate) use sqlx_core::sync::AsyncSemaphore;

pub(crate) use self::calls::Sqlx;
pub(crate) use self::runtime::can_spawn;

/// Returns the future that sqlx would spawn when the connection is dropped: it tests the connection, and returns it to
/// the pool. Dropping the future closes the connection.
pub(crate) fn return_to_pool<DB: sqlx::Database>(
    connection: &mut sqlx::pool::PoolConnection<DB>,
) -> futures_util::future::BoxFuture<'static, ()> {
    Sqlx::return_to_pool(connection)
}

/// Tells whether a pool is closed or gone, without keeping it alive. sqlx documents its event only for `Pool::close`, but
/// also fires it when the last clone is dropped, before the pool's memory is freed.
pub(crate) struct PoolEnd(sqlx::pool::CloseEvent);

impl PoolEnd {
    pub(crate) fn new<DB: sqlx::Database>(pool: &sqlx::Pool<DB>) -> Self {
        Self(pool.close_event())
    }

    pub(crate) fn has_come(&mut self) -> bool {
        futures_util::FutureExt::now_or_never(&mut self.0).is_some()
    }
}

/// sqlx names a savepoint with this prefix and the depth from which the savepoint was set.
pub(crate) const SQLX_SAVEPOINT: &str = "_sqlx_savepoint_";

/// sqlx names a prepared statement on PostgreSQL with this prefix and a number.
pub(crate) const SQLX_STATEMENT: &str = "sqlx_s_";

/// Finds out whether sqlx can spawn a task. Trying it would panic, which aborts some programs.
///
/// sqlx has a module for tokio, and one for all other runtimes, each only if the user has enabled such a runtime. `cfg` cannot
/// see another crate's features. So this module has a stand-in for each, which a glob import shadows if the real one exists.
#[allow(
    dead_code,
    unused_imports,
    clippy::wildcard_imports,
    reason = "the names exist to be shadowed, and sqlx's features decide which are used"
)]
mod runtime {
    use std::any::Any as _;

    mod rt_tokio {
        pub(super) fn available() -> bool {
            false
        }
    }

    mod rt_async_io {
        pub(super) fn sleep() {}
    }

    /// Whether this thread has a runtime on which sqlx can spawn a task.
    pub(crate) fn can_spawn() -> bool {
        use sqlx_core::rt::*;

        // The other runtimes are global, so they work on every thread.
        let has_other_runtime = rt_async_io::sleep.type_id() != self::rt_async_io::sleep.type_id();
        has_other_runtime || rt_tokio::available()
    }
}

/// Names sqlx's futures on a connection or a pool, wherever a box does not add to a delivery's allocations.
///
/// Each of them contains sqlx's code for reading the server's answers, which a release build copies into every codegen unit
/// that polls one. The methods of one type share a unit, so here that code is compiled once for each database.
mod calls {
    use std::marker::PhantomData;

    use futures_util::future::BoxFuture;
    use sqlx::pool::PoolConnection;
    use sqlx::{Connection, Database, Pool, SqlStr};
    use sqlx_core::transaction::TransactionManager;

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
}

/// sqlx's transaction depth, and the operations that change it.
pub(crate) mod nesting {
    use sqlx::{Database, SqlStr};
    use sqlx_core::transaction::TransactionManager;

    use super::Sqlx;

    /// sqlx's depth: 0 outside a transaction, 1 in one, and 1 more for each savepoint.
    pub(crate) fn depth<DB: Database>(conn: &DB::Connection) -> usize {
        DB::TransactionManager::get_transaction_depth(conn)
    }

    pub(crate) fn begin<DB: Database>(
        conn: &mut DB::Connection,
        statement: Option<SqlStr>,
    ) -> impl Future<Output = sqlx::Result<()>> + Send {
        Sqlx::<DB>::begin(conn, statement)
    }

    pub(crate) fn commit<DB: Database>(conn: &mut DB::Connection) -> impl Future<Output = sqlx::Result<()>> + Send {
        Sqlx::<DB>::commit(conn)
    }

    pub(crate) fn rollback<DB: Database>(conn: &mut DB::Connection) -> impl Future<Output = sqlx::Result<()>> + Send {
        Sqlx::<DB>::rollback(conn)
    }

    /// Commits one level after the other, down to the depth `outer`.
    pub(crate) async fn commit_to<DB: Database>(conn: &mut DB::Connection, outer: usize) -> sqlx::Result<()> {
        while depth::<DB>(conn) > outer {
            commit::<DB>(conn).await?;
        }
        Ok(())
    }

    /// Rolls back one level after the other, down to the depth `outer`.
    pub(crate) async fn rollback_to<DB: Database>(conn: &mut DB::Connection, outer: usize) -> sqlx::Result<()> {
        while depth::<DB>(conn) > outer {
            rollback::<DB>(conn).await?;
        }
        Ok(())
    }

    /// Queues the ROLLBACK of one level, to be sent by the connection's next use or by the pool.
    pub(crate) fn start_rollback<DB: Database>(conn: &mut DB::Connection) {
        DB::TransactionManager::start_rollback(conn);
    }
}

/// Calls into sqlx that nobody waits for.
pub(crate) mod detached {
    use std::pin::{Pin, pin};
    use std::task::{Context, Poll, Waker};

    use futures_util::future::BoxFuture;

    /// Runs a call until it would wait, and drops it. The connection's next use reads the result of what it has sent.
    pub(crate) fn start(call: impl Future) {
        let _ = pin!(call).poll(&mut Context::from_waker(Waker::noop()));
    }

    /// Wraps a future of sqlx's nested `begin`, and leaks it if it is cancelled. Dropping that future would roll back
    /// the outer transaction without its owner's knowledge. The leak costs an unused savepoint and the memory of one
    /// small future. sqlx reads the pending result before the connection's next statement.
    pub(crate) struct LeakOnDrop<'a, T>(Option<BoxFuture<'a, T>>);

    impl<'a, T> LeakOnDrop<'a, T> {
        pub(crate) fn new(future: BoxFuture<'a, T>) -> Self {
            Self(Some(future))
        }
    }

    impl<T> Future for LeakOnDrop<'_, T> {
        type Output = T;

        fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
            let Some(future) = &mut self.0 else {
                return Poll::Pending;
            };
            let result = future.as_mut().poll(cx);
            if result.is_ready() {
                self.0 = None;
            }
            result
        }
    }

    impl<T> Drop for LeakOnDrop<'_, T> {
        fn drop(&mut self) {
            std::mem::forget(self.0.take());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::can_spawn;

    /// If sqlx renamed its module for tokio, the stand-in would take its place without a compile error. The part `features`
    /// tests the other runtimes.
    #[test]
    fn sqlx_can_spawn_inside_tokio_and_not_outside() {
        assert!(!can_spawn());
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        assert!(runtime.is_ok_and(|runtime| runtime.block_on(async { can_spawn() })));
    }
}
