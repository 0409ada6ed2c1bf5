//! Notices that sqlx's worker thread for a connection has crashed.
//!
//! That thread panics if `SELECT *` returns a column that another connection has added since the statement was prepared.
//! The query then looks as if it had found no rows. A command that is sent while the thread unwinds is never answered, so
//! the delivery would wait forever, and keep the database's write lock.

use std::cell::OnceCell;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use futures_util::task::AtomicWaker;

/// What is known about the thread that runs one connection's statements.
#[derive(Debug, Default)]
pub(super) struct WorkerThread {
    is_watched: AtomicBool,
    has_ended: AtomicBool,
    waiter: AtomicWaker,
}

/// Reports the end of the thread that owns it.
struct ReportEnd(Arc<WorkerThread>);

impl Drop for ReportEnd {
    fn drop(&mut self) {
        self.0.has_ended.store(true, Ordering::Release);
        self.0.waiter.wake();
    }
}

thread_local! {
    static REPORT_END: OnceCell<ReportEnd> = const { OnceCell::new() };
}

impl WorkerThread {
    /// Starts to watch the current thread. Call this from a callback of SQLite, which runs on the worker thread.
    pub(super) fn watch_current(self: &Arc<Self>) {
        if !self.is_watched.swap(true, Ordering::AcqRel) {
            REPORT_END.with(|report| _ = report.set(ReportEnd(Arc::clone(self))));
        }
    }

    pub(super) fn is_watched(&self) -> bool {
        self.is_watched.load(Ordering::Acquire)
    }

    /// Awaits a command of this connection, and fails once the thread has ended without answering it.
    pub(super) async fn answer<T>(&self, command: impl Future<Output = sqlx::Result<T>>) -> sqlx::Result<T> {
        let mut command = pin!(command);
        poll_fn(|context| {
            if let Poll::Ready(answer) = command.as_mut().poll(context) {
                return Poll::Ready(answer);
            }
            self.waiter.register(context.waker());
            if self.has_ended.load(Ordering::Acquire) {
                return Poll::Ready(Err(sqlx::Error::WorkerCrashed));
            }
            Poll::Pending
        })
        .await
    }
}
