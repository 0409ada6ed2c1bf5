//! Sends one event to the broker, and decides from the result whether the event is done, has to be retried, or is given
//! up.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::util::backoff::Backoff;
use crate::util::erased::erased;
use crate::util::sqlx_internals::{sleep, timeout};
use futures_util::FutureExt as _;

use crate::features::outbox::outgoing::Outgoing;
use crate::features::outbox::publisher::PublishError;
use crate::features::outbox::relay::any_publisher::AnyPublisher;
use crate::features::outbox::relay::calls::Calls;
use crate::features::outbox::relay::outages::Outages;
use crate::features::outbox::relay::settings::{STAY, Settings, WINDOW};
use crate::features::outbox::telemetry;
use crate::verdict::group;
use crate::verdict::moment::Moment;
use idem_duration as duration;

/// The pauses between an event's calls while the broker is unavailable.
const OUTAGE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

/// An event in the relay's memory, with what the relay needs to send it in order and to retry it.
pub(super) struct QueuedEvent {
    pub(super) event: Outgoing,
    pub(super) position: i64,
    pub(super) key_hash: i64,
    /// Whether the event has a block: a row of `idem_outbox_blocks`, which postponed it.
    pub(super) is_blocked: bool,
    /// Whether the event was postponed because sending it failed.
    pub(super) is_retry: bool,
    /// Whether the later events of this event's key have to wait for it.
    pub(super) holds: bool,
    pub(super) attempts: u32,
    /// When an operator last retried this event or the one that it waited for, or 0. The event's age counts from then.
    pub(super) retried_at: i64,
    /// A position below all later events of this key. If the key gets blocked, reading resumes from here afterwards.
    pub(super) floor: i64,
    pub(super) due_since: i64,
    /// When the event was read, by the database's clock and by this machine's.
    pub(super) read: (i64, Moment),
    /// How many bytes the event counts towards the relay's memory limit.
    pub(super) bytes: usize,
    /// How many slots for concurrent calls this event holds, out of the limited share that failing events may use.
    pub(super) permits: usize,
}

impl QueuedEvent {
    /// Whether the event waits in its key's in-memory queue (its lane). An event that was postponed, or has
    /// `not_before`, is sent independently of that queue.
    pub(super) fn is_in_lane(&self) -> bool {
        self.holds && !self.is_blocked
    }

    /// Returns the outcome for an event that is postponed during an outage, to free its memory or its slot for a call.
    pub(super) fn postponed(&self, error: String) -> Fate {
        let pause = Some(self.rest());
        Fate::Failed { error, pause }
    }

    fn age(&self) -> Duration {
        let (now, moment) = self.read;
        let waited = now.saturating_sub(self.due_since.max(self.retried_at)).max(0);
        Duration::from_millis(waited.unsigned_abs()).saturating_add(moment.elapsed())
    }

    /// Returns the pause after a failure that does not count as an attempt: a quarter of the event's age, up to 30
    /// seconds.
    fn rest(&self) -> Duration {
        (self.age() / 4).min(Duration::from_secs(30))
    }
}

/// What became of an event that the relay read, which the relay has to record in the database.
pub(super) enum Fate {
    Confirmed,
    /// The event was deleted, and only its row in `idem_outbox_blocks` is left.
    Gone,
    /// The event is not due before this time.
    Later(i64),
    /// The event has failed. Without a pause, it becomes a dead letter.
    Failed {
        error: String,
        pause: Option<Duration>,
    },
}

enum SendError {
    /// A refusal that counts as an attempt.
    Refused(PublishError),
    /// A refusal that may have been meant for another event, since this one could not be tried alone.
    Unproven(PublishError),
    Outage(PublishError),
}

/// What all calls of one relay share.
pub(super) struct Sender<'r> {
    pub(super) publisher: &'r dyn AnyPublisher,
    pub(super) settings: &'r Settings,
    pub(super) calls: Calls,
    pub(super) outages: Arc<Outages>,
}

impl Sender<'_> {
    /// Sends the event, and returns it with the outcome. While the broker is unavailable, it retries for a few seconds.
    pub(super) async fn send(self: Arc<Self>, mut queued: QueuedEvent) -> (QueuedEvent, Fate) {
        let started = Instant::now();
        let mut outage_retries = 0;
        let mut lingering = None;
        let settings = self.settings;
        let outages = &self.outages;
        let mut first_panic = None;

        // The loop breaks with an error, and with the pause before the next attempt. No pause means a dead letter.
        let (error, pause) = loop {
            // Give up on an event that cannot be sent at all, such as one that is too old.
            if let Some(error) = unfit(&queued.event, queued.age(), settings.max_age) {
                break (error, None);
            }

            let called = Instant::now();
            let result = self.call(&queued.event, &mut first_panic).await;

            // The broker has answered, so it is not unavailable for all events.
            if !matches!(result, Err(SendError::Outage(_))) {
                outages.end_total();
            }

            match result {
                Ok(()) => {
                    outages.confirmed(queued.event.topic());
                    telemetry::confirmed(queued.age());
                    return (queued, Fate::Confirmed);
                }
                // The broker refused this event, which costs it an attempt. `complain` is the user's error callback.
                Err(SendError::Refused(error)) => {
                    (settings.complain)(&error);
                    let pause = settings.backoff.delay(queued.attempts);
                    queued.attempts = queued.attempts.saturating_add(1);
                    if queued.attempts >= settings.attempts {
                        break (stored(&error), None);
                    }
                    break (stored(&error), Some(pause));
                }
                // The refusal may have been meant for another event that was in flight, so back off without counting
                // it.
                Err(SendError::Unproven(error)) => {
                    (settings.complain)(&error);
                    let pause = settings.backoff.delay(queued.attempts);
                    break (stored(&error), Some(pause.max(queued.rest())));
                }
                Err(SendError::Outage(error)) => {
                    telemetry::unavailable();
                    settings.report_outage(&error);
                    let error = stored(&error);
                    let limit = settings.outage_timeout();

                    // Record the failure, and whether it was slow, like a timeout. The result is how long the topic's
                    // outage has lasted.
                    let outage = outages.failed(queued.event.topic(), &error, called.elapsed() >= limit / 5);
                    // If the outage is long and other events are waiting, let only a few events keep retrying here. The
                    // rest are postponed, which frees their slots for concurrent calls (permits). A first try is
                    // postponed at once, and a retry after a moment, which limits the rate of calls to a broker that is
                    // down.
                    let is_in_the_way = outage >= limit && outages.is_crowded();
                    if is_in_the_way && lingering.is_none() {
                        // Ask to be one of those few. Together, they may hold an eighth of the slots.
                        lingering = outages.linger(queued.permits.max(1), settings.concurrency.min(WINDOW) / 8);
                    }
                    let must_make_room = is_in_the_way && lingering.is_none();
                    let retry_for = if !must_make_room {
                        STAY
                    } else if queued.is_retry {
                        limit / 5
                    } else {
                        Duration::ZERO
                    };
                    if started.elapsed() >= retry_for {
                        let fate = queued.postponed(error);
                        return (queued, fate);
                    }
                }
            }
            sleep(OUTAGE_BACKOFF.delay(outage_retries)).await;
            outage_retries = outage_retries.saturating_add(1);
        };

        // Let the health check know about a repeated refusal, so that it notices a topic that only gets refusals.
        if queued.is_retry && pause.is_some() {
            outages.refused_again(queued.event.topic(), &error);
        }
        telemetry::refused(&queued.event, queued.attempts, pause.is_none(), &error);
        (queued, Fate::Failed { error, pause })
    }

    /// Publishes the event once. If it is refused while other calls are in flight, publishes it again alone, to find
    /// out whether the refusal was meant for it.
    async fn call(&self, event: &Outgoing, first_panic: &mut Option<u64>) -> Result<(), SendError> {
        let calls = &self.calls;
        let isolates = self.publisher.isolates_refusals();
        let mut called = calls.together(self.publish(event, first_panic)).await;
        if matches!(called.result, Err(PublishError::Refused(_))) && !called.was_alone && !isolates {
            called = erased(calls.alone(self.publish(event, first_panic))).await;
        }

        match called.result {
            Ok(()) => {
                calls.confirmed(event.topic(), called.number);
                Ok(())
            }
            Err(error @ PublishError::Unavailable(_)) => Err(SendError::Outage(error)),
            Err(error) if called.was_alone || isolates => Err(SendError::Refused(error)),
            Err(error) => Err(SendError::Unproven(error)),
        }
    }

    /// Calls the publisher with a timeout, and catches a panic, which would otherwise end each relay that takes over
    /// the event. A panic counts as an outage. It counts as a refusal only if this event panicked before, and another
    /// event of its topic was confirmed since. `first_panic` keeps the number of the latest call at the time of the
    /// event's first panic.
    async fn publish(&self, event: &Outgoing, first_panic: &mut Option<u64>) -> Result<(), PublishError> {
        let calls = &self.calls;
        let topic = event.topic();
        let has_worked = first_panic.is_some_and(|panic| calls.has_confirmed_since(topic, panic));
        let call = AssertUnwindSafe(async { self.publisher.publish(event).await }).catch_unwind();
        let panic = match timeout(self.settings.timeout, call).await {
            Ok(Ok(result)) => return result,
            Ok(Err(panic)) => panic,
            Err(_) => return Err(PublishError::unavailable("it has not confirmed the event in time")),
        };
        first_panic.get_or_insert_with(|| calls.panicked(topic));
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref().copied()).unwrap_or("no message");
        let cause = format!("its publisher has panicked: {text}");
        Err(if has_worked {
            PublishError::refused(cause)
        } else {
            PublishError::unavailable(cause)
        })
    }
}

fn stored(error: &PublishError) -> String {
    group::stored(&group::describe(error))
}

/// Returns why the event must become a dead letter without being sent, if it must.
fn unfit(event: &Outgoing, age: Duration, max_age: Duration) -> Option<String> {
    if event.headers.is_none() {
        return Some("its column `headers` is not a JSON object of texts; correct it, and retry the event".to_owned());
    }
    if age <= max_age {
        return None;
    }
    Some(format!(
        "it has waited for more than {}, so if it was sent before, its receivers may no longer recognise it; find that out, and then retry or discard it",
        duration::write(max_age)
    ))
}
