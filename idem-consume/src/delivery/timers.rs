//! Decides whether a *timer*, a delayed message with an ordering key, may start once the earlier messages of its key have been
//! taken from the inbox.
//!
//! It waits for the same copies as any other message, and also for one that misses a row. Unlike other messages, it waits
//! before it is handed to its handlers, so that it can still be cancelled. It also waits for the copies that the service's
//! other consumers have stored before its time, such as a payment from a broker.

use futures_util::future::BoxFuture;
use idem::internal::{AwaitedHandler, Feed, TimerWait};

use crate::brokers::{Timer, TimerRules};
use crate::delivery::decide::{Lane, Precedence, timer_precedence};
use crate::delivery::shared::{OrderedConsumer, ServiceParts};
use crate::delivery::state::Standing;

impl TimerRules for ServiceParts {
    fn wait<'a>(&'a self, timer: Timer<'a>) -> BoxFuture<'a, Result<Option<TimerWait>, String>> {
        Box::pin(self.wait_of_timer(timer))
    }

    fn awaited_handlers(&self) -> Vec<AwaitedHandler> {
        let mut awaited = Vec::new();
        for source in self.sources_of_copies() {
            for (consumer, standing) in source.replicas.handlers() {
                if standing != Standing::Lagging {
                    awaited.push(AwaitedHandler {
                        queue: source.consumer.clone(),
                        consumer,
                        is_paused: standing == Standing::Paused,
                    });
                }
            }
        }
        awaited
    }

    fn inboxes(&self) -> Vec<String> {
        let inboxes = self.ordered_consumers().filter(|consumer| consumer.reads_inbox);
        inboxes.map(|inbox| inbox.parts.consumer.clone()).collect()
    }

    fn feed(&self) -> Option<&Feed> {
        self.feed.as_ref()
    }
}

impl ServiceParts {
    fn ordered_consumers(&self) -> impl Iterator<Item = &OrderedConsumer> {
        self.ordered_consumers.get().into_iter().flatten()
    }

    /// Returns the consumers whose copies this one's timers wait for, beginning with itself.
    fn sources_of_copies(&self) -> Vec<&Self> {
        let mut sources = vec![self];
        for other in self.ordered_consumers() {
            if other.parts.consumer != self.consumer {
                sources.push(&other.parts);
            }
        }
        sources.retain(|source| source.inbox.is_some());
        sources
    }

    /// Finds a lane of copies that holds up this timer. It prefers one whose first copy misses a row, because the timer then
    /// has to let later messages pass.
    pub(crate) async fn wait_of_timer(&self, timer: Timer<'_>) -> Result<Option<TimerWait>, String> {
        let mut found = None;
        for source in self.sources_of_copies() {
            match self.wait_for_copies_of(source, timer).await? {
                Some(wait) if wait.first.is_row_missing => return Ok(Some(wait)),
                wait => found = found.or(wait),
            }
        }
        Ok(found)
    }

    async fn wait_for_copies_of(&self, source: &Self, timer: Timer<'_>) -> Result<Option<TimerWait>, String> {
        let standings = source.replicas.handlers();
        let mut lanes = source.lanes(&standings, timer.key, timer.message).await?;
        // The timer's own consumer has only taken earlier messages from its lane, but another one goes on after its time.
        lanes.retain(|lane| source.consumer == self.consumer || lane.first.waits_from <= timer.time);
        if lanes.is_empty() {
            return Ok(None);
        }
        lanes.sort_by_key(|lane| !lane.first.is_row_missing);

        let mut callers: Vec<String> = self.replicas.handlers().into_keys().collect();
        callers.retain(|handler| self.replicas.is_routed_to(timer.message, handler));
        let has_foreign_caller = callers.iter().any(|caller| !standings.contains_key(caller));
        for mut lane in lanes {
            lane.gets_message = callers.iter().any(|caller| caller == lane.handler);
            // A paused handler of the timer is waited for if it has its types to itself, as a saga does. Otherwise the timer would
            // hold up messages whose other handlers may pass that one.
            let is_saga = lane.gets_message && !self.replicas.shares_a_type(lane.handler);
            let has_to_wait = match timer_precedence(&lane) {
                Precedence::None => is_saga && lane.standing == Standing::Paused,
                Precedence::Always => true,
                Precedence::UnlessRoutedToBoth => {
                    has_foreign_caller || source.is_in_the_way_of_any(&lane, timer.key, &callers).await?
                }
            };
            if has_to_wait {
                return Ok(Some(TimerWait {
                    handler: lane.handler.to_owned(),
                    first: lane.first,
                    waits_if_paused: is_saga || !lane.gets_message,
                }));
            }
        }
        Ok(None)
    }

    /// Whether the lane has a message that one of these handlers has not got too.
    async fn is_in_the_way_of_any(&self, lane: &Lane<'_>, key: &[u8], callers: &[String]) -> Result<bool, String> {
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
