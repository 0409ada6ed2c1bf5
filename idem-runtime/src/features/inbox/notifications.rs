//! Tells other processes that an inbox has a new message, if the database has notifications.
//!
//! A task sends the notification, because one in the sender's transaction would serialise all commits of the server. It is
//! only a hint, so the task gives up at any obstacle, and the [readers](super::readers) find the message when they next poll.

use std::collections::HashMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use sqlx::pool::PoolConnection;
use sqlx::{AssertSqlSafe, Pool};

use crate::backend::Backend;
use crate::backend::outbox::NOTIFICATION_SPACING;
use crate::backend::pool::PoolState;
use crate::backend::route::Route;
use crate::features::inbox::queue::Queue;
use crate::features::inbox::readers::{InboxName, is_read_here};
use crate::util::erased::erased;
use crate::util::sqlx_internals::{Sqlx, can_spawn, nesting, return_to_pool, sleep, spawn, timeout};

/// The pause before each try to get an idle connection. The first also gives the sender time to commit.
const PAUSE: Duration = Duration::from_millis(1);
/// For how long the task tries to get an idle connection.
const PATIENCE: Duration = Duration::from_millis(250);
/// A connection that takes longer than this to answer is closed. This time also passes while the program blocks the thread.
const DEADLINE: Duration = Duration::from_secs(5);

/// A pool's running tasks, by their inboxes. Each flag says whether a message was sent since the task's last notification.
/// The task owns it, so that it disappears if the task's runtime ends.
#[derive(Default)]
struct Tasks(Mutex<HashMap<String, Weak<AtomicBool>>>);

impl<DB: Backend> Queue<DB> {
    /// Sends no notifications from this queue's pool, for any of its inboxes. Other processes then find a message when they
    /// next poll: within 250 milliseconds, or a second if they have been idle.
    ///
    /// On PostgreSQL, a process that sends to an inbox without consuming it otherwise runs `NOTIFY` on an idle connection of
    /// the pool. That runs the pool's `after_release` without its `before_acquire`, so call this if those hooks have to come
    /// in pairs. The other databases have no notifications.
    #[must_use]
    pub fn without_notifications(self) -> Self {
        let state = PoolState::for_pool(&self.pool);
        state.settings.without_notifications.store(true, SeqCst);
        self
    }

    pub(super) fn name_with_tenant(&self) -> InboxName {
        InboxName {
            inbox: self.name().to_owned(),
            tenant: Route::for_pool(&self.pool)
                .tenant
                .map(|tenant| tenant.name().to_owned()),
        }
    }

    /// Has a notification sent soon, unless the message is delayed, or this process consumes the inbox itself.
    pub(super) fn notify_others(&self, not_before: Option<SystemTime>) {
        let Some(notifications) = DB::NOTIFICATIONS else { return };
        let state = PoolState::for_pool(&self.pool);
        let name = self.name_with_tenant();
        let is_delayed = not_before.is_some_and(|time| time > SystemTime::now());
        if is_delayed || state.settings.without_notifications.load(SeqCst) || is_read_here(&name) || !can_spawn() {
            return;
        }

        let tasks = state.shared(Tasks::default);
        let Some(is_due) = tasks.request(self.name()) else {
            return;
        };
        let Ok(payload) = serde_json::to_string(&name) else {
            return;
        };
        let statement = (notifications.notify_inbox)(&payload);
        let pool = self.pool.clone();
        drop(spawn(erased(async move {
            let notifying = async {
                while tasks.has_request(&name.inbox, &is_due) {
                    notify(&pool, &state, &statement, &is_due).await;
                    sleep(NOTIFICATION_SPACING).await;
                }
            };
            pool.close_event().do_until(notifying).await.ok();
        })));
    }

    /// For a process that is about to exit: waits until its notification has been sent or given up.
    #[doc(hidden)]
    pub async fn until_notified(&self) {
        let tasks = PoolState::for_pool(&self.pool).shared(Tasks::default);
        while tasks
            .0
            .lock()
            .get(self.name())
            .is_some_and(|task| task.strong_count() > 0)
        {
            sleep(PAUSE).await;
        }
    }
}

impl Tasks {
    /// Asks the inbox's task for a notification. If it has none, returns the flag for a new one.
    fn request(&self, inbox: &str) -> Option<Arc<AtomicBool>> {
        let mut tasks = self.0.lock();
        if let Some(is_due) = tasks.get(inbox).and_then(Weak::upgrade) {
            is_due.store(true, SeqCst);
            return None;
        }
        let is_due = Arc::new(AtomicBool::new(true));
        tasks.insert(inbox.to_owned(), Arc::downgrade(&is_due));
        Some(is_due)
    }

    /// Takes the task's next request. If there is none, removes the task under the same lock, so that no request is lost.
    fn has_request(&self, inbox: &str, is_due: &AtomicBool) -> bool {
        let mut tasks = self.0.lock();
        let has_request = is_due.swap(false, SeqCst);
        if !has_request {
            tasks.remove(inbox);
        }
        has_request
    }
}

/// Sends the statement on one of the pool's idle connections, and passes over those that are dead.
async fn notify<DB: Backend>(pool: &Pool<DB>, state: &PoolState, statement: &str, is_due: &AtomicBool) {
    for _ in 0..=pool.size() {
        if state.are_notifications_paused() {
            return;
        }
        let Some(mut connection) = Borrowed::idle(pool).await else {
            return;
        };
        let is_tested = state.tests_before_notifying();
        if is_tested && !connection.is_alive().await {
            continue;
        }

        // This notification also covers the messages that were sent during the wait.
        is_due.store(false, SeqCst);
        let sent = timeout(DEADLINE, connection.send(statement)).await;
        let sent = sent.unwrap_or_else(|_| Err(io::Error::from(io::ErrorKind::TimedOut).into()));
        state.note_notification(sent.as_ref().err(), is_tested);
        if sent.is_ok() {
            return;
        }
    }
}

/// A pool's connection, which is closed if this is dropped before the server has answered.
struct Borrowed<DB: Backend>(Option<PoolConnection<DB>>);

impl<DB: Backend> Borrowed<DB> {
    /// Takes a connection if one is idle soon.
    async fn idle(pool: &Pool<DB>) -> Option<Self> {
        let idle = async {
            loop {
                sleep(PAUSE).await;
                if let Some(connection) = pool.try_acquire() {
                    return Self(Some(connection));
                }
            }
        };
        timeout(PATIENCE, idle).await.ok()
    }

    async fn is_alive(&mut self) -> bool {
        let Some(connection) = &mut self.0 else { return false };
        matches!(timeout(DEADLINE, Sqlx::<DB>::ping(connection)).await, Ok(Ok(())))
    }

    async fn send(mut self, statement: &str) -> sqlx::Result<()> {
        let Some(connection) = &mut self.0 else { return Ok(()) };
        let mut sent = Ok(());
        // Leave a transaction alone that an earlier borrower has left open.
        if nesting::depth::<DB>(connection) == 0 {
            sent = DB::run(connection, AssertSqlSafe(statement)).await.map(drop);
        }
        if sent.as_ref().is_err_and(|error| error.as_database_error().is_none()) {
            return sent;
        }
        // Run the pool's ping here, so that the deadline covers it too.
        let returning = return_to_pool(connection);
        self.0 = None;
        returning.await;
        sent
    }
}

impl<DB: Backend> Drop for Borrowed<DB> {
    fn drop(&mut self) {
        // Detach the connection, because an orderly close would wait for the server, and so would `Pool::close`.
        drop(self.0.take().map(PoolConnection::detach));
    }
}
