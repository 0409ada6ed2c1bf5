//! The simulation's environment: its messages, its injected faults, and a fake database with a handler that behaves as
//! each message prescribes.

use std::fmt::Display;
use std::future::pending;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use idem::failures::Reason;
use idem::internal::Culprit;
use idem::{Received, Verdict};
use parking_lot::{Mutex, MutexGuard};
use sqlx::Postgres;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::ledger::Ledger;
use crate::delivery::handler::{AbortCause, Judgement};
use crate::delivery::settlement::Letters;
use crate::message::Message;

pub(super) const CONNECTIONS: u32 = 4;
pub(super) const PERMITS: usize = CONNECTIONS as usize;
pub(super) const PREFETCH: usize = 12;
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
    // The faults below are only injected if the consumer is part of a service.
    /// The external API that the handler `mail` calls is down.
    MailDown,
    /// The calls of the handler `mail` do not return.
    MailHangs,
    /// The calls of the handler `mail` fail in a way that may or may not be an outage.
    MailTimesOut,
    InboxFull,
    /// Storing a message for a handler commits, but returns an error.
    AnswersLost,
    /// An operator has paused one handler.
    HandlerPaused,
    /// Another version runs, which has other handlers.
    Deploy,
    /// The process cannot read its replicas' status rows.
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

pub(super) struct StoredMessage {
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
    /// Set if the message was sent with a delay, which has ended when it is `published`.
    pub(super) timer: Option<Timer>,
}

/// How far a message that was sent with a delay has come since it joined its key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Timer {
    /// It holds up the later messages of its key.
    Held,
    /// It lets them pass.
    Yielding,
    Started,
}

#[derive(Clone)]
pub(super) struct World(Arc<Mutex<WorldState>>, pub(super) Arc<Notify>);

pub(super) struct WorldState {
    pub(super) start: Instant,
    pub(super) is_ordered: bool,
    pub(super) messages: Vec<StoredMessage>,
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
    /// Draws a world from the seed: 100 messages with eight keys, and six periods of faults. Odd seeds have an order.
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
        let mut random = fastrand::Rng::with_seed(seed);
        let start = Instant::now();
        let is_ordered = seed % 2 == 1;
        let suspended_percent = [0, 0, 2, 30][random.usize(..4)];
        let mut published = start;
        let message = |_| {
            // Messages come in bursts.
            if random.u8(..10) == 0 {
                published = (published + Duration::from_secs(random.u64(..100))).min(start + FAULTS_END);
            }
            StoredMessage {
                kind: match random.u8(..100) {
                    ..10 => Kind::Flaky,
                    10..15 => Kind::Poison,
                    share if share < 15 + suspended_percent => Kind::Suspended,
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
                timer: None,
            }
        };
        let messages = (0..100).map(message).collect();
        let fault = |_| {
            let kind = FAULTS[random.usize(..8)];
            let from = Duration::from_secs(random.u64(1..660));
            let seconds = if kind == Restart { 30 } else { random.u64(1..240) };
            (kind, start + from..start + from + Duration::from_secs(seconds))
        };
        let state = WorldState {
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

    pub(super) fn state(&self) -> MutexGuard<'_, WorldState> {
        self.0.lock()
    }

    /// Waits for the next time that this fault begins.
    pub(super) fn next(&self, fault: Fault) -> impl Future<Output = ()> + use<> {
        let state = self.state();
        let now = Instant::now();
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

    /// The plain consumer's handler. Its result depends on the message's kind, and on the current faults.
    pub(super) async fn handle(self, message: Message<Postgres>) -> Result<Judgement, AbortCause> {
        let number = number_of(&message);
        let attempt = message.delivery_count();

        // Check the concurrency limits. Messages that have failed before get half of the permits, unless `PERMITS` of
        // them have succeeded since the last failure, which `recovered` counts.
        let is_catching_up = self.state().recovered >= PERMITS;
        let _running = RunningCall::start(&self, number, attempt > 1 && !is_catching_up);

        // Take some time, and hang for as long as the database is silent.
        let kind = self.state().messages[number].kind;
        sleep(Duration::from_millis(if kind == Kind::Flaky { 3000 } else { 100 })).await;
        while self.state().has(Fault::DatabaseSilent) {
            sleep(Duration::from_secs(1)).await;
        }

        let mut state = self.state();
        let suspension = (state.start + SUSPENSION).saturating_duration_since(Instant::now());
        let again = |after, reason| Verdict::Redeliver { after, reason };
        let verdict = if state.has(Fault::DatabaseDown) {
            again(Duration::from_secs(5), Reason::Outage)
        } else {
            match kind {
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
            }
        };

        state.recovered = match verdict.reason() {
            Reason::Done => state.recovered + usize::from(attempt > 1),
            _ => 0,
        };
        state.record(format!("call {number}, attempt {attempt}: {verdict:?}"));
        let error = verdict.reason().to_string();
        Ok(Judgement {
            verdict,
            error,
            culprit: Culprit::Other,
            given_up: None,
            asks_for_delay: false,
            open_error: None,
            is_duplicate: false,
        })
    }
}

/// Returns a message's number, which is the first byte of its payload.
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
            if self.state().has(Fault::DatabaseDown) {
                let away = idem::error::LetterError::Decode("the database is away".to_owned());
                return Err(idem::Error::from(away));
            }
            Ok(())
        })
    }
}

impl WorldState {
    pub(super) fn has(&self, fault: Fault) -> bool {
        self.has_had(fault, Instant::now())
    }

    pub(super) fn has_had(&self, fault: Fault, since: Instant) -> bool {
        let overlaps = |time: &Range<Instant>| time.start <= Instant::now() && since < time.end;
        self.faults.iter().any(|(kind, time)| *kind == fault && overlaps(time))
    }

    /// Describes the current time and the periods of all faults, in seconds since the start.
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

    /// Whether the message may be acknowledged without being lost.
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
        let overtakes = self.messages[..number]
            .iter()
            .any(|earlier| earlier.key == key && !earlier.is_done);
        self.require(!(self.is_ordered && overtakes), || {
            format!("message {number} is out of order")
        });
        self.messages[number].is_done = true;
    }

    /// The time since which a good message has been waiting without any message being acknowledged. `None` if no good
    /// message waits. In a service, a message that is in a handler does not wait, because a long call is no stall.
    pub(super) fn idle_since(&self) -> Option<Instant> {
        let is_in_handler = |number| {
            self.service
                .as_ref()
                .is_some_and(|ledger| ledger.in_handler.contains(&number))
        };
        let mut messages = self.messages.iter().enumerate();
        let (_, waiting) = messages.find(|(number, message)| {
            let is_waiting = !message.is_acknowledged && !is_in_handler(*number) && !self.waits_for_timer(*number);
            message.kind == Kind::Good && is_waiting && message.timer.is_none()
        })?;
        Some(waiting.published.max(self.last_acknowledged))
    }

    pub(super) fn has_suspended(&self) -> bool {
        self.messages.iter().any(|message| message.kind == Kind::Suspended)
    }

    /// Fails if a message is unsettled without an excuse. Until the suspension is over, suspended messages are excused
    /// and, under an order, so are all messages after the first of them. Returns whether suspended messages block
    /// others.
    pub(super) fn check_settled(&self, is_suspension_over: bool) -> Result<bool, String> {
        self.violation.clone().map_or(Ok(()), Err)?;
        let mut unsettled = self
            .messages
            .iter()
            .enumerate()
            .filter(|(_, message)| !message.is_acknowledged);
        let is_excused = |message: &StoredMessage| !is_suspension_over && message.kind == Kind::Suspended;
        let found = if self.is_ordered {
            unsettled.next()
        } else {
            unsettled.find(|(_, message)| !is_excused(message))
        };
        match found {
            Some((number, message)) if !is_excused(message) => Err(format!("message {number} is unsettled")),
            Some((_, first)) => {
                // With an order, the first unsettled message is suspended. A later one is blocked if the broker has not
                // delivered it, or if an earlier unsettled message has its key.
                let mut keys = vec![first.key];
                Ok(unsettled.any(|(_, message)| {
                    let is_behind = message.holder.is_none() || keys.contains(&message.key);
                    keys.push(message.key);
                    is_behind
                }))
            }
            None => Ok(false),
        }
    }
}

/// Lists a call of the handler as running until it is dropped, to check the concurrency limits.
struct RunningCall<'w> {
    world: &'w World,
    number: usize,
    has_failed: bool,
}

impl<'w> RunningCall<'w> {
    fn start(world: &'w World, number: usize, has_failed: bool) -> Self {
        let mut state = world.state();
        state.running.push((number, has_failed));
        let all = state.running.len();
        let failing = state.running.iter().filter(|(_, has_failed)| *has_failed).count();
        state.require(all <= PERMITS && failing <= PERMITS / 2, || {
            format!("{all} deliveries run, of which {failing} have failed before")
        });
        Self {
            world,
            number,
            has_failed,
        }
    }
}

impl Drop for RunningCall<'_> {
    fn drop(&mut self) {
        let running = &mut self.world.state().running;
        if let Some(index) = running.iter().position(|call| *call == (self.number, self.has_failed)) {
            running.remove(index);
        }
    }
}
