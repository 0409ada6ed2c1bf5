//! Lets replicas take turns by a lease in the database, on a queue whose broker would deal its messages out to all of them.
//!
//! The database records how the queue is read. At first one replica reads alone. If its first messages have no key, the others join
//! it. From the first message with a key, they take turns for good.

use std::future::pending;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use idem::Backend;
use idem::internal::{Reading, Turns};
use tokio::time::{Instant, sleep};

use super::Runner;
use crate::brokers::{Session, SessionOptions};
use crate::error::Error;

const ACTION: &str = "take turns with the other replicas";

/// How often the record is read while it is undecided.
const POLL: Duration = Duration::from_secs(1);

impl<DB: Backend> Runner<DB> {
    /// Connects to the broker, under the lease if the replicas take turns by one.
    pub(super) async fn open_session(&self, options: SessionOptions) -> Result<Box<dyn Session>, Error> {
        if !self.turns_by_lease {
            return self.broker.connect(options).await;
        }
        let turns = self.turns();
        if options.is_ordered {
            turns.record(Reading::InTurns).await.map_err(Error::cannot(ACTION))?;
        }
        let reading = turns.reading().await.map_err(Error::cannot(ACTION))?;
        if reading == Some(Reading::Together) {
            return self.broker.connect(options).await;
        }

        let is_ordered = reading == Some(Reading::InTurns);
        self.is_ordered.store(is_ordered, Relaxed);
        let subscribe = async {
            let options = SessionOptions {
                is_ordered,
                is_exclusive: true,
                ..options
            };
            let session = self.broker.connect(options).await?;
            if turns.reading().await.map_err(Error::cannot(ACTION))?.is_none() {
                // A reader that has left no record is of an earlier release, and would never decide.
                let first = if session.stands_by() {
                    Reading::Together
                } else {
                    Reading::Undecided
                };
                turns.record(first).await.map_err(Error::cannot(ACTION))?;
            }
            Ok(session)
        };
        let session = turns.take(subscribe).await.map_err(Error::cannot(ACTION))?;
        session.ok_or_else(|| Error::cannot(ACTION)("the lease has ended before the broker answered"))?
    }

    /// Records when a session has had messages without a key. Completes if it stands by, and need not any longer.
    pub(super) async fn until_released(&self, opened: Instant, stands_by: bool) {
        // A message with a key would have ended an unordered session.
        while self.turns_by_lease && !self.is_ordered.load(Relaxed) {
            sleep(POLL).await;
            let turns = self.turns();
            let progress = &self.status().progress;
            let has_had_messages = !stands_by && (progress.has_settled_since(opened) || !progress.is_empty());

            // After an error, the next round tries again.
            match turns.reading().await {
                Ok(Some(Reading::Together)) if stands_by => return,
                Ok(Some(Reading::Together | Reading::InTurns)) => break,
                Ok(_) if has_had_messages => drop(turns.record(Reading::Together).await),
                _ => {}
            }
        }
        pending().await
    }

    fn turns(&self) -> Turns<DB> {
        Turns::new(self.shared.workers.pool(), &self.broker.capabilities().queue)
    }
}
