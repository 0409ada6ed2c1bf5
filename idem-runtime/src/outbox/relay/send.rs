//! One event's way to the broker.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use sqlx_core::rt::{sleep, timeout};

use crate::duration;
use crate::outbox::outgoing::Outgoing;
use crate::outbox::publisher::{PublishError, Publisher};
use crate::outbox::relay::calls::Calls;
use crate::outbox::relay::settings::Settings;
use crate::outbox::trace;
use crate::verdict::group;
use crate::verdict::received::Moment;

/// For this long, an event keeps its place while the broker is unavailable. It then makes room, since the broker may be
/// there for other keys.
const PATIENCE: Duration = Duration::from_secs(5);

/// An event that was read.
pub(super) struct Queued {
    pub(super) event: Outgoing,
    pub(super) position: i64,
    pub(super) key_hash: i64,
    /// Whether it has a block, so it is sent beside its key's lane.
    pub(super) is_blocked: bool,
    /// Whether the later events of its key wait for it.
    pub(super) holds: bool,
    pub(super) attempts: u32,
    pub(super) retried_at: i64,
    /// Every event that may follow it in its lane has a higher position than this.
    pub(super) floor: i64,
    pub(super) due_since: i64,
    /// When it was read, by the database's clock and by this machine's.
    pub(super) read: (i64, Moment),
}

impl Queued {
    fn age(&self) -> Duration {
        let (now, moment) = self.read;
        let waited = now.saturating_sub(self.due_since.max(self.retried_at)).max(0);
        Duration::from_millis(waited.unsigned_abs()).saturating_add(moment.elapsed())
    }

    /// The pause after a failure that counts as no attempt.
    fn rest(&self) -> Duration {
        (self.age() / 4).min(Duration::from_secs(30))
    }
}

/// What has to be recorded of an event.
pub(super) enum Fate {
    Confirmed,
    /// Its block is left of an event that is gone.
    Gone,
    /// It is not due before this time.
    Later(i64),
    /// Without a pause, it is a dead letter.
    Failed {
        error: String,
        pause: Option<Duration>,
    },
}

/// Sends the event, and again for a while if the broker is unavailable.
pub(super) async fn send(
    publisher: &impl Publisher,
    settings: &Settings,
    calls: Arc<Calls>,
    mut queued: Queued,
) -> (Queued, Fate) {
    let (started, mut pause) = (Instant::now(), Duration::from_millis(50));
    let mut tries = Tries {
        publisher,
        calls: &calls,
        timeout: settings.timeout,
        panic: None,
    };
    let (error, pause) = loop {
        if let Some(error) = unfit(&queued.event, queued.age(), settings.max_age) {
            break (error, None);
        }
        match tries.answer(&queued.event).await {
            Ok(()) => {
                trace::confirmed(queued.age());
                return (queued, Fate::Confirmed);
            }
            Err(Failure::Refused(error)) => {
                (settings.complain)(&error);
                queued.attempts = queued.attempts.saturating_add(1);
                let pause = (queued.attempts < settings.attempts).then(|| settings.pause(queued.attempts));
                break (group::stored(&group::describe(&error)), pause);
            }
            Err(Failure::Unproven(error)) => {
                (settings.complain)(&error);
                let pause = settings.pause(queued.attempts.saturating_add(1));
                break (group::stored(&group::describe(&error)), Some(pause.max(queued.rest())));
            }
            Err(Failure::Outage(error)) => {
                trace::unavailable();
                settings.report_outage(&error);
                if started.elapsed() >= PATIENCE {
                    let (error, pause) = (group::stored(&group::describe(&error)), Some(queued.rest()));
                    return (queued, Fate::Failed { error, pause });
                }
            }
        }
        sleep(pause).await;
        pause = (pause * 2).min(Duration::from_secs(1));
    };
    trace::refused(&queued.event, queued.attempts, pause.is_none(), &error);
    (queued, Fate::Failed { error, pause })
}

enum Failure {
    /// It counts as an attempt.
    Refused(PublishError),
    /// A refusal that may have been meant for another event, since this one could not be tried alone.
    Unproven(PublishError),
    Outage(PublishError),
}

/// The calls for one event.
struct Tries<'t, P> {
    publisher: &'t P,
    calls: &'t Calls,
    timeout: Duration,
    /// The number of the latest call at the time of the event's first panic.
    panic: Option<u64>,
}

impl<P: Publisher> Tries<'_, P> {
    async fn answer(&mut self, event: &Outgoing) -> Result<(), Failure> {
        let (calls, isolates) = (self.calls, self.publisher.isolates_refusals());
        let mut called = calls.together(self.publish(event)).await;
        if matches!(called.answer, Err(PublishError::Refused(_))) && !called.was_alone && !isolates {
            called = Box::pin(calls.alone(self.publish(event))).await;
        }
        match called.answer {
            Ok(()) => {
                calls.confirmed(event.topic(), called.number);
                Ok(())
            }
            Err(error @ PublishError::Unavailable(_)) => Err(Failure::Outage(error)),
            Err(error) if called.was_alone || isolates => Err(Failure::Refused(error)),
            Err(error) => Err(Failure::Unproven(error)),
        }
    }

    /// Catches a panic, which would otherwise end each relay that takes over the event. It is the event's fault only if
    /// the publisher has worked between two of its panics.
    async fn publish(&mut self, event: &Outgoing) -> Result<(), PublishError> {
        let (calls, topic) = (self.calls, event.topic());
        let has_worked = self.panic.is_some_and(|panic| calls.has_confirmed_since(topic, panic));
        let call = AssertUnwindSafe(async { self.publisher.publish(event).await }).catch_unwind();
        let panic = match timeout(self.timeout, call).await {
            Ok(Ok(answer)) => return answer,
            Ok(Err(panic)) => panic,
            Err(_) => return Err(PublishError::unavailable("it has not confirmed the event in time")),
        };
        self.panic.get_or_insert_with(|| calls.panicked(topic));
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

fn unfit(event: &Outgoing, age: Duration, max_age: Duration) -> Option<String> {
    if event.headers.is_none() {
        return Some("its column `headers` is not a JSON object of texts; correct it, and retry the event".to_owned());
    }
    (age > max_age).then(|| {
        format!(
            "it has waited for more than {}, so if it was sent before, its receivers may no longer recognise it; find that out, and then retry or discard it",
            duration::write(max_age)
        )
    })
}
