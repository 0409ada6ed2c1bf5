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

/// A message whose retries take less than this in all stays in the process, even if there is an inbox.
const SHORT_WAIT: Duration = Duration::from_secs(1);

/// From this length on, a wait is worth leaving the process for, even if it would normally stay there.
pub(crate) const LONG_WAIT: Duration = Duration::from_secs(10);

/// After how long a blocked call is looked at again.
pub(crate) const RECHECK: Duration = Duration::from_secs(1);

/// The longest pause between the loop's own retries.
pub(crate) const LONGEST_PAUSE: Duration = Duration::from_secs(30);

/// The longest that a waiting message is returned to the broker for, to make room for others.
const LONGEST_POSTPONEMENT: Duration = Duration::from_mins(5);

/// All that the next step depends on, besides the states of the calls.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Facts {
    /// Whether the message has been through its consumer's limit, rate and pause at least once.
    pub(crate) was_admitted: bool,
    pub(crate) inbox: Inbox,
    /// Whether the consumer lets a key's messages overtake a copy that has found a row missing.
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
    /// [`LONG_WAIT`], as far as it returns messages to the broker. Only the simulation sets another time.
    pub(crate) long_wait: Duration,
}

/// What the inbox can do for a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Inbox {
    /// The consumer has none.
    None,
    /// It may take copies.
    Available,
    /// It has been offered this round's copies. Those that it has refused, because it is full or away, wait without it.
    Tried,
    /// The message is itself a copy from the inbox.
    IsSource,
}

/// A message's place in an order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    /// The consumer has no order, or the message has no key.
    None,
    /// The later messages of its key wait for it.
    InLane,
    /// It has come too early, and has let them pass.
    LeftLane,
}

/// The copies that one handler has of a key. A handler that no process has is never asked about.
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
    /// Those whose message was not routed to the call's handler too. The handlers of one message are independent.
    UnlessRoutedToBoth,
}

/// What a delivery does next. A `call` is an index into the states.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// Wait for a place in the limit, and call the handlers that are due.
    Call,
    /// Store a copy in the inbox for each of these calls, and then decide again.
    Park(Vec<(usize, Wait)>),
    /// Give a copy back to the inbox, to wait as this call has to.
    ReturnToInbox {
        call: usize,
        wait: Wait,
        /// Whether the call may have met an outage.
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
    /// Whether the wait makes the health false at once.
    pub(crate) is_held: bool,
    /// Whether the wait is deliberate, and so does not count towards a stall.
    pub(crate) is_expected: bool,
}

/// Why a whole message waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// A call has met an outage, or is blocked and cannot be parked. Other messages would fare no better, so the consumer
    /// starts none during the delay.
    Outage,
    /// An operator has paused a handler, and only the process can keep the message for it.
    Pause,
    /// This uses up an attempt.
    Error,
    Undecided,
    InFlight,
    /// The earlier version may be behind this one in its lane, so the message leaves the lane.
    Early,
}

/// Decides what to do with a message whose handlers' calls are in these states.
pub(crate) fn next(calls: &[CallState], facts: &Facts) -> Step {
    // Even a message without handlers is admitted, so that a pause holds for it.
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
        // The inbox only delivers the first copy of a lane.
        return match position {
            Some(_) => Precedence::None,
            None => Precedence::Always,
        };
    }
    // A lane can have an old row behind its first one, if a transaction has committed late. Comparing only the first rows
    // keeps two lanes from waiting for each other.
    let is_later = position.is_some_and(|own| own < lane.first.position);
    // This call may be the one that writes the missing row. A copy that waits for a version has left its lane.
    if is_later || lane.first.is_row_missing || lane.standing != Standing::Running {
        Precedence::None
    } else {
        Precedence::UnlessRoutedToBoth
    }
}

/// The last step of a message for which no call has to wait.
fn settle(calls: &[CallState]) -> Step {
    let dead = |is_stored| calls.iter().rposition(|call| *call == CallState::Dead { is_stored });
    match dead(false).or(dead(true)) {
        Some(call) => Step::DeadLetter { call },
        None => Step::Acknowledge,
    }
}

/// The one delay that serves all calls that have to wait, if any have to.
fn delay(calls: &[CallState], facts: &Facts) -> Option<Delay> {
    let longest = |causes: &[Cause]| {
        let waits = calls.iter().enumerate().filter_map(|(call, state)| {
            let (cause, after) = own_delay(*state, facts)?;
            causes.contains(&cause).then_some((call, after))
        });
        waits.max_by_key(|(_, after)| *after)
    };
    // These come first. An outage's delay also stops other messages, so no failure's delay prolongs it.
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
    // The first of these that applies counts. An early version is last, because it may only leave its lane if no other
    // handler needs its place there.
    let causes = [Cause::Error, Cause::Undecided, Cause::InFlight, Cause::Early];
    let (cause, (call, _)) = causes.iter().find_map(|cause| Some((*cause, longest(&[*cause])?)))?;
    // The broker remembers no handler's own delay, so the message waits for the longest.
    let (_, after) = longest(&causes)?;
    Some(Delay {
        call,
        cause,
        after,
        is_held: cause == Cause::Undecided && facts.was_held,
        is_expected: match cause {
            Cause::Error => true,
            Cause::Undecided => false,
            // These use no attempt, so short ones could be repeated forever.
            _ => after >= facts.long_wait,
        },
    })
}

/// Why and for how long one call keeps its message from being settled.
fn own_delay(call: CallState, facts: &Facts) -> Option<(Cause, Duration)> {
    match call {
        // A marked dead letter takes the call over. It has no place in an order, so it will not do for a message with one.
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

/// A copy always waits in the inbox, however short the wait is. Functions that share a `consumer` share one copy, which
/// waits as strictly as any of them has to.
fn return_to_inbox(calls: &[CallState], facts: &Facts, delay: Delay) -> Option<Step> {
    let (call, wait) = waits(calls, facts).max_by_key(|(_, wait)| (wait.holds_key, wait.after))?;
    Some(Step::ReturnToInbox {
        call,
        wait,
        is_in_doubt: delay.cause == Cause::Undecided || calls[call] == CallState::Blocked(Blocker::LookupFailed),
    })
}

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

/// A message stays in the process for as long as other messages would meet the same obstacle, or it is about to be
/// finished anyway.
fn belongs_in_inbox(call: CallState, wait: Wait, facts: &Facts) -> bool {
    let CallState::Failed(failure) = call else {
        // An inbox that cannot be read would not take a copy either.
        return call != CallState::Blocked(Blocker::LookupFailed);
    };
    // What this call waits for may be behind it in its lane.
    if !wait.holds_key {
        return true;
    }
    let is_database = failure.culprit == Culprit::Database;
    match wait.reason {
        WaitReason::Outage => !is_database,
        WaitReason::InFlight => wait.after >= LONG_WAIT,
        _ if is_database => wait.after >= LONG_WAIT,
        _ => wait.after.saturating_add(facts.waited) >= SHORT_WAIT,
    }
}

/// How each call that has to wait would do so in the inbox.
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
        // The copy is woken when the other handler's lane moves. It only has to look by itself for rarer changes, such as
        // a pause, and does so less often as it ages.
        Blocker::OtherHandler if is_copy => (facts.age / 4).clamp(RECHECK, LONGEST_PAUSE),
        Blocker::LookupFailed => RECHECK,
        // A call that was not made stays due, so that it comes before those that have failed.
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
    Wait {
        reason: match failure.kind {
            // The circuit breaker takes many missing rows for an outage, which they are not.
            _ if is_row_missing => WaitReason::MissingRow,
            FailureKind::Error => WaitReason::Failed,
            FailureKind::Outage | FailureKind::Undecided => WaitReason::Outage,
            FailureKind::InFlight => WaitReason::InFlight,
            FailureKind::Early => WaitReason::Early,
        },
        after: failure.after,
        attempt: facts
            .attempt
            .saturating_add(u32::from(failure.kind == FailureKind::Error)),
        holds_key: !is_overtaken,
    }
}

/// The broker counts each return as a delivery, so an outage or a wait for another delivery only goes there if it is long.
fn return_to_broker(delay: Delay, facts: &Facts) -> Option<Step> {
    // The later messages of its key would overtake it at the broker.
    if facts.order == Order::InLane && delay.cause != Cause::Early {
        return None;
    }
    let after = delay.after;
    let long = facts.long_wait;
    // Brokers deliver a message that is due before a new one. So a message that makes room stays away for longer than it
    // has waited. Otherwise it would take the room that the next one makes.
    let to_make_room = facts.waited.saturating_mul(2).min(LONGEST_POSTPONEMENT).max(after);
    // The loop's own pauses are shorter than this, so a longer one is a provider's `Retry-After`.
    let is_retry_after = after > long.saturating_add(2 * LONGEST_PAUSE);
    let (least, best) = match delay.cause {
        Cause::Undecided if delay.is_held => (after, to_make_room),
        Cause::Error | Cause::Undecided | Cause::Early => (after, after),
        Cause::Outage if is_retry_after => (after, after),
        // A call that comes too soon only says how much longer to wait.
        Cause::InFlight if after.max(facts.waited) >= long => (after.min(long / 10), to_make_room),
        Cause::Outage | Cause::InFlight | Cause::Pause => return None,
    };
    // A retry without a delay is made at once, here.
    if least.is_zero() {
        return None;
    }
    Some(Step::ReturnToBroker { delay, least, best })
}
