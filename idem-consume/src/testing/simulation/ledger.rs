//! Records what each handler of the simulated service does with each message, and checks that no message is lost or
//! reordered.

mod alarms;
mod slow_calls;
mod transactions;

use std::collections::BTreeMap;
use std::time::Duration;

use idem::Verdict;
use idem::failures::Reason;
use idem::internal::{Culprit, FirstCopy};
use tokio::time::Instant;

use crate::delivery::result::LaggingCall;
use crate::delivery::state::WaitReason;

pub(super) const BILL: &str = "bill";
/// The handler that calls an external API, which has outages of its own.
pub(super) const MAIL: &str = "mail";
/// The handler that takes batches. A message may join a batch before the previous message of its key is acknowledged.
pub(super) const STATS: &str = "stats";
/// The handler that only the other version of the program has, during a simulated deploy.
pub(super) const AUDIT: &str = "audit";

/// A message's type.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Topic {
    Paid,
    Refunded,
    Viewed,
    Ignored,
    /// Only the other version has a route for it.
    Audited,
}

impl Topic {
    pub(super) fn handlers(self) -> &'static [&'static str] {
        match self {
            Self::Paid => &[BILL, MAIL],
            Self::Refunded => &[BILL],
            Self::Viewed => &[STATS],
            Self::Ignored | Self::Audited => &[],
        }
    }

    pub(super) fn is_audited(self) -> bool {
        matches!(self, Self::Paid | Self::Audited)
    }
}

/// The service's database.
#[allow(clippy::struct_excessive_bools, reason = "they are independent settings")]
pub(super) struct Ledger {
    pub(super) has_inbox: bool,
    pub(super) overtakes_missing_rows: bool,
    /// The handlers that are routed with `on_lagging`.
    pub(super) lagging: Vec<&'static str>,
    /// Whether calls take random times, and the order of each message's handlers is checked.
    has_slow_calls: bool,
    /// The service's timeout for all handlers.
    pub(super) timeout: Option<Duration>,
    /// When a fault of its provider first made `mail` fail.
    mail_fails_since: Option<Instant>,
    /// The handler that [`Fault::HandlerPaused`] is about.
    pub(super) paused: &'static str,
    /// Whether its pause lets other handlers overtake it.
    pub(super) is_pause_overtaken: bool,
    pub(super) topics: Vec<Topic>,
    calls: BTreeMap<(usize, &'static str), Script>,
    /// The number of each call's message, while that call is running.
    pub(super) in_handler: Vec<usize>,
    /// The inbox, by the positions of its rows.
    pub(super) copies: BTreeMap<i64, CopyRow>,
    last_position: i64,
    /// For each key and handler, when a lookup last found that the first waiting message had failed because its query
    /// found no row.
    row_missing_at: BTreeMap<(u8, &'static str), Instant>,
    /// The messages, each with a handler, that were stored for a replay or for the other version of the program.
    /// Neither is simulated, so they stay here.
    pub(super) handed_over: Vec<(usize, String)>,
    /// The messages that became dead letters because they match no route.
    unrouted: Vec<usize>,
}

pub(super) struct CopyRow {
    pub(super) number: usize,
    pub(super) handler: &'static str,
    /// The key of the row's lane. `None` if later messages with that key may overtake this one.
    pub(super) key: Option<Vec<u8>>,
    pub(super) payload: Vec<u8>,
    pub(super) headers: Vec<(String, Vec<u8>)>,
    pub(super) due: Instant,
    pub(super) attempt: u32,
    pub(super) reason: WaitReason,
    /// The call that was running when the row was stored, until the row is delivered.
    pub(super) running_call: Option<LaggingCall>,
    /// The session that has leased the row.
    pub(super) holder: Option<u64>,
}

impl CopyRow {
    pub(super) fn is_in_lane(&self, key: &[u8], handler: &str) -> bool {
        self.key.as_deref() == Some(key) && self.handler == handler
    }
}

/// What one handler does with one message.
#[allow(clippy::struct_excessive_bools, reason = "they are independent")]
struct Script {
    /// The results of the first calls, which are popped from the end.
    failures: Vec<(Verdict, Culprit)>,
    /// The result of every call once `failures` is empty.
    end: Verdict,
    /// Whether the call has failed in a way that lets the later messages of its key go first.
    may_be_overtaken: bool,
    has_failed_for_good: bool,
    was_called: bool,
    /// How long each call takes.
    duration: Duration,
    /// When a call last failed.
    failed_at: Option<Instant>,
    /// When the last call ended.
    ended_at: Option<Instant>,
    /// Whether the message has taken effect for this handler, or is its dead letter.
    is_finished: bool,
}

const DONE: Verdict = Verdict::Acknowledge { reason: Reason::Done };

fn again(milliseconds: u64, reason: Reason) -> Verdict {
    let after = Duration::from_millis(milliseconds);
    Verdict::Redeliver { after, reason }
}

impl Script {
    /// Draws a random script. Its delays lie on both sides of each threshold that decides where a message waits.
    fn random(random: &mut fastrand::Rng) -> Self {
        let mut failures = Vec::new();

        // Add runs of failures, each with a chance of 22%. `again` is a retry after so many milliseconds.
        while random.u8(..100) < 22 {
            let (verdict, culprit, times) = match random.u8(..12) {
                0 => (again(0, Reason::Failed), Culprit::Other, 1),
                1 => (again(400, Reason::Failed), Culprit::Other, 4),
                2 => (again(3000, Reason::Failed), Culprit::Other, 2),
                3 => (again(2000, Reason::Failed), Culprit::Database, 2),
                4 => (again(12_000, Reason::Failed), Culprit::Database, 1),
                5 => (again(2000, Reason::Failed), Culprit::MissingRow, 2),
                6 => (again(1000, Reason::Early), Culprit::Other, 3),
                7 => (again(1000, Reason::InFlight), Culprit::Other, 12),
                8 => (again(15_000, Reason::InFlight), Culprit::Other, 1),
                9 => (again(2000, Reason::Undecided), Culprit::Other, 2),
                10 => (again(1500, Reason::Outage), Culprit::Other, 1),
                _ => {
                    if random.u8(..4) == 0 {
                        (again(80_000, Reason::Outage), Culprit::Other, 1)
                    } else {
                        (again(1000, Reason::Outage), Culprit::MissingRow, 1)
                    }
                }
            };
            failures.extend(std::iter::repeat_n((verdict, culprit), times));
        }

        // After those failures, 4% of the calls fail for good, 3% store their own dead letter, and the rest succeed.
        let end = match random.u8(..100) {
            ..4 => Verdict::DeadLetter {
                reason: Reason::Permanent,
            },
            4..7 => Verdict::Acknowledge {
                reason: Reason::GivenUp,
            },
            _ => DONE,
        };
        Self {
            failures,
            end,
            may_be_overtaken: false,
            has_failed_for_good: false,
            was_called: false,
            duration: Duration::from_millis(100),
            failed_at: None,
            ended_at: None,
            is_finished: false,
        }
    }

    fn succeeds(&self) -> bool {
        self.failures.is_empty() && self.end == DONE
    }
}

impl Ledger {
    pub(super) fn add_copy(&mut self, copy: CopyRow) {
        self.last_position += 1;
        self.copies.insert(self.last_position, copy);
    }

    pub(super) fn first_copy(&mut self, key: &[u8], handler: &str) -> Option<FirstCopy> {
        let (&position, copy) = self.copies.iter().find(|(_, copy)| copy.is_in_lane(key, handler))?;
        let is_row_missing = copy.reason == WaitReason::MissingRow;
        if is_row_missing && let [key] = key {
            self.row_missing_at.insert((*key, copy.handler), Instant::now());
        }
        Some(FirstCopy {
            position,
            waits_from: 0,
            has_failed: !matches!(
                copy.reason,
                WaitReason::Ready | WaitReason::Busy | WaitReason::Behind | WaitReason::Sibling
            ),
            is_row_missing,
        })
    }

    pub(super) fn note_call(&mut self, number: usize, handler: &'static str) {
        self.in_handler.push(number);
        if let Some(call) = self.calls.get_mut(&(number, handler)) {
            call.was_called = true;
        }
    }

    pub(super) fn duration(&self, number: usize, handler: &'static str) -> Duration {
        self.calls[&(number, handler)].duration
    }

    pub(super) fn is_finished(&self, number: usize, handler: &'static str) -> bool {
        self.calls.get(&(number, handler)).is_none_or(|call| call.is_finished)
    }

    /// Whether the next call would succeed.
    pub(super) fn succeeds(&self, number: usize, handler: &'static str) -> bool {
        self.is_finished(number, handler) || self.calls[&(number, handler)].succeeds()
    }

    /// Whether this message still keeps the later messages of its key from reaching the handler.
    fn holds_key(&self, number: usize, handler: &'static str) -> bool {
        let call_of = |handler| self.calls.get(&(number, handler));
        let Some(call) = call_of(handler) else { return false };
        // A handler that has failed for good gets its dead letter only once the message's other handlers have ended
        // too. If one of those lets later messages go first meanwhile, they may reach this handler before the dead
        // letter is stored, which is no violation.
        let mut siblings = self.topics[number].handlers().iter().filter_map(|other| call_of(other));
        let is_letter_late = call.has_failed_for_good && siblings.any(|other| other.may_be_overtaken);
        !call.is_finished && !call.may_be_overtaken && !is_letter_late
    }

    /// Allows the later messages of its key to go before this one.
    pub(super) fn let_overtake(&mut self, number: usize) {
        for (_, call) in self.calls.iter_mut().filter(|((own, _), _)| *own == number) {
            call.may_be_overtaken = true;
        }
    }

    fn is_handed_over(&self, number: usize, handler: &str) -> bool {
        self.handed_over.contains(&(number, handler.to_owned()))
    }

    /// Whether the message may be acknowledged: for each of its handlers, it is finished, waits in the inbox, or was
    /// stored for a replay or for the other version.
    pub(super) fn has_kept(&self, number: usize, has_met_other_version: bool) -> bool {
        let topic = self.topics[number];
        let is_kept_for = |handler: &&'static str| {
            let mut copies = self.copies.values();
            let has_copy = copies.any(|copy| copy.number == number && copy.handler == *handler);
            has_copy || self.is_finished(number, handler) || self.is_handed_over(number, handler)
        };
        let has_reached_audit = self.is_handed_over(number, AUDIT);
        if topic.is_audited() && has_met_other_version && !has_reached_audit {
            return false;
        }
        if topic == Topic::Audited {
            return has_reached_audit || self.unrouted.contains(&number);
        }
        topic.handlers().iter().all(is_kept_for)
    }

    /// Fails unless every handler has had each of its messages, and the inbox is empty.
    pub(super) fn check_drained(&self) -> Result<(), String> {
        for (&(number, handler), call) in &self.calls {
            if !call.is_finished && !self.is_handed_over(number, handler) {
                return Err(format!("message {number} has not reached `{handler}`"));
            }
        }
        match self.copies.values().next() {
            Some(copy) => Err(format!("a copy of message {} is unsettled", copy.number)),
            None => Ok(()),
        }
    }
}
