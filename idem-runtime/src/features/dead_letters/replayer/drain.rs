//! Replays all marked dead letters of one closure, while this process holds the lease.
//!
//! The letters are replayed in one *sequence*, in the order of their ids. A service's letters belong to several consumers.
//! Once its sequence has taken a few seconds, the other consumers *overtake* it, so that one handler's slow replays hold
//! up no other handler. The letters of one consumer, of one ordering key and of one message always keep their order.
#![allow(
    clippy::zero_sized_map_values,
    clippy::drop_non_drop,
    reason = "sqlx's semaphore is empty until an async runtime is chosen"
)]

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use futures_util::future::{join, join_all};
use parking_lot::Mutex;

use crate::backend::Backend;
use crate::error::Error;
use crate::features::background::lease::Lease;
use crate::features::dead_letters::replayer::replay::End;
use crate::features::dead_letters::replayer::run::{RunTally, Shutdown};
use crate::features::dead_letters::replayer::untried::first_untried;
use crate::features::dead_letters::replayer::{Pass, ReplayHandler, Replayer};
use crate::util::erased::erased;
use crate::util::sqlx_internals::{AsyncSemaphore, timeout};

struct Drain<'a, 'r, 'h, DB: Backend> {
    replayer: &'a Replayer<'r, DB>,
    handler: &'a ReplayHandler<'h, DB>,
    shutdown: &'a Shutdown,
    /// The SQL condition that this process still holds the lease.
    fence: String,
    run: Mutex<&'a mut RunTally>,
    pass: Mutex<Pass>,
    /// One permit for each consumer, which its running replay holds.
    turns: BTreeMap<&'a str, AsyncSemaphore>,
    /// Bounds the consumers that overtake at once, because their replays take connections from the deliveries.
    overtaking: AsyncSemaphore,
    /// For each dead letter that has been read, its ordering key or else its message's id.
    orders: Mutex<HashMap<i64, Option<Vec<u8>>>>,
    /// Gets a permit when the sequence has ended.
    ended: AsyncSemaphore,
}

impl<DB: Backend> Replayer<'_, DB> {
    /// Replays the marked dead letters until none is left that can be replayed now.
    pub(super) async fn drain(
        &self,
        handler: &ReplayHandler<'_, DB>,
        lease: &mut Lease<'_, DB>,
        run: &mut RunTally,
        shutdown: &Shutdown,
    ) -> Result<(), Error> {
        let consumers = handler.consumers.iter();
        let turns = consumers.map(|consumer| (consumer.as_str(), AsyncSemaphore::new(true, 1)));
        let connections = self.pool.options().get_max_connections() as usize;
        let drain = Drain {
            replayer: self,
            handler,
            shutdown,
            fence: lease.fence(),
            run: Mutex::new(run),
            pass: Mutex::default(),
            turns: turns.collect(),
            overtaking: AsyncSemaphore::new(true, (connections / 5).max(1)),
            orders: Mutex::default(),
            ended: AsyncSemaphore::new(true, 0),
        };

        // With SQLite's one writer, a second replay would only wait for the first.
        if handler.consumers.len() < 2 || DB::SYNTAX.is_embedded {
            return drain.sequence(lease).await;
        }
        let sequence = async {
            let result = drain.sequence(lease).await;
            drain.ended.release(1);
            result
        };
        let overtaking = join_all(handler.consumers.iter().map(|consumer| drain.overtake(consumer)));
        let (result, _) = join(sequence, overtaking).await;
        result
    }
}

impl<DB: Backend> Drain<'_, '_, '_, DB> {
    /// Makes passes over the dead letters that are marked for replay, until a pass completes none. Several passes may
    /// be needed, because one dead letter can wait for another.
    async fn sequence(&self, lease: &mut Lease<'_, DB>) -> Result<(), Error> {
        // Remember how many replays were done before the pass, to stop after a pass that completes none. If an outage
        // interrupted the last pass, go on with that one, and always let a full pass follow it.
        let mut done_before_pass = Some(self.run.lock().replays.done);
        if let Some(interrupted) = self.handler.interrupted.lock().take() {
            *self.pass.lock() = interrupted;
            done_before_pass = None;
        }

        loop {
            let ids = self.untried(&self.handler.consumers).await?;
            if ids.is_empty() {
                // The pass is over once the replays that have overtaken it are. Stop if it completed nothing.
                for turn in self.turns.values() {
                    drop(turn.acquire(1).await);
                }
                let done = self.run.lock().replays.done;
                if done_before_pass.replace(done) == Some(done) {
                    return Ok(());
                }
                *self.pass.lock() = Pass::default();
            }

            for id in ids {
                // Renew the lease if that is due, and stop if it is lost.
                if self.is_over() || !self.replayer.bounded(lease.keep()).await? {
                    return Ok(());
                }
                if let Some(End::Outage(_) | End::Interrupted(_)) = erased(self.try_once(id)).await? {
                    *self.handler.interrupted.lock() = Some(std::mem::take(&mut self.pass.lock()));
                    return Ok(());
                }
            }
        }
    }

    /// Now and then replays this consumer's dead letters beside the sequence, until that ends or they meet an outage.
    async fn overtake(&self, consumer: &String) {
        let pause = self
            .replayer
            .every
            .clamp(Duration::from_secs(1), Duration::from_secs(5));
        while timeout(pause, self.ended.acquire(1)).await.is_err() {
            // Ignore errors. If the database is at fault, the sequence meets them too.
            while let Ok(Some(id)) = self.next_to_overtake(consumer).await {
                let _permit = self.overtaking.acquire(1).await;
                if let Ok(Some(End::Outage(_) | End::Interrupted(_))) = erased(self.try_once(id)).await {
                    return;
                }
            }
        }
    }

    /// Returns the consumer's next dead letter, unless one of its letters is being replayed, or that letter has to wait for
    /// an earlier one of another consumer.
    async fn next_to_overtake(&self, consumer: &String) -> Result<Option<i64>, Error> {
        if self.is_over() || self.turns.get(consumer.as_str()).is_none_or(|turn| turn.permits() == 0) {
            return Ok(None);
        }
        let Some(&id) = self.untried(std::slice::from_ref(consumer)).await?.first() else {
            return Ok(None);
        };
        let Some(order) = self.order_of(id).await? else {
            return Ok(Some(id));
        };

        let mut others = self.handler.consumers.clone();
        others.retain(|other| other != consumer);
        let mut after = 0;
        loop {
            let mut earlier = self.replayer.marked(&others, after).await?;
            earlier.retain(|other| *other < id);
            let Some(&last) = earlier.last() else {
                return Ok(Some(id));
            };
            for other in earlier {
                if self.is_over() || self.order_of(other).await?.as_ref() == Some(&order) {
                    return Ok(None);
                }
            }
            after = last;
        }
    }

    /// Returns what a dead letter has in common with those that it must not overtake.
    async fn order_of(&self, id: i64) -> Result<Option<Vec<u8>>, Error> {
        if let Some(order) = self.orders.lock().get(&id) {
            return Ok(order.clone());
        }
        let peeked = self.replayer.peek(id, self.handler).await?;
        let order = peeked.and_then(|(replaying, lane)| lane.or(replaying.letter.message_id.map(String::into_bytes)));
        self.orders.lock().insert(id, order.clone());
        Ok(order)
    }

    /// Gives a dead letter its try in this pass. Returns `None` if it has had that, or another worker has taken it over.
    async fn try_once(&self, id: i64) -> Result<Option<End>, Error> {
        let peeked = self.replayer.peek(id, self.handler).await?;
        let consumer = peeked.as_ref().map(|(replaying, _)| &replaying.letter.consumer);
        let _turn = match consumer.and_then(|consumer| self.turns.get(consumer.as_str())) {
            Some(turn) => Some(turn.acquire(1).await),
            None => None,
        };
        if self.is_over() || !self.pass.lock().tried.insert(id) {
            return Ok(None);
        }

        // Hold up the later dead letters of this ordering key. If it is held already, an earlier letter is still marked.
        let held = self.replayer.held(peeked.as_ref());
        let lane = peeked.and_then(|(_, lane)| lane);
        let is_behind = lane
            .clone()
            .is_some_and(|lane| !self.pass.lock().held_lanes.insert(lane));
        let ended = match held {
            Some(held) => Some(held),
            None => self.replayer.replay(id, self.handler, &self.fence, is_behind).await?,
        };
        if let Some(lane) = lane
            && !is_behind
            && matches!(ended, None | Some((_, End::Done | End::Failed(_) | End::Early(..))))
        {
            self.pass.lock().held_lanes.remove(&lane);
        }

        let Some((consumer, end)) = ended else { return Ok(None) };
        self.note(id, &consumer, &end);
        Ok(Some(end))
    }

    fn note(&self, id: i64, consumer: &str, end: &End) {
        let mut run = self.run.lock();
        run.note(consumer, id, end);
        match (end, run.stuck.get(&id)) {
            // The dead letter is no longer marked for replay. Forget it, so that it is tried again if an operator marks
            // it again.
            (End::Done | End::Failed(_), _) => {
                self.pass.lock().tried.remove(&id);
                self.orders.lock().remove(&id);
                self.replayer.supervisor.moved();
            }
            (End::Outage(_) | End::Interrupted(_), _) | (_, None) => {}
            // Report the stuck dead letter to the health monitor now, not at the end of the run, which can take hours if
            // many are stuck.
            (_, Some(reason)) => self.replayer.supervisor.failed(reason.clone()),
        }
    }

    /// Returns the lowest ids of these consumers' marked dead letters that have not had their try in this pass.
    async fn untried(&self, consumers: &[String]) -> Result<Vec<i64>, Error> {
        let tried = self.pass.lock().tried.clone();
        first_untried(&tried, |after| self.replayer.marked(consumers, after)).await
    }

    fn is_over(&self) -> bool {
        self.shutdown.is_requested() || self.ended.permits() > 0
    }
}
