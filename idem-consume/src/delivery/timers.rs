//! Decides whether a *timer*, a delayed message with an ordering key, may start once the earlier messages of its key have been
//! taken from the inbox.
//!
//! It waits for the same copies as any other message, and also for one that misses a row. Unlike other messages, it waits
//! before it is handed to its handlers, so that it can still be cancelled.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use futures_util::future::BoxFuture;
use idem::Received;
use idem::internal::{Feed, TimerWait};

use crate::brokers::TimerRules;
use crate::delivery::decide::{Lane, Precedence, timer_precedence};
use crate::delivery::shared::ServiceParts;
use crate::delivery::state::Standing;

impl TimerRules for ServiceParts {
    fn wait<'a>(&'a self, timer: &'a Received, key: &'a [u8]) -> BoxFuture<'a, Result<Option<TimerWait>, String>> {
        Box::pin(self.wait_of_timer(timer, key))
    }

    fn standings(&self) -> u64 {
        BuildHasherDefault::<DefaultHasher>::new().hash_one(self.replicas.handlers())
    }

    fn feed(&self) -> Option<&Feed> {
        self.feed.as_ref()
    }
}

impl ServiceParts {
    /// Finds a lane of copies that holds up this timer. It prefers one whose first copy misses a row, because the timer then
    /// has to let later messages pass.
    pub(crate) async fn wait_of_timer(&self, timer: &Received, key: &[u8]) -> Result<Option<TimerWait>, String> {
        if self.inbox.is_none() {
            return Ok(None);
        }
        let standings = self.replicas.handlers();
        let mut lanes = self.lanes(&standings, key, timer).await?;
        if lanes.is_empty() {
            return Ok(None);
        }
        lanes.sort_by_key(|lane| !lane.first.is_row_missing);

        let mut callers: Vec<&String> = standings.keys().collect();
        callers.retain(|handler| self.replicas.is_routed_to(timer, handler));
        for lane in &lanes {
            if self.holds_up_timer(lane, key, &callers).await? {
                return Ok(Some(TimerWait {
                    handler: lane.handler.to_owned(),
                    first: lane.first,
                }));
            }
        }
        Ok(None)
    }

    async fn holds_up_timer(&self, lane: &Lane<'_>, key: &[u8], callers: &[&String]) -> Result<bool, String> {
        // A paused handler of the timer is waited for if it has its types to itself, as a saga does. Otherwise the timer would
        // hold up messages whose other handlers may pass that one.
        if lane.standing == Standing::Paused && lane.gets_message && !self.replicas.shares_a_type(lane.handler) {
            return Ok(true);
        }
        match timer_precedence(lane) {
            Precedence::None => Ok(false),
            Precedence::Always => Ok(true),
            Precedence::UnlessRoutedToBoth => {
                // Usually the routes decide this. Reading the copies takes a round trip for each timer.
                if callers
                    .iter()
                    .any(|caller| self.replicas.are_disjoint(lane.handler, caller))
                {
                    return Ok(true);
                }
                for caller in callers {
                    if self.is_in_the_way(lane, key, caller, None).await? {
                        return Ok(true);
                    }
                }
                Ok(false)
            }
        }
    }
}
