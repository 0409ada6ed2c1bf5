//! One event's way to the broker.

use std::time::{Duration, Instant};

use sqlx_core::rt::{sleep, timeout};

use crate::duration;
use crate::outbox::outgoing::Outgoing;
use crate::outbox::publisher::{PublishError, Publisher};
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
pub(super) async fn send(publisher: &impl Publisher, settings: &Settings, mut queued: Queued) -> (Queued, Fate) {
    let (started, mut pause) = (Instant::now(), Duration::from_millis(50));
    let (error, pause) = loop {
        if let Some(error) = unfit(&queued.event, queued.age(), settings.max_age) {
            break (error, None);
        }
        let answer = timeout(settings.timeout, publisher.publish(&queued.event)).await;
        match answer.unwrap_or_else(|_| Err(PublishError::unavailable("it has not confirmed the event in time"))) {
            Ok(()) => {
                trace::confirmed(queued.age());
                return (queued, Fate::Confirmed);
            }
            Err(error @ PublishError::Refused(_)) => {
                (settings.complain)(&error);
                queued.attempts = queued.attempts.saturating_add(1);
                let pause = (queued.attempts < settings.attempts).then(|| settings.pause(queued.attempts));
                break (group::stored(&group::describe(&error)), pause);
            }
            Err(error @ PublishError::Unavailable(_)) => {
                trace::unavailable();
                settings.report_outage(&error);
                if started.elapsed() >= PATIENCE {
                    let pause = Some((queued.age() / 4).min(Duration::from_secs(30)));
                    let error = group::stored(&group::describe(&error));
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
