//! The requests that a delivery makes to the table of dead letters and to the broker, each with a deadline.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use idem::error::LetterError;
use idem::{Backend, DeadLetters, Received};
use tokio::time::timeout;

use crate::brokers::{Letter, Settle};
use crate::delivery::session::SessionLink;
use crate::error::Error;
use crate::health::status::Status;

/// How long a server may take to answer. The brokers' own deadlines are shorter, and give better errors.
pub(crate) const DEADLINE: Duration = Duration::from_secs(40);

/// Sends a consumer's acknowledgements, postponements and dead letters. All its deliveries share one.
pub(crate) struct Settlement {
    pub(crate) status: Arc<Status>,
    pub(crate) letters: Box<dyn Letters>,
    pub(crate) deadline: Duration,
}

/// A delivery's handles to the broker: one acknowledges or returns its message, and the other can end the connection.
pub(crate) struct Upstream {
    pub(crate) handle: Box<dyn Settle>,
    pub(crate) session: Arc<SessionLink>,
}

/// A dead letter that the consumer has to store, because no handler has stored it.
pub(crate) struct PendingLetter {
    /// The name to store the dead letter under. `None` stands for the name of the `Consumer` itself.
    pub(crate) consumer: Option<String>,
    pub(crate) received: Received,
    pub(crate) reason: String,
}

impl Settlement {
    /// Acknowledges the message, and returns whether that may have reached the broker.
    pub(crate) async fn acknowledge(&self, upstream: &Upstream) -> bool {
        let sent = timeout(self.deadline, upstream.handle.acknowledge()).await;
        let is_sent = sent.unwrap_or_else(|late| {
            upstream.session.end(Error::cannot("acknowledge a message")(late));
            false
        });
        if !is_sent {
            self.status.lose_acknowledgement();
        }
        is_sent
    }

    /// Asks the broker to take the message back, and to deliver it again after `wanted`. If the broker cannot wait that
    /// long, halves the delay, down to `least`. Returns the delay that the broker accepted, or `None` if the message
    /// stays in this process.
    pub(crate) async fn postpone(
        &self,
        upstream: &Upstream,
        received: &Received,
        attempt: u32,
        least: Duration,
        mut wanted: Duration,
    ) -> Option<Duration> {
        loop {
            wanted = wanted.max(least);
            let postponing = upstream.handle.postpone(received, attempt, wanted);
            match self.in_time("postpone a message", postponing).await {
                Ok(true) => return Some(wanted),
                Ok(false) if wanted > least => wanted /= 2,
                Ok(false) => return None,
                Err(error) => {
                    self.status.report(&error);
                    return None;
                }
            }
        }
    }

    /// Stores a dead letter. Returns `false` if it is too large for the table.
    pub(crate) async fn store(&self, letter: &PendingLetter) -> Result<bool, Error> {
        let consumer = letter.consumer.as_ref().unwrap_or(&self.status.consumer);
        let storing = async {
            match self.letters.put(consumer, &letter.received, &letter.reason).await {
                Ok(()) => Ok(true),
                Err(idem::Error::Letter(LetterError::TooLarge { .. })) => Ok(false),
                Err(error) => Err(Error::Letters(error)),
            }
        };
        self.in_time("store a dead letter", storing).await
    }

    /// Sends the message to the broker's own dead-letter destination.
    pub(crate) async fn forward(&self, upstream: &Upstream, mut letter: Letter<'_>) -> Result<(), Error> {
        // Truncate the reason, because it becomes a header, and headers have to fit into one frame.
        letter.reason = &letter.reason[..letter.reason.floor_char_boundary(1000)];
        let forwarding = upstream.handle.forward(letter);
        self.in_time("forward a dead letter", forwarding).await
    }

    pub(crate) async fn probe_database(&self) -> Result<(), Error> {
        let probing = async { self.letters.probe().await.map_err(Error::Letters) };
        self.in_time("reach the database", probing).await
    }

    pub(crate) async fn in_time<T>(
        &self,
        action: &str,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        timeout(self.deadline, request).await.map_err(Error::cannot(action))?
    }
}

/// The operations that a consumer needs from the table of dead letters. This is a trait so that the simulation tests
/// can replace the table, since their paused clock does not wait for a real server.
pub(crate) trait Letters: Send + Sync {
    fn put<'a>(
        &'a self,
        consumer: &'a str,
        received: &'a Received,
        reason: &'a str,
    ) -> BoxFuture<'a, Result<(), idem::Error>>;

    /// Succeeds if the table can be read.
    fn probe(&self) -> BoxFuture<'_, Result<(), idem::Error>>;
}

impl<DB: Backend> Letters for DeadLetters<DB> {
    /// Stores the dead letter without a deduplication key, and so without a claim. Only the handler knows its key,
    /// which need not be the message's id, and a claim under the wrong key could block another message.
    fn put<'a>(
        &'a self,
        consumer: &'a str,
        received: &'a Received,
        reason: &'a str,
    ) -> BoxFuture<'a, Result<(), idem::Error>> {
        Box::pin(async move { self.put_without_key(consumer, received, reason).await.map(drop) })
    }

    fn probe(&self) -> BoxFuture<'_, Result<(), idem::Error>> {
        Box::pin(async { self.show(0).await.map(drop) })
    }
}
