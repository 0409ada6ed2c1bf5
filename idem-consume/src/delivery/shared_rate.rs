//! A rate that all processes of a service share.
//!
//! Only the process whose *turn* it is starts calls, and its [`Pace`](super::pace::Pace) spaces them. The database keeps the
//! others out until one spacing after the turn's end, so any two starts are that far apart, whoever makes them. A process
//! counts its turn from before it sent the request, so neither a slow answer nor its own clock can prolong it.
//!
//! A turn is as long as the waiting calls need. Its holder renews it without a gap until another process asks, and then asks
//! last. Nothing is reserved in advance, so a process that dies takes only its present turn along.

#[cfg(test)]
mod tests;

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use idem::health::thresholds::OUTAGE;
use idem::internal::backoff::Backoff;
use idem::internal::{RateAnswer, RateRequest};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use crate::delivery::decide::RECHECK;
use crate::delivery::rate::{LATENESS, Rate};
use crate::error::Error;

/// A turn covers the starts of at most this time, so that other processes do not wait long.
const BUSY_TURN: Duration = Duration::from_secs(1);
/// A turn is at least this much longer than its starts need, for the answer to arrive.
const LEAST_SLACK: Duration = Duration::from_millis(40);
/// A later answer counts as a failure.
const MOST_SLACK: Duration = Duration::from_secs(10);
/// Processes that wait for the same turn to end ask at random times within this, so that none of them always loses.
const SCATTER: Duration = Duration::from_millis(20);

/// Sends a request to the database.
pub(crate) type Ask = Box<dyn Fn(RateRequest) -> BoxFuture<'static, Result<RateAnswer, String>> + Send + Sync>;

pub(crate) struct SharedRate {
    pub(crate) rate: Rate,
    /// The least time between two starts in any processes.
    pub(super) spacing: Duration,
    ask: Ask,
    state: Mutex<State>,
}

struct State {
    /// The id of this process's last turn.
    turn: Option<i64>,
    turn_ends: Instant,
    /// How many calls have started in that turn.
    starts: u32,
    slack: Duration,
    /// The request that is under way. It has a task of its own, because cancelling it would cost a connection and a turn.
    pending: Option<Shared<BoxFuture<'static, Reply>>>,
    /// When the last turn of another process that this one had to wait for ends.
    refused_until: Option<Instant>,
    /// Since when the requests have been failing, and the last error.
    failure: Option<(Instant, String)>,
}

#[derive(Clone)]
struct Reply {
    asked_at: Instant,
    answered_at: Instant,
    /// For how long after `asked_at` a granted turn lets calls start.
    length: Duration,
    answer: Result<RateAnswer, String>,
}

impl SharedRate {
    /// Fails if the rate cannot work.
    pub(crate) fn new(rate: Rate, ask: Ask) -> Result<Self, Error> {
        // Calls reach their provider after different delays. Without a margin, one more could arrive within a period.
        let margin = (rate.period / 25).min(Duration::from_secs(1)) + LATENESS;
        let state = State {
            turn: None,
            turn_ends: Instant::now(),
            starts: 0,
            slack: LEAST_SLACK,
            pending: None,
            refused_until: None,
            failure: None,
        };
        Ok(Self {
            rate,
            spacing: rate.spacing()? + margin / rate.starts + Duration::from_nanos(1),
            ask,
            state: Mutex::new(state),
        })
    }

    /// Lets one call start if it is this process's turn, or if the database grants one now. Otherwise returns when to try
    /// again. `waiting` is the number of calls that want to start. Only one of them may call this at a time.
    pub(super) async fn admit(&self, waiting: u32) -> Result<(), Instant> {
        let pending = {
            let mut state = self.state.lock();
            if state.pending.is_none() && state.admit() {
                return Ok(());
            }
            let pending = state.pending.take().unwrap_or_else(|| self.send(&state, waiting));
            state.pending.insert(pending).clone()
        };

        // The caller has a place, which it must not keep while the database hangs.
        let Ok(reply) = timeout(RECHECK, pending).await else {
            return Err(Instant::now() + RECHECK);
        };
        let mut state = self.state.lock();
        state.pending = None;
        let next_try = state.note(reply);
        if state.admit() { Ok(()) } else { Err(next_try) }
    }

    fn send(&self, state: &State, waiting: u32) -> Shared<BoxFuture<'static, Reply>> {
        // Few calls fit into the prefetch, so a process that has used its last turn to the end expects as many again.
        let is_busy = state.turn_ends.elapsed() < self.spacing;
        let expected = waiting.saturating_add(if is_busy { state.starts } else { 0 });
        let further_starts = u128::from(expected.saturating_sub(1)).min(BUSY_TURN.as_nanos() / self.spacing.as_nanos());
        let length = self.spacing * u32::try_from(further_starts).unwrap_or_default() + state.slack;

        // The database's clock has whole milliseconds.
        let gap = self.spacing + LATENESS + Duration::from_millis(1);
        let asked_at = Instant::now();
        let asking = (self.ask)(RateRequest {
            previous: state.turn,
            length: length + gap,
            longest: BUSY_TURN + MOST_SLACK + gap,
        });
        let reply = move |answer| Reply {
            asked_at,
            answered_at: Instant::now(),
            length,
            answer,
        };
        let task = tokio::spawn(async move {
            let answer = timeout(MOST_SLACK, asking).await;
            reply(answer.unwrap_or_else(|_| Err("the database did not respond in time".to_owned())))
        });
        let ended = task.map(move |ended| ended.unwrap_or_else(|error| reply(Err(error.to_string()))));
        ended.boxed().shared()
    }

    /// Until when other processes' turns explain that no call starts here.
    pub(super) fn refused_until(&self) -> Option<Instant> {
        self.state.lock().refused_until
    }

    /// Since when and why the database cannot be asked, if that has lasted.
    pub(super) fn lasting_failure(&self) -> Option<(Instant, String)> {
        let failure = self.state.lock().failure.clone();
        failure.filter(|(since, _)| since.elapsed() >= OUTAGE)
    }
}

impl State {
    fn admit(&mut self) -> bool {
        let is_our_turn = Instant::now() < self.turn_ends;
        self.starts = self.starts.saturating_add(is_our_turn.into());
        is_our_turn
    }

    /// Records a reply, and returns when to ask again if it does not let a call start.
    fn note(&mut self, reply: Reply) -> Instant {
        let answer = match reply.answer {
            Ok(answer) => answer,
            Err(error) => {
                let since = self.failure.take().map_or(reply.asked_at, |(since, _)| since);
                self.failure = Some((since, error));
                return Instant::now() + RECHECK;
            }
        };
        self.failure = None;
        self.slack = ((reply.answered_at - reply.asked_at) * 2).clamp(LEAST_SLACK, MOST_SLACK);
        match answer {
            RateAnswer::Granted { turn } => {
                self.turn = Some(turn);
                self.turn_ends = reply.asked_at + reply.length;
                self.starts = 0;
                Instant::now()
            }
            RateAnswer::Refused { holder, left } => {
                let delay = if self.turn == Some(holder) {
                    SCATTER + self.slack
                } else {
                    Backoff::new(SCATTER, SCATTER).jittered(0).saturating_sub(SCATTER / 2)
                };
                *self.refused_until.insert(reply.answered_at + left + delay)
            }
        }
    }
}
