//! Judges a snapshot of a consumer's waiting work. It has every rule for that, and no state or I/O.

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::time::Duration;

use idem::health::thresholds::OUTAGE;
use idem::health::{Attention, Condition};
use idem::internal::duration::write;
use idem::internal::timeout_remedy;
use tokio::time::Instant;

use crate::health::wait::{Wait, Why, system_time};
use crate::log::shown;

/// All that waits in one of a consumer's loops.
pub(super) struct Snapshot {
    pub(super) now: Instant,
    pub(super) stall_after: Duration,
    pub(super) is_inbox: bool,
    pub(super) last_settled: Option<Instant>,
    /// One wait for each message in the process.
    pub(super) messages: Vec<Wait>,
    /// The waits of whole handlers, of the service's running calls, and of messages that are elsewhere.
    pub(super) others: Vec<Wait>,
}

/// The fields of the same names in [`Health`](crate::Health).
#[derive(Default)]
pub(super) struct Verdict {
    pub(super) stall: Option<Condition>,
    pub(super) wait: Option<Condition>,
}

/// Like [`judge`], but also gives each condition its reason without the errors of handlers.
pub(super) fn judge_for_all(mut facts: Snapshot) -> Verdict {
    let mut verdict = judge(&facts);
    if verdict.stall.is_none() && verdict.wait.is_none() {
        return verdict;
    }
    for wait in facts.messages.iter_mut().chain(&mut facts.others) {
        if let Some(open) = wait.open_error.take() {
            wait.error = open;
        }
    }
    let open = judge(&facts);
    for (condition, open) in [(&mut verdict.stall, open.stall), (&mut verdict.wait, open.wait)] {
        if let Some(condition) = condition {
            condition.set_open_reason(open.map_or_default(|open| open.reason));
        }
    }
    verdict
}

/// Finds the most basic reason why the consumer is unhealthy, and the most important wait that leaves it healthy.
pub(super) fn judge(facts: &Snapshot) -> Verdict {
    let mut found = Vec::new();
    found.extend(
        facts
            .all(Why::Fault)
            .map(|wait| condition(&wait.error, wait.since, None)),
    );
    found.extend(facts.all(Why::Outage).filter_map(|wait| facts.outage(wait)));
    found.extend(facts.all(Why::OwnCalls).filter_map(|wait| facts.stuck_handler(wait)));
    found.extend(facts.overdue_message());
    found.extend(facts.blocked_key());
    found.extend(facts.all(Why::Doubt).filter_map(|wait| facts.failures(wait)));
    found.extend(facts.all(Why::Backlog).filter_map(|wait| facts.backlog(wait)));
    found.extend(facts.all(Why::Place).filter_map(|wait| facts.crowded_handler(wait)));
    // Failures are no second problem beside a stall of their handler or of the whole consumer, which is usually their outage.
    let failures = facts.all(Why::Failures).filter_map(|wait| facts.failures(wait));
    for failures in failures.chain(facts.all(Why::Errors).filter_map(errors)) {
        if found
            .iter()
            .all(|other| other.handler.is_some() && other.consumer != failures.consumer)
        {
            found.push(failures);
        }
    }

    let stall = found.iter().find(|found| found.attention.is_none()).cloned();
    let named = found.into_iter().find(|found| found.attention.is_some());
    let wait = named.or_else(|| facts.long_wait());
    Verdict { stall, wait }
}

impl Snapshot {
    fn outage(&self, wait: &Wait) -> Option<Condition> {
        if self.now < wait.until || self.now - wait.since < OUTAGE.min(self.stall_after) {
            return None;
        }
        let mut stall = condition(&wait.error, wait.since, Some(wait));
        if let Some(handler) = wait.handler {
            stall.reason = format!("`{handler}` waits for an outage to end: {}", with_remedy(&wait.error));
            stall.is_outage = true;
        }
        Some(stall)
    }

    /// Judges failures that have gone on without a success. The time after the next result was due does not count,
    /// because another process may have finished the messages.
    fn failures(&self, wait: &Wait) -> Option<Condition> {
        if wait.until.min(self.now) - wait.since < self.stall_after {
            return None;
        }
        if wait.why == Why::Doubt {
            return Some(condition(
                &format!("no delivery succeeds: {}", with_remedy(&wait.error)),
                wait.since,
                None,
            ));
        }
        let what = format!("`{}` gets nothing done", wait.handler?);
        let remedy = "Its failures look like an outage, so they do not count as attempts. Fix their cause, or raise \
            its `timeout`.";
        Some(named(wait, &what, &wait.error, remedy))
    }

    fn stuck_handler(&self, wait: &Wait) -> Option<Condition> {
        if !self.is_long_ago(wait.until) {
            return None;
        }
        let reason = format!(
            "`{}` is stuck: its messages are waiting, and none of its calls is finishing ({} running, the oldest for \
             {}){}",
            wait.handler?,
            self.calls_of(wait).count(),
            rounded(self.now - self.calls_of(wait).next()?.since),
            self.obstacle(wait),
        );
        Some(condition(&reason, wait.since, Some(wait)))
    }

    /// Judges a handler that gets no place. That is a stall, unless the timeout of a long call is going to free one.
    fn crowded_handler(&self, wait: &Wait) -> Option<Condition> {
        if !self.is_long_ago(wait.until) {
            return None;
        }
        let name = wait.handler?;
        let is_holder = |call: &&Wait| call.consumer != wait.consumer && self.lasts(call) && self.is_in_time(call);
        let holders = self.all(Why::Call).filter(is_holder);
        let Some(call) = holders.max_by_key(|call| self.calls_of(call).count()) else {
            let reason = format!("no progress: the messages of `{name}` are waiting for a free slot");
            return Some(condition(&reason, wait.since, None));
        };
        let holder = call.handler?;
        let cause = format!(
            "long calls hold all the slots, and `{holder}` has {}",
            self.calls_of(call).count()
        );
        let remedy = format!("Leave slots for the other handlers with `limit_of({holder}, …)`.");
        Some(named(wait, &format!("`{name}` gets no place"), &cause, &remedy))
    }

    /// Finds a message that is overdue, while no other has been settled.
    fn overdue_message(&self) -> Option<Condition> {
        let idle_since = |wait: &Wait| wait.until.max(self.last_settled.unwrap_or(wait.until));
        let is_overdue = |wait: &&Wait| !wait.is_with_handler() && self.is_long_ago(idle_since(wait));
        let overdue = self.leaders().filter(is_overdue);
        let wait = overdue.max_by_key(|wait| (wait.why, self.now - wait.until))?;
        Some(self.blame("no progress: a message", wait, idle_since(wait)))
    }

    /// Finds a key whose messages are stuck behind their first, even if other keys make progress.
    fn blocked_key(&self) -> Option<Condition> {
        let (wait, followers) = self.long_queues().find(|(wait, _)| !self.is_in_time(wait))?;
        let subject = format!("a backlog of {followers} with the same ordering key is waiting behind a message that");
        Some(self.blame(&subject, wait, wait.since))
    }

    /// Finds out why none of the messages at the broker gets settled.
    fn backlog(&self, backlog: &Wait) -> Option<Condition> {
        if self.leaders().next().is_none() && self.now - backlog.since >= self.stall_after / 2 {
            let source = if self.is_inbox { "inbox" } else { "broker" };
            let reason = format!("the {source} is not delivering any messages");
            return Some(condition(&reason, backlog.since, None));
        }
        if !self.is_long_ago(backlog.since) {
            return None;
        }
        if self.leaders().any(|wait| self.is_in_time(wait)) {
            return self.full_prefetch();
        }
        // A wait for a routed handler's place is judged with that handler.
        let is_suspect = |wait: &&Wait| wait.why > Why::Place || !wait.is_with_handler();
        let wait = self.leaders().filter(is_suspect).max_by_key(|wait| wait.why)?;
        Some(self.blame("other messages are waiting behind a message that", wait, backlog.since))
    }

    /// Names the longest queue, if most messages in the process only wait for long calls of their keys.
    fn full_prefetch(&self) -> Option<Condition> {
        let queues = || self.long_queues().filter(|(wait, _)| self.is_in_time(wait));
        if queues().map(|(_, followers)| followers).sum::<usize>() <= self.messages.len() / 2 {
            return None;
        }
        let (wait, followers) = queues().max_by_key(|(_, followers)| *followers)?;
        let what = format!("a long call of `{}` keeps other ordering keys waiting", wait.handler?);
        let key = String::from_utf8_lossy(wait.key.as_ref()?).escape_debug().to_string();
        let cause = format!(
            "{followers} later messages with the ordering key `{}` fill the prefetch",
            shown(&key)
        );
        let remedy =
            "Give long jobs their own ordering keys, route the handler with `on_lagging`, or raise the prefetch.";
        Some(named(wait, &what, &cause, remedy))
    }

    /// Describes the oldest long wait, which needs nobody.
    fn long_wait(&self) -> Option<Condition> {
        let long = self.leaders().filter(|wait| wait.why > Why::Place && self.lasts(wait));
        if let Some(wait) = long.min_by_key(|wait| wait.since) {
            return Some(self.blame("a message", wait, wait.since));
        }
        let is_long = |wait: &&Wait| wait.until > self.now && self.lasts(wait);
        let wait = self.all(Why::Retry).find(is_long)?;
        let place = if self.is_inbox { "in the inbox" } else { "at the broker" };
        let reason = format!("a message is waiting {place}: {}", wait.error);
        Some(condition(&reason, wait.since, None))
    }

    /// Returns each message that holds up its key for long, with the number of messages behind it.
    fn long_queues(&self) -> impl Iterator<Item = (&Wait, usize)> {
        let mut followers = HashMap::new();
        for wait in self.messages.iter().filter(|wait| wait.why == Why::Key) {
            *followers.entry(wait.key.as_ref()).or_insert(0) += 1;
        }
        // A message that waits for its first place is not to blame: the consumer is just busy.
        self.leaders()
            .filter(|wait| wait.key.is_some() && self.lasts(wait) && (wait.why > Why::Place || !wait.error.is_empty()))
            .filter_map(move |wait| Some((wait, *followers.get(&wait.key.as_ref())?)))
    }

    /// Returns the messages that are not waiting for an earlier message of their key.
    fn leaders(&self) -> impl Iterator<Item = &Wait> {
        self.messages.iter().filter(|wait| wait.why != Why::Key)
    }

    fn all(&self, why: Why) -> impl Iterator<Item = &Wait> {
        self.others.iter().filter(move |wait| wait.why == why)
    }

    fn calls_of(&self, wait: &Wait) -> impl Iterator<Item = &Wait> {
        self.all(Why::Call).filter(|call| call.consumer == wait.consumer)
    }

    /// Continues a sentence about a handler with what keeps its calls from ending, if that is known.
    fn obstacle(&self, wait: &Wait) -> String {
        let obstacle = self.calls_of(wait).find_map(|call| call.obstacle.as_ref());
        obstacle.map_or_default(|obstacle| format!("; {obstacle}"))
    }

    fn is_long_ago(&self, time: Instant) -> bool {
        self.now - time >= self.stall_after
    }

    /// Whether the wait has been long, or will have been when its retry is due.
    fn lasts(&self, wait: &Wait) -> bool {
        self.is_long_ago(wait.since) || wait.why == Why::Retry && wait.until - wait.since >= self.stall_after
    }

    /// Whether a timeout or a rate explains the wait. A retry's delay does not excuse holding up other messages.
    fn is_in_time(&self, wait: &Wait) -> bool {
        wait.why != Why::Retry && wait.until > self.now
    }

    /// Completes a sentence about a message with what that message is doing.
    fn blame(&self, subject: &str, wait: &Wait, since: Instant) -> Condition {
        let left = wait.until - self.now;
        let handler = if wait.why == Why::Call { wait.handler } else { None };
        let doing = match (wait.why, handler) {
            (_, Some(handler)) => &format!("is still in its handler, `{handler}`{}", self.obstacle(wait)),
            (Why::Call, _) => "is still in its handler",
            (Why::Retry, _) if left.as_secs() > 0 => &format!("will be retried in {}", rounded(left)),
            (Why::Retry, _) => "is being retried repeatedly",
            (Why::Settlement, _) => "is waiting for its dead letter to be stored, or to be acknowledged",
            _ => "is waiting for a free slot",
        };
        let label = if wait.error.is_empty() { "" } else { "; last error: " };
        let reason = format!("{subject} {doing}{label}{}", wait.error);
        condition(&reason, since, handler.and(Some(wait)))
    }
}

/// Names a handler whose messages keep failing, and use up their attempts.
fn errors(wait: &Wait) -> Option<Condition> {
    let what = format!("`{}` gets nothing done", wait.handler?);
    let remedy = "Its messages become dead letters when their attempts are used up. Fix its error, and pause it meanwhile \
        with `idem pause --handler`.";
    Some(named(wait, &what, &wait.error, remedy))
}

/// `wait` is given if the condition only concerns its handler.
fn condition(reason: &str, since: Instant, wait: Option<&Wait>) -> Condition {
    let Some(wait) = wait else {
        return Condition::new(reason, system_time(since));
    };
    let mut condition = Condition::new(with_consumer(reason, wait), system_time(since));
    condition.handler = wait.handler.map(str::to_owned);
    condition.consumer = wait.consumer.map(str::to_owned);
    condition
}

/// Describes a wait that needs a person, and leaves the consumer healthy. Only `cause` may quote a message.
fn named(wait: &Wait, what: &str, cause: &str, remedy: &str) -> Condition {
    let mut condition = condition(&format!("{what}: {cause}"), wait.since, Some(wait));
    condition.attention = Some(Attention::new(with_consumer(what, wait), remedy));
    condition
}

/// Adds the handler's `consumer` to a text that has its function's name, if the two differ.
fn with_consumer(text: &str, wait: &Wait) -> String {
    match wait.consumer {
        Some(consumer) if wait.consumer != wait.handler => format!("{text}; commands call this handler `{consumer}`"),
        _ => text.to_owned(),
    }
}

fn with_remedy(error: &str) -> String {
    timeout_remedy(error).map_or_else(|| error.to_owned(), |remedy| format!("{error}; {remedy}"))
}

fn rounded(time: Duration) -> String {
    write(Duration::from_secs(time.as_secs()))
}
