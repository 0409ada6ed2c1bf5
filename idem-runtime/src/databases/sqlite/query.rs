//! Runs statements by blocking the thread, so that there is no await at which a delivery could be dropped. This is only
//! for statements that wait for no lock and no disk.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};

use sqlx::{AssertSqlSafe, SqlSafeStr, SqliteConnection};

use crate::util::sqlx_internals::SQLX_SAVEPOINT;
use crate::util::sqlx_internals::detached::start;

/// Returns the statement that sets the savepoint to which sqlx rolls back from the depth `level + 1`.
pub(crate) fn savepoint(level: usize) -> AssertSqlSafe<String> {
    AssertSqlSafe(format!("SAVEPOINT {SQLX_SAVEPOINT}{level}"))
}

pub(crate) fn busy_timeout(milliseconds: i32) -> AssertSqlSafe<String> {
    AssertSqlSafe(format!("PRAGMA busy_timeout = {milliseconds}"))
}

/// Runs statements without an await at which the delivery could be dropped.
pub(crate) fn now(conn: &mut SqliteConnection, sql: impl SqlSafeStr) -> sqlx::Result<()> {
    wait_for(sqlx::raw_sql(sql).execute(conn)).map(drop)
}

/// Queues a statement for the worker thread, without waiting for it. One poll is enough to queue it.
pub(crate) fn tell(conn: &mut SqliteConnection, sql: impl SqlSafeStr) {
    start(sqlx::raw_sql(sql).execute(conn));
}

/// Polls a future to completion on this thread.
pub(crate) fn wait_for<T>(future: impl Future<Output = T>) -> T {
    struct Unpark(Thread);

    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }

    let mut future = pin!(future);
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut context = Context::from_waker(&waker);
    loop {
        match future.as_mut().poll(&mut context) {
            Poll::Ready(value) => return value,
            Poll::Pending => thread::park(),
        }
    }
}
