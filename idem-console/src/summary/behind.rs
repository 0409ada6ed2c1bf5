//! Decides whether messages have waited too long behind earlier ones of their keys.

use std::collections::{BTreeMap, BTreeSet};

use idem::Backend;
use idem::health::thresholds::{LAG, SNOOZE};
use idem::inbox::{Filter, Group, State};
use idem::internal::{Obstacle, Pattern};
use idem::replicas::{Handler, Replicas};
use sqlx::Pool;

const NEXT_STEP: &str = "Check what the first message with that ordering key is waiting for, such as a retry or a \
    long call. If the handler is only busy, make it faster, or spread its messages over more keys.";

const NEXT_STEP_AFTER_SNOOZE: &str = "A job with that ordering key keeps snoozing. Find it with `idem inbox list \
    --state snoozed`, and check what it waits for. It must not wait for a later message with its own key.";

/// A queue, and a handler unless the messages name none yet.
type Owner = (String, Option<String>);

/// What the messages wait for that have long been behind.
#[derive(Default)]
pub(crate) struct Causes {
    obstacles: BTreeMap<Owner, BTreeSet<Obstacle>>,
    snoozing: BTreeSet<Owner>,
}

/// The more a cause needs attention, the later it is sorted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    Pause,
    Snooze,
    Other,
}

impl Causes {
    /// Examines the oldest messages of each of these groups that has long been behind.
    pub(crate) async fn read<DB: Backend>(pool: &Pool<DB>, groups: &[Group]) -> Result<Self, idem::Error> {
        let mut causes = Self::default();
        for group in groups {
            let owner = (group.queue.clone(), group.handler.clone());
            if group.has_snoozed {
                causes.snoozing.insert(owner.clone());
            }
            if is_long(group) {
                let filter = Filter::all().reading_at_most(Filter::OVERVIEW_ROWS).queue(&group.queue);
                let filter = filter.handler(group.handler.as_deref().unwrap_or_default());
                let oldest = filter.state(State::Behind).list(pool, 20).await?;
                causes.obstacles.insert(owner, Obstacle::of(pool, &oldest, LAG).await?);
            }
        }
        Ok(causes)
    }

    /// Returns what to do about a group that has been behind for too long. Waiting for a pause never is too long.
    pub(crate) fn next_step(&self, replicas: &Replicas, group: &Group) -> Option<&'static str> {
        if !is_long(group) {
            return None;
        }
        let owner = (group.queue.clone(), group.handler.clone());
        match self.cause(replicas, &owner, &mut BTreeSet::new()) {
            Cause::Pause => None,
            Cause::Snooze => (group.oldest >= SNOOZE).then_some(NEXT_STEP_AFTER_SNOOZE),
            Cause::Other => Some(NEXT_STEP),
        }
    }

    /// Follows the handlers for which the owner's messages wait. `seen` has those that were followed already.
    fn cause(&self, replicas: &Replicas, owner: &Owner, seen: &mut BTreeSet<Owner>) -> Cause {
        let mut worst = None;
        for obstacle in self.obstacles.get(owner).into_iter().flatten() {
            let cause = match obstacle {
                Obstacle::Snooze => Cause::Snooze,
                Obstacle::Other => Cause::Other,
                Obstacle::Handler(handler) if replicas.is_paused(&owner.0, Some(handler)) => Cause::Pause,
                Obstacle::Handler(handler) => {
                    let holder = (owner.0.clone(), Some(handler.clone()));
                    if self.snoozing.contains(&holder) {
                        Cause::Snooze
                    } else if seen.insert(holder.clone()) {
                        self.cause(replicas, &holder, seen)
                    } else {
                        // Its cause already counts.
                        Cause::Pause
                    }
                }
            };
            worst = worst.max(Some(cause));
        }
        worst.unwrap_or(Cause::Other)
    }
}

pub(crate) fn is_long(group: &Group) -> bool {
    group.state == State::Behind && group.oldest >= LAG
}

/// Whether this handler's messages are meant to wait, because it lags, is paused or has a rate.
pub(crate) fn is_meant_to_wait(replicas: &Replicas, queue: &str, handler: &str) -> bool {
    let lags = handlers(replicas, queue).any(|own| own.consumer == handler && own.is_lagging);
    let mut activities = replicas.live().flat_map(|process| &process.report.handlers);
    let has_rate = activities.any(|own| own.handler == handler && own.settings.contains_key("rate"));
    lags || has_rate || replicas.is_paused(queue, Some(handler))
}

/// Whether a message of this type has handlers, and all of them are meant to wait.
pub(super) fn is_type_meant_to_wait(replicas: &Replicas, queue: &str, topic: &str) -> bool {
    let is_routed = |handler: &&Handler| handler.patterns.iter().any(|text| Pattern::new(text).matches(topic));
    let mut routed = handlers(replicas, queue).filter(is_routed).peekable();
    routed.peek().is_some() && routed.all(|handler| is_meant_to_wait(replicas, queue, &handler.consumer))
}

fn handlers<'r>(replicas: &'r Replicas, queue: &str) -> impl Iterator<Item = &'r Handler> {
    let consumers = replicas.live().flat_map(|process| &process.consumers);
    consumers
        .filter(move |consumer| consumer.name == queue)
        .flat_map(|consumer| &consumer.handlers)
}
