//! The relay, which sends the outbox's events to a broker, and its builder.
//!
//! | Module | What it does |
//! |---|---|
//! | `task` | Runs the loop, with the notifications and checks beside it. |
//! | `run` | The relay's loop. |
//! | `ranges` | Leases a share of the keys for this relay. |
//! | `read` | Reads events, with cursors that advance as far as the `watermark` allows. |
//! | `fetch` | Limits the bytes that one read loads. |
//! | `lanes` | Queues the events in memory, with one queue (a *lane*) for each key. |
//! | `send` | Publishes one event, and decides its fate. |
//! | `calls` | Finds out which event caused a failure of the publisher. |
//! | `outages`, `share` | Track failing topics, and limit how many concurrent calls those and retries may take. |
//! | `record` | Deletes confirmed events, and writes a *block* (a row of `idem_outbox_blocks`) for each that waits. |
//! | `progress` | Derives the relay's health. |

mod any_publisher;
mod calls;
mod fetch;
mod lanes;
mod outages;
mod progress;
mod ranges;
mod read;
mod record;
mod run;
mod send;
mod settings;
mod share;
mod task;
mod watermark;

use std::error::Error as StdError;
use std::fmt;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::backend::Backend;
use crate::backend::pool::PoolState;
use crate::error::Error;
use crate::features::background::lease::LeaseCheck;
use crate::features::health::Monitor;
use crate::features::outbox::publisher::Publisher;
use crate::features::outbox::relay::settings::{Settings, WINDOW};
use crate::features::outbox::table::Outbox;
use crate::util::backoff::Backoff;

pub use crate::features::outbox::relay::settings::DEFAULT_MAX_AGE;

/// Hands the outbox's events to a [`Publisher`]: each at least once, under its id, and in order per key.
///
/// Run one in any number of processes, all with the same publisher and settings. The relays share the keys, and take
/// over from one that dies. A relay uses one or two connections of the pool at a time. If it has had to queue for one,
/// it keeps that for up to nine times as long. It never holds a transaction open while it publishes.
///
/// # Example
///
/// A service runs a relay for you. Without a service, create one with [`Outbox::relay`], and run it:
///
/// ```no_run
/// # extern crate idem_runtime as idem;
/// use std::time::Duration;
/// use idem::outbox::{Outgoing, PublishError, Publisher};
///
/// // `idem-outbox` has publishers for real brokers.
/// struct Stdout;
///
/// impl Publisher for Stdout {
///     async fn publish(&self, event: &Outgoing) -> Result<(), PublishError> {
///         println!("{} to {}", event.id(), event.topic());
///         Ok(())
///     }
/// }
///
/// # #[cfg(feature = "sqlite")]
/// async fn relay_events(pool: &sqlx::SqlitePool, stop: impl Future<Output = ()> + Send) -> Result<(), idem::Error> {
///     let outbox = idem::Outbox::new(pool);
///     outbox.migrate().await?;
///
///     let relay = outbox
///         .relay(Stdout)
///         .attempts(5)
///         .backoff(Duration::from_secs(1), Duration::from_secs(60))
///         .on_error(|error| eprintln!("relay: {error}"));
///     relay.run(stop).await
/// }
/// # fn main() {}
/// ```
///
/// [`run`](Self::run) outlasts outages of the broker and of the database, and fails only when the pool is closed. An
/// event that the broker refuses is retried with backoff. After its last [attempt](Self::attempts) it becomes a dead
/// letter, and the later events of its key wait until you [retry](Outbox::retry) or [discard](Outbox::discard) it,
/// unless you call [`go_on`](Self::go_on) for its topic.
///
/// # How it works
///
/// Keys fall into 1,024 slots, which relays lease in 16 ranges. A relay reads its ranges in the order of positions,
/// publishes, and deletes what the broker has confirmed. Attempts, backoff and dead letters are rows of
/// `idem_outbox_blocks`, which only the holder of the lease can change. During a long outage, each key with waiting
/// events gets a row there.
///
/// A cursor at the highest position read would skip events that commit late. Without a cursor, each read would pass
/// over all deleted rows that an old snapshot keeps. So the cursor follows a *watermark*: a position that was seen
/// before all transactions then writing to the outbox had ended. PostgreSQL shows those transactions in `pg_locks`. On
/// MySQL, each holds a shared lock on one of two rows. Only a transaction that has itself written to the outbox holds
/// the watermark back.
///
/// Before the relay sends what it has read, it looks at the 1,024 positions behind its cursor. Every few seconds it
/// looks at all of them, for at most a hundredth of its time. An idle relay with postponed events does so every five
/// minutes. It finds something only if positions have gone back, as after `TRUNCATE … RESTART IDENTITY`, or if someone
/// has written to the tables by hand. It then reads again from the first position.
///
/// # If something fails
///
/// | If | Then |
/// |---|---|
/// | a relay loses its lease while it publishes | Both relays send the same ids. First occurrences stay in order. |
/// | one relay dead-letters an event while another is sending it | The event is both dead and sent, and its letter then disappears. |
/// | the broker is unavailable for an event | The event keeps its slot among the concurrent calls for up to five seconds. It is then put off for a quarter of its age, at most 30 seconds. One topic's retries get at most three eighths of the places. |
/// | a publisher that does not isolate refusals refuses an event | The relay holds its other calls back and sends the event again, alone, which takes at most half of its time. If the other calls do not end within five seconds, or the event's own does not and others begin, the event backs off and loses no attempt. |
/// | a notification is lost, or the database restarts or fails over | The relay goes on polling. |
///
/// # Limits
///
/// - A topic whose calls start to hang can take all slots once, for one `timeout`. If only some of its keys hang, its
///   other keys slow down too.
/// - Empty `idem_outbox_blocks` together with `outbox`. If positions go back while no relay runs, a leftover block
///   passes to a new event of the same key at the same position. With several relays, a key's order can also break if
///   positions go back by more than 1,024 and pass their old value within seconds.
/// - Beside an old snapshot, reading stays cheap, but the table grows. A relay that starts or takes over slots passes
///   over the whole table once. If a `statement_timeout` ends that read, the relay goes on in smaller steps. The checks
///   of its health and its cursor do not, so give it a `statement_timeout` that allows for them.
/// - On Galera, or wherever several servers hand out positions, serial transactions on different nodes may get them in
///   the wrong order. If order matters, publish and relay on one node. Nothing is lost there, but the relay has no
///   cursor: each read passes over the blocked events, and over the deleted ones that an old snapshot keeps.
/// - If a RabbitMQ queue is full, the relay probes that routing key with one event, after pauses that grow to 30
///   seconds. Other queues with the key get a duplicate each time.
/// - Once you retry or drop a dead letter, the events behind it are sent, however old they are.
/// - The table is always called `outbox`, and shares the claims' schema. While it is missing, deliveries that publish
///   fail with a transient error.
#[must_use = "a relay does nothing until it is run"]
pub struct Relay<DB: Backend, P> {
    pub(crate) outbox: Outbox<DB>,
    publisher: P,
    settings: Settings,
    monitor: Monitor,
}

impl<DB: Backend> Outbox<DB> {
    /// Creates a [`Relay`] that sends this outbox's events to the publisher. It does nothing until you run it.
    pub fn relay<P: Publisher>(&self, publisher: P) -> Relay<DB, P> {
        Relay {
            outbox: self.clone(),
            publisher,
            settings: Settings::new(),
            monitor: Monitor::new("relay"),
        }
    }
}

impl<DB: Backend, P: Publisher> Relay<DB, P> {
    /// Relays until `stop` completes. Within its [grace period](Self::grace), it then waits for the confirms that are
    /// due, and hands its keys back. If it cannot, or is dropped instead, other relays wait for its
    /// [lease](Self::lease), and send some events again.
    ///
    /// The relay survives outages of the database and of the broker: see [`monitor`](Self::monitor) and
    /// [`on_error`](Self::on_error).
    ///
    /// # Errors
    ///
    /// [`Error::Publisher`] at once if the publisher's settings cannot work. [`Error::Database`] once the pool is closed.
    pub async fn run(&self, stop: impl Future<Output = ()> + Send) -> Result<(), Error> {
        self.publisher.check_settings().map_err(Error::Publisher)?;
        task::run(
            &self.outbox,
            &self.settings,
            &self.monitor,
            &self.publisher,
            Box::pin(stop),
        )
        .await
    }

    /// A handle to the health of [`run`](Self::run). The relay is stalled if an event that is in turn has not left the
    /// outbox [for too long](Self::stall_after), whichever relay has its key, or if the database has failed for that
    /// long, or if the broker has refused a topic's retries for that long and confirmed none of its events. Otherwise,
    /// halted keys, backoff and `not_before` show as a wait, and leave it healthy.
    ///
    /// It is also stalled while `run` is not running and, on PostgreSQL, if row-level security may hide events, or if
    /// events have been due for a minute in another schema where no relay runs. It only looks into other schemas from a
    /// pool that is in `public` or has the default path, and whose user may publish there. It is healthy, with a wait,
    /// while an open transaction holds its cursor back, or after it has left its keys to other relays.
    #[must_use]
    pub fn monitor(&self) -> Monitor {
        self.monitor.clone()
    }

    /// The publisher that gets the events.
    pub fn publisher(&self) -> &P {
        &self.publisher
    }

    /// Relays until nothing is due, and returns how many events the broker has confirmed. This method is meant for
    /// tests and short-lived programs, and leaves the keys of other relays alone. While the broker is unavailable, it
    /// waits.
    ///
    /// # Errors
    ///
    /// The first [`Error::Database`], which includes a missed [deadline](Self::database_timeout). [`Error::Unfit`],
    /// after it has sent what it sees, for the same reasons as [`Outbox::status`].
    pub async fn flush(&self) -> Result<u64, Error> {
        task::flush(&self.outbox, &self.settings, &self.publisher).await
    }

    /// How often the broker may refuse an event before it becomes a dead letter; at least once. Default: 10.
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.settings.attempts = attempts;
        self
    }

    /// Sets the delay after an event's first refusal, which then doubles, and the maximum delay. Default: a second, and
    /// five minutes.
    pub fn backoff(mut self, first: Duration, longest: Duration) -> Self {
        self.settings.backoff = Backoff::new(first, longest);
        self
    }

    /// Keeps sending a key's events after one of its events for this topic has become a dead letter, so its receivers see a
    /// gap. Default: the key halts until the dead letter is retried or discarded.
    pub fn go_on(mut self, topic: impl Into<String>) -> Self {
        self.settings.going_on.insert(topic.into());
        self
    }

    /// Dead-letters an event that has waited for this long. The event may have been sent before, as after a restore from a
    /// backup, and a receiver that has pruned its claim would apply it again. So keep this below the retention windows of
    /// all receivers. Default: [three days](DEFAULT_MAX_AGE).
    pub fn max_age(mut self, age: Duration) -> Self {
        self.settings.max_age = age;
        self
    }

    /// Keeps a copy of each sent event for this long, for [`Outbox::resend`]. By default, no copies are kept, and existing
    /// copies are not removed.
    pub fn keep_sent(mut self, time: Duration) -> Self {
        self.settings.keep_sent = Some(time);
        self
    }

    /// Adds the headers of CloudEvents 1.0 in binary mode, with this `source`, such as `/shop/shipping`.
    ///
    /// Each attribute is a header with the publisher's prefix: `specversion`, `id`, `source`, `type` (the event's
    /// name), `time` and, if the event has them, `subject` and `partitionkey` (its key).
    pub fn cloud_events(mut self, source: impl Into<String>) -> Self {
        self.settings.cloud_events = Some(source.into());
        self
    }

    /// How many events, all of different keys, may wait for their confirms; at least one. Default: 256.
    ///
    /// Retries, and the events of topics for which the broker is unavailable, get at most three quarters of this
    /// number.
    pub fn concurrency(mut self, events: usize) -> Self {
        self.settings.concurrency = events.max(1);
        self
    }

    /// How many bytes of payloads and headers the relay reads ahead, give or take one event; at least 4,096. It never
    /// reads ahead more than 4,096 events. Default: 64 MiB.
    pub fn max_bytes(mut self, bytes: usize) -> Self {
        self.settings.max_bytes = bytes.clamp(WINDOW, usize::MAX / 4);
        self
    }

    /// How long the relay waits for a connection or for the answer to a statement. It then closes the connection, and
    /// tries again with a smaller read and twice the time, up to 64 times this. Default: 10 seconds.
    pub fn database_timeout(mut self, time: Duration) -> Self {
        self.settings.database_timeout = time.max(Duration::from_millis(1));
        self
    }

    /// How long [`run`](Self::run) may continue after `stop`, even if the database or the broker is down. Half of it, and
    /// at most five seconds, is for confirms. Default: 10 seconds.
    pub fn grace(mut self, time: Duration) -> Self {
        self.settings.grace = time;
        self
    }

    /// How long an event may be in turn, or the database may fail, before the [`monitor`](Self::monitor) reports a
    /// stall. Keep it above the [lease](Self::lease). Default: 30 seconds.
    pub fn stall_after(mut self, time: Duration) -> Self {
        self.settings.stall_after = time;
        self
    }

    /// How long the relay waits for a confirm before it sends the event again. Default: 30 seconds.
    pub fn timeout(mut self, time: Duration) -> Self {
        self.settings.timeout = time;
        self
    }

    /// How often the relay looks for events if nothing wakes it, but at least once a second. Default: 250 milliseconds,
    /// and a second once it has been idle for ten.
    pub fn every(mut self, interval: Duration) -> Self {
        self.settings.every = Some(interval);
        self
    }

    /// Turns off LISTEN and NOTIFY on PostgreSQL, which take one connection beside the pool. Behind a pooler in
    /// transaction mode they do not work. The inboxes of this pool then send no notifications either.
    pub fn without_notifications(mut self) -> Self {
        let pool = PoolState::for_pool(&self.outbox.pool);
        pool.settings.without_notifications.store(true, Ordering::SeqCst);
        self.settings.notifications = false;
        self
    }

    /// How long other relays wait for one that has died or frozen, at most a day. If it is too short, events are sent
    /// more often, but none is lost or overtaken. A relay that cannot reach the broker for half of this time leaves its
    /// keys to the others for four times as long. Default: 15 seconds.
    pub fn lease(mut self, length: Duration) -> Self {
        self.settings.lease = length.min(Duration::from_hours(24));
        self
    }

    /// Calls this with errors after which the relay tries again: an [`Error`] or a
    /// [`PublishError`](crate::outbox::PublishError). An unavailable broker is reported at most once a second.
    pub fn on_error(mut self, complain: impl Fn(&(dyn StdError + 'static)) + Send + Sync + 'static) -> Self {
        self.settings.complain = Box::new(complain);
        self
    }
}

impl<DB: Backend, P> Relay<DB, P> {
    /// For a service: runs this check each time that the relay has taken a lease.
    #[doc(hidden)]
    pub fn check_leases(&self, check: LeaseCheck) {
        self.settings.lease_check.get_or_init(|| check);
    }

    pub(crate) fn age_limit(&self) -> Duration {
        self.settings.max_age
    }
}

impl<DB: Backend, P> fmt::Debug for Relay<DB, P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Relay").finish_non_exhaustive()
    }
}
