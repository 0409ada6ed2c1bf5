//! Decides whether messages have waited too long behind earlier ones of their keys.

use idem::health::thresholds::LAG;
use idem::inbox::{Group, State};
use idem::internal::Pattern;
use idem::replicas::{Handler, Replicas};

pub(crate) const NEXT_STEP: &str = "Check what the first message with that key is waiting for, such as a retry or a \
    long call. If the handler is only busy, make it faster, or spread its messages over more keys.";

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
