//! Decides a delivery's next step, and with it where a message waits. It has all the thresholds for that, and no I/O.
//!
//! A message that cannot be settled waits in the first of these places that takes it:
//!
//! 1. **In the inbox**, as a copy for each handler that has to wait long. The message itself is then acknowledged.
//! 2. **At the broker**, which delivers it again after the delay. Other messages overtake it there.
//! 3. **In the process**, where it keeps its place in its key's order, and a part of the prefetch.

#[cfg(test)]
mod tests;

use std::time::Duration;

use idem::inbox::FirstCopy;

use super::state::{Blocker, CallState, Culprit, Failure, FailureKind, Standing, Wait, WaitReason};

/// If a message's retry delays add up to less than this, it waits in the process, even if there is an inbox.
const SHORT_WAIT: Duration = Duration::from_secs(1);

/// A message that would normally wait in the process goes to the inbox or the broker if it has to wait at least this
/// long.
pub(crate) const LONG_WAIT: Duration = Duration::from_secs(10);

/// How long a blocked call waits before its blocker is checked again.
pub(crate) const RECHECK: Duration = Duration::from_secs(1);

/// The longest pause between the loop's own retries.
pub(crate) const LONGEST_PAUSE: Duration = Duration::from_secs(30);

/// The longest that a waiting message is returned to the broker for, to make room for others.
const LONGEST_POSTPONEMENT: Duration = Duration::from_mins(5);

/// All that the next step depends on, besides the states of the calls.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Facts {
    /// Whether the message has passed its consumer's concurrency limit, rate limit and pause at least once.
    pub(crate) was_admitted: bool,
    pub(crate) inbox: Inbox,
    /// Whether a key's later messages may overtake a copy whose handler failed with `RowNotFound`.
    pub(crate) overtakes_missing_rows: bool,
    pub(crate) order: Order,
    /// One more than the message's known failures.
    pub(crate) attempt: u32,
    /// The time since the message first had to wait in this process.
    pub(crate) waited: Duration,
    /// The time since the message was sent.
    pub(crate) age: Duration,
    /// Whether the message's last wait was [held](Delay::is_held).
    pub(crate) was_held: bool,
    /// The threshold for returning a waiting message to the broker. It is [`LONG_WAIT`], except in the simulation.
    pub(crate) long_wait: Duration,
}

/// What the inbox can do for a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Inbox {
    /// The consumer has no inbox.
    None,
    /// The inbox may store copies of the message.
    Available,
    /// The delivery has already tried to store this round's copies. If the inbox refused one, because it is full or
    /// unreachable, that call waits at the broker or in the process.
    Tried,
    /// The message is itself a copy from the inbox.
    IsSource,
}

/// A message's place in an order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    /// The consumer has no order, or the message has no key.
    None,
    /// The later messages of the key wait for this message.
    InLane,
    /// The message arrived before an earlier version of its aggregate, and has let the later messages of its key pass.
    LeftLane,
}

/// The queue of copies that wait in the inbox for one handler and one key. Lanes of handlers that no process has are
/// never looked up.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Lane<'a> {
    pub(crate) handler: &'a str,
    pub(crate) standing: Standing,
    pub(crate) first: FirstCopy,
}

/// Which of a lane's earlier copies go before a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Precedence {
    None,
    Always,
    /// Only the copies whose message was not also routed to the call's handler, because the handlers of one message are
    /// independent of each other.
    UnlessRoutedToBoth,
}

/// What a delivery does next. A `call` is an index into the states.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// Wait for a concurrency permit, and call the handlers that are due.
    Call,
    /// Store a copy in the inbox for each of these calls, and then decide again.
    Park(Vec<(usize, Wait)>),
    /// Return the message, which is a copy, to the inbox. `wait` is derived from the call with the index `call`.
    ReturnToInbox {
        call: usize,
        wait: Wait,
        /// Whether the call's failure may be due to an outage.
        is_in_doubt: bool,
    },
    /// Return the message to the broker for the time `best`, or for no less than `least`. If the broker can do neither,
    /// sleep instead.
    ReturnToBroker {
        delay: Delay,
        least: Duration,
        best: Duration,
    },
    /// Keep the message in the process, and call the handlers again after the delay.
    Sleep(Delay),
    /// Store the missing dead letters, and then acknowledge the message. This call's error is the reason.
    DeadLetter { call: usize },
    /// Acknowledge the message. A handler that is still [paused](Blocker::Paused) first gets it as a dead letter that is
    /// marked for replay.
    Acknowledge,
}

/// A wait of the whole message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Delay {
    /// The call that the message waits for.
    pub(crate) call: usize,
    pub(crate) cause: Cause,
    pub(crate) after: Duration,
    /// Whether the wait makes the consumer unhealthy at once.
    pub(crate) is_held: bool,
    /// Whether the wait is deliberate, and so does not count towards a stall.
    pub(crate) is_expected: bool,
}

/// Why a whole message waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// A call failed with an outage, or is blocked and cannot move to the inbox. Other messages would fare no better,
    /// so the consumer starts none during the delay.
    Outage,
    /// An operator has paused a handler, and only the process can keep the message for it.
    Pause,
    /// A handler failed with a transient error. Only this cause uses up an attempt.
    Error,
    /// A handler failed, and only other messages can show whether that is an outage.
    Undecided,
    /// A concurrent delivery has the message, or the outcome of an external call is still unknown.
    InFlight,
    /// An earlier version of the aggregate is missing. That version may be queued behind this message, so this message
    /// gives up its place in its key's order.
    Early,
}

/// Decides what to do with a message whose handlers' calls are in these states.
pub(crate) fn next(calls: &[CallState], facts: &Facts) -> Step {
    // A message without handlers also goes through `Step::Call` once, so that it is not acknowledged while the consumer
    // is paused.
    if !facts.was_admitted || calls.contains(&CallState::Due) {
        return Step::Call;
    }
    let Some(delay) = delay(calls, facts) else {
        return settle(calls);
    };
    let in_inbox = match facts.inbox {
        Inbox::IsSource => return_to_inbox(calls, facts, delay),
        Inbox::Available => park(calls, facts),
        Inbox::None | Inbox::Tried => None,
    };
    in_inbox
        .or_else(|| return_to_broker(delay, facts))
        .unwrap_or(Step::Sleep(delay))
}

/// Decides whether a call waits for the copies that one handler has of its message's key. `position` is that of the call's
/// own copy, if it comes from the inbox.
pub(crate) fn precedence(caller: &str, position: Option<i64>, lane: &Lane<'_>) -> Precedence {
    if lane.handler == caller {
        // A new message waits behind its handler's copies. A copy does not, because the inbox delivers only the first
        // copy of a lane.
        return match position {
            Some(_) => Precedence::None,
            None => Precedence::Always,
        };
    }
    // Compare only the first rows of the two lanes. A lane can have an older row behind its first one, if a transaction
    // committed late, and comparing those could make two lanes wait for each other.
    let is_later = position.is_some_and(|own| own < lane.first.position);
    // Do not wait for a copy that found a row missing, because this call may be the one that writes the row. A copy
    // that waits for an earlier version needs no check here, since it has left its lane.
    if is_later || lane.first.is_row_missing || lane.standing != Standing::Running {
        Precedence::None
    } else {
        Precedence::UnlessRoutedToBoth
    }
}

/// Chooses the last step once no call has to wait: a dead letter if any call is dead, and otherwise the
/// acknowledgement.
fn settle(calls: &[CallState]) -> Step {
    let dead = |is_stored| calls.iter().rposition(|call| *call == CallState::Dead { is_stored });
    match dead(false).or(dead(true)) {
        Some(call) => Step::DeadLetter { call },
        None => Step::Acknowledge,
    }
}

/// Combines the waits of all calls into one delay for the message. Returns `None` if no call has to wait.
fn delay(calls: &[CallState], facts: &Facts) -> Option<Delay> {
    let longest = |causes: &[Cause]| {
        let waits = calls.iter().enumerate().filter_map(|(call, state)| {
            let (cause, after) = own_delay(*state, facts)?;
            if causes.contains(&cause) {
                Some((call, after))
            } else {
                None
            }
        });
        waits.max_by_key(|(_, after)| *after)
    };
    // Outages and pauses take priority. An outage's delay also stops other messages, so another handler's longer retry
    // delay must not prolong it.
    if let Some((call, after)) = longest(&[Cause::Outage, Cause::Pause]) {
        let has_outage = longest(&[Cause::Outage]).is_some();
        return Some(Delay {
            call,
            cause: if has_outage { Cause::Outage } else { Cause::Pause },
            after,
            is_held: true,
            is_expected: false,
        });
    }
    // The first of these causes that any call has becomes the message's cause. `Early` is last, because the message may
    // give up its place in its key's order only if no other handler needs that place.
    let causes = [Cause::Error, Cause::Undecided, Cause::InFlight, Cause::Early];
    let (cause, (call, _)) = causes.iter().find_map(|cause| Some((*cause, longest(&[*cause])?)))?;
    // Wait for the longest delay of any call, because the broker cannot remember a separate delay for each handler.
    let (_, after) = longest(&causes)?;
    Some(Delay {
        call,
        cause,
        after,
        is_held: cause == Cause::Undecided && facts.was_held,
        is_expected: match cause {
            Cause::Error => true,
            Cause::Undecided => false,
            // `InFlight` and `Early` use up no attempt, so short waits could repeat forever. Count those towards a
            // stall.
            _ => after >= facts.long_wait,
        },
    })
}

/// Returns why and for how long one call keeps its message from being settled, or `None` if it does not.
fn own_delay(call: CallState, facts: &Facts) -> Option<(Cause, Duration)> {
    match call {
        // Without an inbox, a paused handler gets the message as a dead letter that is marked for replay, so nothing
        // waits. Dead letters keep no place in a key's order, so this is not done for an ordered message.
        CallState::Blocked(Blocker::Paused) if facts.inbox == Inbox::None && facts.order == Order::None => None,
        CallState::Blocked(Blocker::Paused) => Some((Cause::Pause, RECHECK)),
        CallState::Blocked(_) => Some((Cause::Outage, RECHECK)),
        CallState::Failed(Failure { kind, after, .. }) => {
            let cause = match kind {
                FailureKind::Error => Cause::Error,
                FailureKind::Outage => Cause::Outage,
                FailureKind::Undecided => Cause::Undecided,
                FailureKind::InFlight => Cause::InFlight,
                FailureKind::Early => Cause::Early,
            };
            Some((cause, after))
        }
        CallState::Due | CallState::Parked | CallState::Done | CallState::Dead { .. } => None,
    }
}

/// Sends a copy back to the inbox, however short its wait is. Functions that share a `consumer` share one copy, which
/// gets the strictest of their waits.
fn return_to_inbox(calls: &[CallState], facts: &Facts, delay: Delay) -> Option<Step> {
    let (call, wait) = waits(calls, facts).max_by_key(|(_, wait)| (wait.holds_key, wait.after))?;
    Some(Step::ReturnToInbox {
        call,
        wait,
        is_in_doubt: delay.cause == Cause::Undecided || calls[call] == CallState::Blocked(Blocker::LookupFailed),
    })
}

/// Chooses the calls that should wait in the inbox. Returns `None` if there are none.
fn park(calls: &[CallState], facts: &Facts) -> Option<Step> {
    let copies: Vec<_> = waits(calls, facts)
        .filter(|(call, wait)| belongs_in_inbox(calls[*call], *wait, facts))
        .collect();
    if copies.is_empty() {
        None
    } else {
        Some(Step::Park(copies))
    }
}

/// Whether a call should wait in the inbox. It stays in the process instead if other messages would meet the same
/// obstacle, or if its wait is short.
fn belongs_in_inbox(call: CallState, wait: Wait, facts: &Facts) -> bool {
    let CallState::Failed(failure) = call else {
        // A blocked call moves to the inbox, unless the inbox could not be read, in which case the insert would fail
        // too.
        return call != CallState::Blocked(Blocker::LookupFailed);
    };
    // Move the call out of the way at once, because the message that it waits for may be queued behind it.
    if !wait.holds_key {
        return true;
    }
    let is_database = failure.culprit == Culprit::Database;
    match wait.reason {
        WaitReason::Outage => !is_database,
        WaitReason::InFlight => wait.after >= LONG_WAIT,
        _ => {
            if is_database {
                wait.after >= LONG_WAIT
            } else {
                wait.after.saturating_add(facts.waited) >= SHORT_WAIT
            }
        }
    }
}

/// Returns the index of each blocked or failed call, and how its copy would wait in the inbox.
fn waits(calls: &[CallState], facts: &Facts) -> impl Iterator<Item = (usize, Wait)> {
    calls.iter().enumerate().filter_map(|(call, state)| match *state {
        CallState::Blocked(blocker) => Some((call, wait_of_blocked(blocker, facts))),
        CallState::Failed(failure) => Some((call, wait_of_failed(failure, facts))),
        _ => None,
    })
}

fn wait_of_blocked(blocker: Blocker, facts: &Facts) -> Wait {
    let is_copy = facts.inbox == Inbox::IsSource;
    let after = match blocker {
        // The copy is woken when the other handler's first copy changes. It polls only for rarer changes, such as a
        // pause, and does so less often as it ages.
        Blocker::OtherHandler if is_copy => (facts.age / 4).clamp(RECHECK, LONGEST_PAUSE),
        Blocker::LookupFailed => RECHECK,
        // Give the copy no delay, so that a call that was never made runs before the calls that failed.
        _ => Duration::ZERO,
    };
    Wait {
        reason: match blocker {
            Blocker::EarlierCopy | Blocker::OtherHandler => WaitReason::Behind,
            Blocker::LookupFailed | Blocker::Outage => WaitReason::Outage,
            Blocker::Paused => WaitReason::Ready,
        },
        after,
        attempt: facts.attempt,
        holds_key: true,
    }
}

fn wait_of_failed(failure: Failure, facts: &Facts) -> Wait {
    let is_row_missing = failure.culprit == Culprit::MissingRow;
    let is_overtaken = failure.kind == FailureKind::Early || (is_row_missing && facts.overtakes_missing_rows);
    // Check for a missing row first: the circuit breaker mistakes many missing rows for an outage.
    let reason = if is_row_missing {
        WaitReason::MissingRow
    } else {
        match failure.kind {
            FailureKind::Error => WaitReason::Failed,
            FailureKind::Outage | FailureKind::Undecided => WaitReason::Outage,
            FailureKind::InFlight => WaitReason::InFlight,
            FailureKind::Early => WaitReason::Early,
        }
    };
    Wait {
        reason,
        after: failure.after,
        attempt: facts
            .attempt
            .saturating_add(u32::from(failure.kind == FailureKind::Error)),
        holds_key: !is_overtaken,
    }
}

/// Decides whether the message waits at the broker, and for how long. The broker counts each return as a delivery, so a
/// wait for an outage or for a concurrent delivery goes there only if it is long.
fn return_to_broker(delay: Delay, facts: &Facts) -> Option<Step> {
    // Keep an ordered message in the process, because the later messages of its key would overtake it at the broker.
    if facts.order == Order::InLane && delay.cause != Cause::Early {
        return None;
    }
    let after = delay.after;
    let long = facts.long_wait;
    // A message that is returned to free its prefetch slot stays away for longer than it has waited so far. Brokers
    // deliver a due message before a new one, so it would otherwise take the slot that the next returned message frees.
    let to_make_room = facts.waited.saturating_mul(2).min(LONGEST_POSTPONEMENT).max(after);
    // The loop's own pauses are shorter than this, so a longer one is a provider's `Retry-After`.
    let is_retry_after = after > long.saturating_add(2 * LONGEST_PAUSE);
    let (least, best) = match delay.cause {
        Cause::Undecided if delay.is_held => (after, to_make_room),
        Cause::Error | Cause::Undecided | Cause::Early => (after, after),
        Cause::Outage if is_retry_after => (after, after),
        // A shorter delay is acceptable here: if the message comes back too soon, its call only reports how much longer
        // to wait.
        Cause::InFlight if after.max(facts.waited) >= long => (after.min(long / 10), to_make_room),
        Cause::Outage | Cause::InFlight | Cause::Pause => return None,
    };
    // Make a retry without a delay in this process, without going through the broker.
    if least.is_zero() {
        return None;
    }
    Some(Step::ReturnToBroker { delay, least, best })
}
