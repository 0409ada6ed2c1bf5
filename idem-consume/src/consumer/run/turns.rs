//! Lets replicas take turns by a lease in the database, on a queue whose broker would deal its messages out to all of them.
//!
//! The database records how the queue is read. At first one replica reads alone. If its first messages have no key, the others join
//! it. From the first message with a key, they take turns for good. The reader renews that record, and gives way if it cannot.

use std::future::pending;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use idem::Backend;
use idem::internal::{QueueRecord, Reading, Turns};
use tokio::time::{Instant, sleep, timeout_at};

use super::Runner;
use crate::brokers::{Session, SessionOptions};
use crate::error::{Error, Resubscribe};

const ACTION: &str = "take turns with the other replicas";

/// How often the reader renews the record, and the others read it.
const POLL: Duration = Duration::from_secs(2);

/// How long the reader goes on without its database.
const RENEWAL_LIMIT: Duration = Duration::from_secs(15);

/// How long RabbitMQ can take to drop a frozen client: three of its default heartbeats. A client that is subscribed for longer than
/// that without renewing the record takes no turns, so waiting for it would never end.
const FROZEN: Duration = Duration::from_mins(3);

/// Whether a client that is subscribed to the queue may be a replica whose turn it is.
fn may_have_reader(record: Option<QueueRecord>) -> bool {
    record.is_some_and(|record| record.reading != Reading::Together && record.silence < FROZEN)
}

impl<DB: Backend> Runner<DB> {
    /// Connects to the broker, under the lease if the replicas take turns by one.
    pub(super) async fn open_session(&self, options: SessionOptions) -> Result<Box<dyn Session>, Error> {
        if !self.turns_by_lease {
            return self.broker.connect(options).await;
        }
        let turns = self.turns();
        let subscribe = async {
            let record = turns.read().await.map_err(Error::cannot(ACTION))?;
            let recorded = record.map_or(Reading::Undecided, |record| record.reading);
            let reading = if options.is_ordered { Reading::InTurns } else { recorded };
            if reading == Reading::Together {
                self.reads_alone.store(false, Relaxed);
                return self.broker.connect(options).await;
            }

            // If the others have read together until now, they give way as soon as they see a key.
            let options = SessionOptions {
                is_ordered: reading == Reading::InTurns,
                is_exclusive: reading != recorded || may_have_reader(record),
                ..options
            };
            self.is_ordered.store(options.is_ordered, Relaxed);
            let session = self.broker.connect(options).await?;
            self.reads_alone.store(!session.stands_by(), Relaxed);
            if !session.stands_by() || reading != recorded {
                turns.record(reading).await.map_err(Error::cannot(ACTION))?;
            }
            Ok(session)
        };
        let session = turns.take(subscribe).await.map_err(Error::cannot(ACTION))?;
        session.ok_or_else(|| Error::cannot(ACTION)("the lease has ended before the broker answered"))?
    }

    /// Runs beside a session, and returns why it has to end.
    pub(super) async fn watch_turn(&self, opened: Instant, stands_by: bool) -> Error {
        if stands_by {
            self.stand_by().await
        } else if self.reads_alone.load(Relaxed) {
            self.keep_turn(opened).await
        } else {
            pending().await
        }
    }

    async fn stand_by(&self) -> Error {
        loop {
            sleep(POLL).await;

            // After an error, the next round tries again.
            if self.turns().read().await.is_ok_and(|record| !may_have_reader(record)) {
                return Error::cannot("stand by any longer")(Resubscribe);
            }
        }
    }

    async fn keep_turn(&self, opened: Instant) -> Error {
        let progress = &self.status().progress;
        let mut renewed = opened;
        loop {
            sleep(POLL).await;
            let reading = if self.is_ordered.load(Relaxed) {
                Reading::InTurns
            } else if progress.has_settled_since(opened) || !progress.is_empty() {
                self.reads_alone.store(false, Relaxed);
                Reading::Together
            } else {
                Reading::Undecided
            };
            match timeout_at(renewed + RENEWAL_LIMIT, self.turns().record(reading)).await {
                Ok(Ok(())) if reading == Reading::Together => return pending().await,
                Ok(Ok(())) => renewed = Instant::now(),
                Ok(Err(_)) if renewed.elapsed() < RENEWAL_LIMIT => {}
                Ok(Err(error)) => return Error::cannot(ACTION)(error),
                Err(elapsed) => return Error::cannot(ACTION)(elapsed),
            }
        }
    }

    fn turns(&self) -> Turns<DB> {
        Turns::new(self.shared.workers.pool(), &self.broker.capabilities().queue)
    }
}
