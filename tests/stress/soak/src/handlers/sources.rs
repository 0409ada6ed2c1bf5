//! The faster ways to deliver, which share the messages with the plain pool.

use std::any::Any;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use idem::{Backend, Delivery, Memory, Worker};
use sqlx::{PgPool, Pool};
use tokio::sync::Mutex;

use super::Delivered;
use crate::message::Message;

pub(super) struct Sources<DB: Backend> {
    pub(super) worker: Mutex<Worker<DB>>,
    pub(super) memory: Memory<DB>,
    pool: Pool<DB>,
}

impl<DB: Backend> Sources<DB> {
    /// Made at the pool's first delivery, and kept for the rest of the process.
    pub(super) fn of(pool: &Pool<DB>) -> &'static Self {
        static ALL: std::sync::Mutex<Vec<&(dyn Any + Send + Sync)>> = std::sync::Mutex::new(Vec::new());
        let mut all = ALL.lock().unwrap_or_else(PoisonError::into_inner);
        let mut known = all.iter().copied().filter_map(|any| any.downcast_ref::<Self>());
        if let Some(known) = known.find(|known| Arc::ptr_eq(&known.pool.connect_options(), &pool.connect_options())) {
            return known;
        }
        let new: &Self = Box::leak(Box::new(Self::new(pool)));
        all.push(new);
        new
    }

    fn new(pool: &Pool<DB>) -> Self {
        // The worker never gives its connection back, so it has its own pool.
        let own = pool
            .options()
            .clone()
            .connect_lazy_with((*pool.connect_options()).clone());
        Self {
            worker: Mutex::new(Worker::new(&own)),
            memory: Memory::new(pool, 1000, Duration::from_secs(30)),
            pool: pool.clone(),
        }
    }
}

/// The effect of the handler `book`.
pub(super) async fn book_in_one_statement(pool: &PgPool, message: &Message) -> Delivered {
    let effect = sqlx::query("INSERT INTO ledger (message) SELECT booked($1, $2, $3) WHERE {fresh}");
    let effect = effect.bind(message.number).bind(message.amount).bind(message.account);
    Ok(Delivery::of("book", message.key())
        .execute(pool, effect)
        .await?
        .map(drop))
}
