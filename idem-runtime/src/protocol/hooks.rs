//! Finds out whether a pool's `after_release` or `before_acquire` runs statements, such as a `RESET ALL`. A connection of
//! such a pool has to go back to it after each delivery.
//!
//! sqlx does not tell whether a pool has hooks. So the *test* reads a session's counter of statements, returns the
//! connection to the pool, and takes connections until it gets that session again. If the counter has not moved in
//! between, no hook has run a statement. If it has moved, a hook or another user of the pool has, so the test is
//! repeated later.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::pool::PoolState;
use crate::error::Error;
use crate::protocol::checkout;
use crate::protocol::connection::ConnectionGuard;
use crate::util::erased::erased;

/// The pause after the first test that proves nothing. It doubles each time, up to [`LONGEST_PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_mins(5);

/// How long a test goes on taking connections. A delivery waits for it.
const LONGEST_TEST: Duration = Duration::from_secs(2);

/// What is known about one pool's hooks.
#[derive(Default)]
pub(crate) struct Hooks {
    /// Whether a test has shown that they run no statement. A pool's hooks never change.
    are_silent: AtomicBool,
    /// When the last test began, and how long the next one has to wait.
    last_test: Mutex<Option<(Instant, Duration)>>,
}

/// A session's counter of statements.
#[derive(Clone, Copy)]
struct Reading {
    session: i64,
    count: i64,
}

impl Hooks {
    pub(crate) fn of<DB: Backend>(pool: &Pool<DB>) -> Arc<Self> {
        PoolState::for_pool(pool).shared(Self::default)
    }

    /// Whether the hooks are known to run no statement, so that a connection may skip them. Runs the test if it is due.
    /// Fails if the pool gives out no connection.
    pub(crate) async fn may_be_skipped<DB: Backend>(&self, pool: &Pool<DB>) -> Result<bool, Error> {
        if !self.are_silent.load(Relaxed) && self.begin_test() && erased(test(pool)).await? {
            self.are_silent.store(true, Relaxed);
        }
        Ok(self.are_silent.load(Relaxed))
    }

    /// Returns whether a test is due, and if so notes that it begins.
    fn begin_test(&self) -> bool {
        let mut last_test = self.last_test.lock();
        let pause = match *last_test {
            None => FIRST_PAUSE,
            Some((began, pause)) if began.elapsed() < pause => return false,
            Some((_, pause)) => LONGEST_PAUSE.min(2 * pause),
        };
        *last_test = Some((Instant::now(), pause));
        true
    }
}

/// Returns whether a session has come back from the pool without having run a statement.
async fn test<DB: Backend>(pool: &Pool<DB>) -> Result<bool, Error> {
    let Some(query) = DB::STATEMENT_COUNTER else {
        return Ok(false);
    };
    let began = Instant::now();

    // For each session, the count that the next reading finds if nothing else runs until then.
    let mut expected = HashMap::new();

    // The pool hands its idle connections out in turn, so one of these has to repeat a session.
    for _ in 0..=pool.size().max(1) {
        let mut guard = ConnectionGuard::pooled(checkout::acquire(pool).await?, pool);
        let Some(first) = read(&mut guard, query).await else {
            return Ok(false);
        };
        let is_untouched = expected.get(&first.session) == Some(&first.count);

        // A second reading shows how much a reading itself raises the counter. Discard it if the server's own work
        // has raised it further, because that excess would later hide a hook's statement.
        if !is_untouched
            && let Some(second) = read(&mut guard, query).await
            && second.session == first.session
            && second.count > first.count
            && DB::COUNTER_STEP.is_none_or(|step| second.count - first.count == step)
        {
            expected.insert(second.session, second.count + (second.count - first.count));
        }
        guard.return_to_pool().await;
        if is_untouched || began.elapsed() > LONGEST_TEST {
            return Ok(is_untouched);
        }
    }
    Ok(false)
}

/// Returns `None` if the server does not answer the query. The delivery then finds out by itself whether the server works.
async fn read<DB: Backend>(guard: &mut ConnectionGuard<'_, DB>, query: &str) -> Option<Reading> {
    let _watch = guard.watch_statement();
    let rows = guard.run(|conn| DB::query(conn, query.to_owned())).await.ok()?.rows;
    Some(Reading {
        session: rows.first()?.number(0).ok()?,
        count: rows.last()?.text(1).ok()?.parse().ok()?,
    })
}
