//! Decides whether a *timer*, a delayed message with an ordering key, may start once the earlier messages of its key have been
//! taken from the inbox.
//!
//! It waits for the same copies as any other message, and also for one that misses a row. Unlike other messages, it waits
//! before it is handed to its handlers, so that it can still be cancelled.

use std::sync::Arc;

use idem::Received;
use idem::internal::TimerWait;

use crate::brokers::TimerCheck;
use crate::delivery::decide::{Lane, Precedence, timer_precedence};
use crate::delivery::shared::ServiceParts;
use crate::delivery::state::Standing;
use crate::delivery::store::Search;

impl ServiceParts {
    /// Returns `None` without an inbox, where no message waits as a copy.
    pub(crate) fn timer_check(&self) -> Option<TimerCheck> {
        self.inbox.as_ref()?;
        let service = self.clone();
        Some(Arc::new(move |timer, key| {
            let service = service.clone();
            Box::pin(async move { service.wait_of_timer(&timer, &key).await })
        }))
    }

    /// Finds a lane of copies that holds up this timer. It prefers one whose first copy misses a row, because the timer then
    /// has to let later messages pass.
    pub(crate) async fn wait_of_timer(&self, timer: &Received, key: &[u8]) -> Result<Option<TimerWait>, String> {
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
        // A paused handler is waited for if nobody else gets the timer or its copies, as with a saga. If it only listens in
        // on other handlers' messages, a timer that waited would hold those up.
        if lane.standing == Standing::Paused && callers == [lane.handler] {
            return Ok(!self.has_shared_copy(lane, key).await?);
        }
        match timer_precedence(lane) {
            Precedence::None => Ok(false),
            Precedence::Always => Ok(true),
            Precedence::UnlessRoutedToBoth => {
                for caller in callers {
                    if self.is_in_the_way(lane, key, caller, None).await? {
                        return Ok(true);
                    }
                }
                Ok(false)
            }
        }
    }

    /// Whether a lane has a copy of a message that was also routed to another handler.
    async fn has_shared_copy(&self, lane: &Lane<'_>, key: &[u8]) -> Result<bool, String> {
        let mut others = self.replicas.handlers();
        others.remove(lane.handler);
        let search = Search {
            key,
            lane_of: lane.handler,
            first: lane.first.position,
            before: None,
            caller: lane.handler,
            is_in_the_way: &|copy: &Received| others.keys().any(|other| self.replicas.is_routed_to(copy, other)),
        };
        self.store.finds(search).await
    }
}
