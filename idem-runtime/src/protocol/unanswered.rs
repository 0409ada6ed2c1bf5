//! Bounds how many sessions a pool leaves behind on its server, when statements get no answer.
//!
//! Closing a connection does not end a session whose statement waits, as a claim does for a lock, or a COMMIT for a
//! synchronous standby. The pool opens another connection, which waits too, and so on until the server is full. Ending
//! the COMMIT is no remedy: its claim would become visible although no standby has it, and the redelivery would count
//! as a duplicate.
//!
//! So a pool *abandons* only as many connections as it may have open. After that, a connection keeps its place in the
//! pool until its answer comes. It only does so while the server confirms that so many sessions are stuck, so a
//! connection to a server that is gone is replaced as quickly as ever.
//!
//! A pooler whose sessions are all stuck lets the question wait, but so does one whose sessions are on a server that is gone. Only
//! closing a connection helps in the second case, so one is closed whenever a question has timed out.
//!
//! A statement that is prepared outside a transaction cannot limit its wait for a table. Ending that wait is safe, so the
//! server is asked to, on a second connection.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::{BoxFuture, select};
use parking_lot::Mutex;
use sqlx::Pool;
use sqlx::pool::PoolConnection;

use crate::backend::Backend;
use crate::backend::pool::PoolState;
use crate::backend::probe::LOCK_WAIT;
use crate::protocol::checkout::SILENCE;
use crate::util::erased::erased;
use crate::util::sqlx_internals::{Sqlx, sleep, spawn, timeout};

/// The server is only asked about its sessions once a connection has been out of its pool for this long. An ordinary
/// cancellation gets its answer sooner, and so costs no second connection.
const LONG_WAIT: Duration = Duration::from_secs(1);

/// How often the server is asked again while connections keep their places.
const INTERVAL: Duration = Duration::from_secs(1);

/// The longest wait for an answer. It bounds both how fast sessions pile up behind a full pooler, and how long a pool
/// takes to notice that the pooler has a new server.
const MOST_PATIENCE: Duration = SILENCE.saturating_mul(3);

/// The connections that one pool has abandoned.
#[derive(Default)]
struct Abandoned {
    /// When each was closed, the oldest first. Their sessions may still exist.
    closed: Mutex<Vec<Instant>>,
    /// When the server was last asked about them, if that has freed no connection. The lock lets one task ask at a time.
    asked: futures_util::lock::Mutex<Option<Instant>>,
    /// Held by the task that cancels waits for tables.
    cancelling: futures_util::lock::Mutex<()>,
}

enum Stuck {
    Sessions(usize),
    /// The connection has opened, but the question has got no answer.
    Unknown,
}

/// Closes a connection whose statement may still be running, as soon as the pool may leave another session behind.
/// `permits` are kept until then. `since` is when the connection was taken from the pool.
pub(crate) fn close<DB: Backend>(
    mut connection: PoolConnection<DB>,
    pool: Pool<DB>,
    since: Instant,
    permits: impl Send + 'static,
) {
    connection.close_on_drop();
    let abandoned: Arc<Abandoned> = PoolState::for_pool(&pool).shared(Abandoned::default);
    if abandoned.try_add(&pool) {
        return;
    }
    drop(spawn(erased(async move {
        // A ping returns once the statements before it have ended, or the connection has failed.
        let ping = Sqlx::<DB>::ping(&mut connection);
        let answered = select(ping, pool.close_event());
        let counted = async {
            sleep(LONG_WAIT.saturating_sub(since.elapsed())).await;
            abandoned.add(&pool).await;
        };
        select(answered, pin!(counted)).await;
        drop(permits);
    })));
}

/// Waits for the answer to a script, and has the server end its waits for tables. `pool` is `None` if the script limits them itself.
pub(crate) async fn limit_lock_waits<DB: Backend, T>(pool: Option<Pool<DB>>, mut answer: BoxFuture<'_, T>) -> T {
    let Some(pool) = pool else { return answer.await };
    let mut wait = LOCK_WAIT;
    loop {
        match timeout(wait, &mut answer).await {
            Ok(answer) => return answer,
            Err(_) => drop(spawn(erased(cancel_lock_waits(pool.clone())))),
        }
        wait = INTERVAL;
    }
}

/// Cancels the long waits of all of this user's processes in this database, at most once in an [`INTERVAL`]. After a failure, the next call tries again.
async fn cancel_lock_waits<DB: Backend>(pool: Pool<DB>) {
    let abandoned: Arc<Abandoned> = PoolState::for_pool(&pool).shared(Abandoned::default);
    let (Some(cancel), Some(_turn)) = (DB::CANCEL_LOCK_WAITS, abandoned.cancelling.try_lock()) else {
        return;
    };
    let cancelled = async {
        let mut conn = Sqlx::<DB>::connect_with(&pool.connect_options()).await?;
        DB::query(&mut conn, cancel).await?;
        Sqlx::<DB>::close(conn).await
    };
    timeout(MOST_PATIENCE, erased(cancelled)).await.ok();
    sleep(INTERVAL).await;
}

impl Abandoned {
    /// Counts one more connection, unless that would be too many.
    fn try_add<DB: Backend>(&self, pool: &Pool<DB>) -> bool {
        let mut closed = self.closed.lock();
        let has_room = closed.len() < pool.options().get_max_connections() as usize;
        if has_room {
            closed.push(Instant::now());
        }
        has_room
    }

    /// Counts one more connection, once enough of the earlier ones' sessions have ended.
    async fn add<DB: Backend>(&self, pool: &Pool<DB>) {
        let queued_at = Instant::now();
        let mut asked = self.asked.lock().await;
        while !self.try_add(pool) {
            if let Some(asked) = *asked {
                sleep(INTERVAL.saturating_sub(asked.elapsed())).await;
            }

            drop(spawn(erased(cancel_lock_waits(pool.clone()))));

            // The statement of each abandoned connection began before the last of them was closed.
            let age = self.closed.lock().last().map_or_default(Instant::elapsed);
            // This connection has already waited for the earlier ones' questions, so the patience grows with each.
            let patience = MOST_PATIENCE.min(SILENCE + queued_at.elapsed());
            let stuck = erased(count_stuck(pool, age, patience)).await;
            let mut closed = self.closed.lock();
            let ended = match stuck {
                Stuck::Sessions(sessions) => closed.len().saturating_sub(sessions),
                Stuck::Unknown => closed.len().min(1),
            };
            closed.drain(..ended);
            *asked = if ended == 0 { Some(Instant::now()) } else { None };
        }
    }
}

/// Asks the server, on a new connection, how many of this user's statements have run for at least `age`.
async fn count_stuck<DB: Backend>(pool: &Pool<DB>, age: Duration, patience: Duration) -> Stuck {
    let Some(query) = DB::count_stuck_sessions(age) else {
        return Stuck::Sessions(0);
    };

    // A server that takes no connection is gone or full, so closing a connection does not add a session.
    let options = pool.connect_options();
    let Ok(Ok(mut conn)) = timeout(SILENCE, Sqlx::<DB>::connect_with(&options)).await else {
        return Stuck::Sessions(0);
    };
    let Ok(result) = timeout(patience, DB::query(&mut conn, query)).await else {
        return Stuck::Unknown;
    };
    timeout(SILENCE, Sqlx::<DB>::close(conn)).await.ok();

    let count = result.and_then(|result| result.rows.first().ok_or(sqlx::Error::RowNotFound)?.count(0));
    count.map_or(Stuck::Unknown, |count| Stuck::Sessions(count as usize))
}
