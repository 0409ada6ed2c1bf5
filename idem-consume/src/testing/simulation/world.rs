//! The messages, the faults, and a database whose handler does what each message says.

use std::fmt::Display;
use std::future::pending;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use idem::failures::{Culprit, Reason};
use idem::{Received, Verdict};
use sqlx::Postgres;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::ledger::Ledger;
use crate::delivery::handler::{Aborted, Judged};
use crate::delivery::settlement::Letters;
use crate::message::Message;

pub(super) const PERMITS: usize = 4;
pub(super) const PREFETCH: usize = 12;
pub(super) const BUDGET: usize = 4000;
pub(super) const LARGEST: usize = 1000;
pub(super) const FAULTS_END: Duration = Duration::from_mins(15);
/// How long a provider takes to settle a call whose outcome is unknown.
pub(super) const SUSPENSION: Duration = Duration::from_hours(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    BrokerDown,
    /// Connections that exist at this time never answer again.
    BrokerSilent,
    /// Connections that exist at this time answer, but never deliver again.
    BrokerWithholds,
    AcknowledgementsLost,
    DatabaseDown,
    /// The loop's requests at this time are never answered. Handlers freeze until the end.
    DatabaseSilent,
    Pause,
    Restart,
    // The rest only happen to a service.
    /// The provider that the handler `mail` calls is away.
    MailDown,
    InboxFull,
    /// What is stored for a handler is committed, but reported as an error.
    AnswersLost,
    /// An operator has paused one handler.
    HandlerPaused,
    /// Another version runs, which has other handlers.
    Deploy,
    /// The process does not know what its replicas do.
    ReportsFail,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Good,
    /// Fails slowly, and succeeds at its third attempt.
    Flaky,
    Poison,
    /// Has to wait for a provider.
    Suspended,
}

pub(super) struct Stored {
    pub(super) kind: Kind,
    pub(super) key: u8,
    pub(super) size: usize,
    pub(super) published: Instant,
    pub(super) due: Instant,
    pub(super) attempt: u32,
    /// The connection that has the message.
    pub(super) holder: Option<u64>,
    /// When the broker last delivered the message.
    pub(super) delivered: Instant,
    /// Whether the message has taken effect, or is a dead letter. A service has its [`Ledger`] instead.
    is_done: bool,
    pub(super) is_acknowledged: bool,
}

#[derive(Clone)]
pub(super) struct World(Arc<Mutex<State>>, pub(super) Arc<Notify>);

pub(super) struct State {
    pub(super) start: Instant,
    pub(super) is_ordered: bool,
    pub(super) messages: Vec<Stored>,
    /// The longest delay for which the broker takes a message back.
    pub(super) longest_delay: Duration,
    /// Set if the consumer is part of a service.
    pub(super) service: Option<Ledger>,
    pub(super) faults: Vec<(Fault, Range<Instant>)>,
    pub(super) connections: u64,
    pub(super) held_bytes: usize,
    pub(super) last_acknowledged: Instant,
    /// The numbers of the messages that are in the handler, and whether each counts as having failed before.
    running: Vec<(usize, bool)>,
    /// How many redeliveries have succeeded since any call last failed.
    recovered: usize,
    pub(super) violation: Option<String>,
    /// All that the loop has done to the world, with the times.
    pub(super) trace: Vec<String>,
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        use Fault::*;
        const FAULTS: [Fault; 8] = [
            BrokerDown,
            BrokerSilent,
            BrokerWithholds,
            AcknowledgementsLost,
            DatabaseDown,
            DatabaseSilent,
            Pause,
            Restart,
        ];
        let (mut random, start) = (fastrand::Rng::with_seed(seed), Instant::now());
        let (is_ordered, suspended) = (seed % 2 == 1, [0, 0, 2, 30][random.usize(..4)]);
        let mut published = start;
        let message = |_| {
            // Messages come in bursts.
            if random.u8(..10) == 0 {
                published = (published + Duration::from_secs(random.u64(..100))).min(start + FAULTS_END);
            }
            Stored {
                kind: match random.u8(..100) {
                    ..10 => Kind::Flaky,
                    10..15 => Kind::Poison,
                    share if share < 15 + suspended => Kind::Suspended,
                    _ => Kind::Good,
                },
                key: random.u8(..8),
                size: if random.bool() { LARGEST } else { 10 },
                published,
                due: published,
                delivered: published,
                attempt: 1,
                holder: None,
                is_done: false,
                is_acknowledged: false,
            }
        };
        let messages = (0..100).map(message).collect();
        let fault = |_| {
            let (kind, from) = (FAULTS[random.usize(..8)], Duration::from_secs(random.u64(1..660)));
            let seconds = if kind == Restart { 30 } else { random.u64(1..240) };
            (kind, start + from..start + from + Duration::from_secs(seconds))
        };
        let state = State {
            faults: (0..6).map(fault).collect(),
            start,
            is_ordered,
            messages,
            connections: 0,
            held_bytes: 0,
            last_acknowledged: start,
            running: Vec::new(),
            recovered: 0,
            violation: None,
            trace: Vec::new(),
            longest_delay: Duration::MAX,
            service: None,
        };
        Self(Arc::new(Mutex::new(state)), Arc::default())
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for the next time that this fault begins.
    pub(super) fn next(&self, fault: Fault) -> impl Future<Output = ()> + use<> {
        let (state, now) = (self.state(), Instant::now());
        let coming = state
            .faults
            .iter()
            .filter(|(kind, time)| *kind == fault && time.start > now);
        let begins = coming.map(|(_, time)| time.start).min();
        async move {
            match begins {
                Some(begins) => sleep_until(begins).await,
                None => pending().await,
            }
        }
    }

    pub(super) async fn handle(self, message: Message<Postgres>) -> Result<Judged, Aborted> {
        let (number, attempt) = (number_of(&message), message.delivery_count());
        let is_catching_up = self.state().recovered >= PERMITS;
        let _running = Running::start(&self, number, attempt > 1 && !is_catching_up);
        let kind = self.state().messages[number].kind;
        sleep(Duration::from_millis(if kind == Kind::Flaky { 3000 } else { 100 })).await;
        while self.state().has(Fault::DatabaseSilent) {
            sleep(Duration::from_secs(1)).await;
        }
        let mut state = self.state();
        let suspension = (state.start + SUSPENSION).saturating_duration_since(Instant::now());
        let again = |after, reason| Verdict::Redeliver { after, reason };
        let verdict = match kind {
            _ if state.has(Fault::DatabaseDown) => again(Duration::from_secs(5), Reason::Outage),
            Kind::Flaky if attempt < 3 && !state.messages[number].is_done => {
                again(Duration::from_secs(2), Reason::Failed)
            }
            Kind::Suspended if !suspension.is_zero() => again(suspension, Reason::InFlight),
            Kind::Poison => Verdict::DeadLetter {
                reason: Reason::Permanent,
            },
            _ => {
                state.finish(number);
                Verdict::Acknowledge { reason: Reason::Done }
            }
        };
        state.recovered = match verdict.reason() {
            Reason::Done => state.recovered + usize::from(attempt > 1),
            _ => 0,
        };
        state.record(format!("call {number}, attempt {attempt}: {verdict:?}"));
        let error = verdict.reason().to_string();
        Ok(Judged {
            verdict,
            error,
            culprit: Culprit::Other,
        })
    }
}

/// A payload starts with its message's number.
pub(super) fn number_of(received: &Received) -> usize {
    received.payload()[0].into()
}

impl Letters for World {
    fn put<'a>(
        &'a self,
        consumer: &'a str,
        received: &'a Received,
        reason: &'a str,
    ) -> BoxFuture<'a, Result<(), idem::Error>> {
        Box::pin(async move {
            self.probe().await?;
            let number = number_of(received);
            let mut state = self.state();
            state.record(format!("dead letter {number} of {consumer}: {reason}"));
            if state.service.is_some() {
                state.finish_call(number, consumer);
            } else {
                state.finish(number);
            }
            Ok(())
        })
    }

    fn probe(&self) -> BoxFuture<'_, Result<(), idem::Error>> {
        Box::pin(async {
            sleep(Duration::from_secs(1)).await;
            if self.state().has(Fault::DatabaseSilent) {
                pending::<()>().await;
            }
            let away = idem::error::LetterError::Decode("the database is away".to_owned());
            (!self.state().has(Fault::DatabaseDown))
                .then_some(())
                .ok_or(away.into())
        })
    }
}

impl State {
    pub(super) fn has(&self, fault: Fault) -> bool {
        self.has_had(fault, Instant::now())
    }

    pub(super) fn has_had(&self, fault: Fault, since: Instant) -> bool {
        let overlaps = |time: &Range<Instant>| time.start <= Instant::now() && since < time.end;
        self.faults.iter().any(|(kind, time)| *kind == fault && overlaps(time))
    }

    /// The time and the faults, in seconds.
    pub(super) fn story(&self) -> String {
        let second = |time: Instant| (time - self.start).as_secs();
        let faults = self
            .faults
            .iter()
            .map(|(kind, time)| (second(time.start)..second(time.end), kind));
        format!("at {}, with {:?}", second(Instant::now()), faults.collect::<Vec<_>>())
    }

    pub(super) fn record(&mut self, event: impl Display) {
        let time = self.start.elapsed().as_millis();
        self.trace.push(format!("{time} {event}"));
    }

    pub(super) fn require(&mut self, holds: bool, violation: impl FnOnce() -> String) {
        if !holds {
            self.violation.get_or_insert_with(violation);
        }
    }

    /// Whether the broker may forget the message.
    pub(super) fn may_forget(&self, number: usize) -> bool {
        let message = &self.messages[number];
        let Some(ledger) = &self.service else {
            return message.is_done;
        };
        let has_met_other_version = self.faults.iter().any(|(fault, time)| {
            *fault == Fault::Deploy && time.contains(&message.delivered) && time.contains(&Instant::now())
        });
        ledger.has_kept(number, has_met_other_version)
    }

    fn finish(&mut self, number: usize) {
        let key = self.messages[number].key;
        let overtakes = self.messages[..number].iter().any(|it| it.key == key && !it.is_done);
        self.require(!(self.is_ordered && overtakes), || {
            format!("message {number} is out of order")
        });
        self.messages[number].is_done = true;
    }

    /// Since when a good message has waited, and none has been acknowledged.
    pub(super) fn idle_since(&self) -> Option<Instant> {
        let waiting = self
            .messages
            .iter()
            .find(|it| it.kind == Kind::Good && !it.is_acknowledged);
        waiting.map(|message| message.published.max(self.last_acknowledged))
    }

    pub(super) fn has_suspended(&self) -> bool {
        self.messages.iter().any(|message| message.kind == Kind::Suspended)
    }

    /// An unfinished suspension excuses the wait of its own messages and, under an order, of all messages after the
    /// first of them. Returns whether the suspension blocks others.
    pub(super) fn check_settled(&self, is_suspension_over: bool) -> Result<bool, String> {
        self.violation.clone().map_or(Ok(()), Err)?;
        let mut unsettled = self.messages.iter().enumerate().filter(|(_, it)| !it.is_acknowledged);
        let is_excused = |message: &Stored| !is_suspension_over && message.kind == Kind::Suspended;
        let found = if self.is_ordered {
            unsettled.next()
        } else {
            unsettled.find(|(_, it)| !is_excused(it))
        };
        match found {
            Some((number, message)) if !is_excused(message) => Err(format!("message {number} is unsettled")),
            Some((_, first)) => {
                let mut keys = vec![first.key];
                Ok(unsettled.any(|(_, it)| {
                    let is_behind = it.holder.is_none() || keys.contains(&it.key);
                    keys.push(it.key);
                    is_behind
                }))
            }
            None => Ok(false),
        }
    }
}

/// A call of the handler, however it ends.
struct Running<'w>(&'w World, (usize, bool));

impl<'w> Running<'w> {
    fn start(world: &'w World, number: usize, has_failed: bool) -> Self {
        let mut state = world.state();
        state.running.push((number, has_failed));
        let (all, failing) = (state.running.len(), state.running.iter().filter(|it| it.1).count());
        state.require(all <= PERMITS && failing <= PERMITS / 2, || {
            format!("{all} deliveries run, of which {failing} have failed before")
        });
        Self(world, (number, has_failed))
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let running = &mut self.0.state().running;
        let index = running.iter().position(|it| *it == self.1);
        index.map(|index| running.remove(index));
    }
}
