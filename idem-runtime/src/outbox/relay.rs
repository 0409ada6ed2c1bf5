//! The relay. `run` is its loop: it leases `ranges`, `read`s events as far as the `horizon` allows, passes them to the
//! `lanes` of their keys, which `send` them, and `record`s what became of them. `calls` tells whether a failure is the
//! event's own.

mod calls;
mod horizon;
mod lanes;
mod ranges;
mod read;
mod record;
mod run;
mod send;
mod settings;
mod sweep;

use std::error::Error as StdError;
use std::fmt;
use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use event_listener::Event as Bell;
use futures_util::future::{Either, join, select};

use crate::database::dialect::Backend;
use crate::error::Error;
use crate::outbox::notify;
use crate::outbox::publisher::Publisher;
use crate::outbox::relay::run::Run;
use crate::outbox::relay::settings::Settings;
use crate::outbox::table::Outbox;

pub use settings::DEFAULT_MAX_AGE;

/// Hands the outbox's events to a [`Publisher`]: each at least once, under its id, and in order per key.
///
/// Run one in any number of processes, all with the same publisher and settings. They share the keys, and take over
/// from one that dies. A relay uses one or two connections of the pool at a time, and holds none while it publishes.
#[must_use = "a relay does nothing until it is run"]
pub struct Relay<DB: Backend, P> {
    pub(crate) outbox: Outbox<DB>,
    publisher: P,
    settings: Settings,
}

impl<DB: Backend> Outbox<DB> {
    /// A relay from this outbox to the publisher.
    pub fn relay<P: Publisher>(&self, publisher: P) -> Relay<DB, P> {
        Relay {
            outbox: self.clone(),
            publisher,
            settings: Settings::new(),
        }
    }
}

impl<DB: Backend, P: Publisher> Relay<DB, P> {
    /// Relays until `stop` completes. It then waits up to five seconds for the confirms that are due, and hands its
    /// keys back. If it is dropped instead, other relays wait for its [lease](Self::lease), and send some events again.
    ///
    /// It outlasts outages of the database and of the broker: see [`on_error`](Self::on_error).
    ///
    /// # Errors
    ///
    /// [`Error::Database`] once the pool is closed.
    pub async fn run(&self, stop: impl Future<Output = ()> + Send) -> Result<(), Error> {
        let (pool, notified) = (&self.outbox.pool, Bell::new());
        let notifications = async {
            if self.settings.notifications {
                join(notify::announce(pool), notify::listen(pool, &notified)).await.0
            } else {
                pending().await
            }
        };
        let run = Run::new(&self.outbox, &self.publisher, &self.settings).until(stop, &notified);
        match select(Box::pin(run), pin!(notifications)).await {
            Either::Left((result, _)) => result,
        }
    }

    /// Relays until nothing is due, and returns how many events the broker has confirmed. It is meant for tests and
    /// short-lived programs, and leaves the keys of other relays alone. While the broker is unavailable, it waits.
    ///
    /// # Errors
    ///
    /// The first [`Error::Database`].
    pub async fn flush(&self) -> Result<u64, Error> {
        Box::pin(Run::new(&self.outbox, &self.publisher, &self.settings).flush()).await
    }

    /// How often the broker may refuse an event before it becomes a dead letter; at least once. Default: 10.
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.settings.attempts = attempts;
        self
    }

    /// The pause after an event's first refusal, which then doubles, and the longest one. Default: a second, and five
    /// minutes.
    pub fn backoff(mut self, first: Duration, longest: Duration) -> Self {
        self.settings.backoff = (first, longest);
        self
    }

    /// Lets a key go on after one of its events for this topic has become a dead letter, so its receivers see a gap.
    /// Default: the key halts until the letter is retried or discarded.
    pub fn go_on(mut self, topic: impl Into<String>) -> Self {
        self.settings.going_on.insert(topic.into());
        self
    }

    /// Makes a dead letter of an event that has waited for this long. It may have been sent before, as after a restore
    /// from a backup, and a receiver that has pruned its claim would apply it again. So keep this below the retention
    /// windows of all receivers. Default: [three days](DEFAULT_MAX_AGE).
    pub fn max_age(mut self, age: Duration) -> Self {
        self.settings.max_age = age;
        self
    }

    /// Keeps a copy of each sent event for this long, for [`Outbox::resend`]. Default: none is kept, and none is removed.
    pub fn keep_sent(mut self, time: Duration) -> Self {
        self.settings.keep_sent = Some(time);
        self
    }

    /// Adds the headers of CloudEvents 1.0 in binary mode, with this `source`, such as `/shop/shipping`.
    pub fn cloud_events(mut self, source: impl Into<String>) -> Self {
        self.settings.cloud_events = Some(source.into());
        self
    }

    /// How many events, all of different keys, may wait for their confirms; at least one. Default: 256.
    ///
    /// The relay reads ahead up to 4,096 events. If they are large, it lowers that number to about 64 MiB, but only after
    /// it has read the first of them, which may be up to 1,024.
    pub fn concurrency(mut self, events: usize) -> Self {
        self.settings.concurrency = events.max(1);
        self
    }

    /// How long it waits for a confirm before it sends the event again. Default: 30 seconds.
    pub fn timeout(mut self, time: Duration) -> Self {
        self.settings.timeout = time;
        self
    }

    /// How often it looks for events if nothing wakes it, but at least once a second. Default: 250 milliseconds.
    pub fn every(mut self, interval: Duration) -> Self {
        self.settings.every = interval;
        self
    }

    /// Turns off LISTEN and NOTIFY on PostgreSQL, which take one connection beside the pool. Behind a pooler in
    /// transaction mode they do not work.
    pub fn without_notifications(mut self) -> Self {
        self.settings.notifications = false;
        self
    }

    /// How long other relays wait for one that has died or frozen, at most a day. If it is too short, events are sent
    /// more often, but none is lost or overtaken. Default: 15 seconds.
    pub fn lease(mut self, length: Duration) -> Self {
        self.settings.lease = length.min(Duration::from_hours(24));
        self
    }

    /// Calls this with errors after which the relay tries again: an [`Error`] or a
    /// [`PublishError`](crate::outbox::PublishError). Of an unavailable broker, it hears at most once a second.
    pub fn on_error(mut self, complain: impl Fn(&(dyn StdError + 'static)) + Send + Sync + 'static) -> Self {
        self.settings.complain = Box::new(complain);
        self
    }
}

impl<DB: Backend, P> Relay<DB, P> {
    pub(crate) fn age_limit(&self) -> Duration {
        self.settings.max_age
    }
}

impl<DB: Backend, P> fmt::Debug for Relay<DB, P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Relay").finish_non_exhaustive()
    }
}
