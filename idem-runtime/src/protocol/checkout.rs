//! Takes connections from a pool and gives them back, without waiting long for one that has gone silent.
//!
//! A failover leaves a pool full of connections to the old server, which is read-only or no longer answers. sqlx keeps
//! them, and would hand them out one failure at a time. So when one is noticed, all idle connections are closed.

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, select};
use sqlx::Pool;
use sqlx::pool::PoolConnection;

use crate::backend::Backend;
use crate::backend::compiled::entry;
use crate::backend::transactions::commit_nothing;
use crate::error::Error;
use crate::error::step::Step;
use crate::util::sqlx_internals::{Sqlx, return_to_pool, spawn, timeout};

/// A connection that has not answered for this long may have gone silent.
pub(crate) const SILENCE: Duration = Duration::from_secs(5);

/// Takes a connection like `Pool::acquire`. If that takes long although the pool is not exhausted, this function closes
/// the idle connections, and races a second `acquire` against the first. The reason is that sqlx tests an idle
/// connection before it hands it out, and would wait for the pool's whole timeout on one that no longer answers.
pub(crate) async fn acquire<DB: Backend>(pool: &Pool<DB>) -> Result<PoolConnection<DB>, Error> {
    let mut first = ask(pool);
    let acquired = loop {
        match timeout(SILENCE, &mut first).await {
            Ok(acquired) => break acquired,
            Err(_) if DB::CLOSES && has_room(pool) => {
                close_idle(pool);
                break select(first, ask(pool)).await.factor_first().0;
            }
            Err(_) => {}
        }
    };
    acquired.map_err(Error::database(Step::Acquire))
}

entry! {
    fn ask<DB: Backend>(pool: &Pool<DB>) -> BoxFuture<'static, sqlx::Result<PoolConnection<DB>>> {
        Sqlx::acquire(pool)
    }
}

/// Returns a connection to its pool, with a timeout. sqlx tests a returned connection without one, so a silent
/// connection would occupy its slot in the pool forever.
pub(crate) fn release<DB: Backend>(connection: &mut PoolConnection<DB>) {
    if DB::CLOSES {
        drop(spawn(give_back(connection)));
    }
}

/// Like [`release`], for a connection on which sqlx still counts a transaction that has committed. The task lowers that
/// count first, so the delivery does not wait for it.
pub(crate) fn release_committed<DB: Backend>(connection: PoolConnection<DB>) {
    let mut guard = CloseOnDrop {
        connection,
        is_armed: true,
    };
    drop(spawn(timeout(2 * SILENCE, async move {
        commit_nothing::<DB>(&mut guard.connection).await;
        guard.disarm();
        return_to_pool(&mut guard.connection).await;
    })));
}

/// Keeps a connection from returning to its pool if its task is dropped half-way.
struct CloseOnDrop<DB: Backend> {
    connection: PoolConnection<DB>,
    is_armed: bool,
}

impl<DB: Backend> CloseOnDrop<DB> {
    fn disarm(&mut self) {
        self.is_armed = false;
    }
}

impl<DB: Backend> Drop for CloseOnDrop<DB> {
    fn drop(&mut self) {
        if self.is_armed {
            self.connection.close_on_drop();
        }
    }
}

/// Like [`release`], but returns the work instead of spawning it.
pub(crate) fn give_back<DB: Backend>(connection: &mut PoolConnection<DB>) -> impl Future<Output = ()> + use<DB> {
    timeout(2 * SILENCE, return_to_pool(connection)).map(drop)
}

/// Closes the pool's idle connections, so that the next request connects to wherever the address leads now.
pub(crate) fn close_idle<DB: Backend>(pool: &Pool<DB>) {
    if DB::CLOSES {
        // Close no more than are idle now, because the pool opens replacements to keep its `min_connections`.
        for mut connection in std::iter::from_fn(|| pool.try_acquire()).take(pool.num_idle()) {
            connection.close_on_drop();
        }
    }
}

/// Whether a request for a connection need not wait for another user of the pool.
pub(crate) fn has_room<DB: Backend>(pool: &Pool<DB>) -> bool {
    pool.num_idle() > 0 || pool.size() < pool.options().get_max_connections()
}
