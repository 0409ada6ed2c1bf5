//! The implementation of a broker connection (a `Session`) that SQS, NATS and Redis share. These brokers deliver a
//! message again when its ack deadline (visibility timeout, `AckWait`, idle time) has passed, whatever has become of
//! the connection.
//!
//! Such a broker implements [`Source`] and [`Acker`], and [`open`] makes the session from them: one task fetches while
//! there is room, and another, the heartbeat, acknowledges and extends the deadlines. A failed request ends the
//! session.

#[cfg(test)]
mod tests;
mod unacked;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::sync::DropGuard;

#[cfg(feature = "redis")]
pub(crate) use self::unacked::REQUEST_TIMEOUT;
pub(crate) use self::unacked::{Acker, Intake};
use self::unacked::{Unacked, with_timeout};
use crate::brokers::{Incoming, Session, SessionOptions};
use crate::error::Error;

/// Asks a broker for messages.
pub(crate) trait Source: Send + 'static {
    type Acker: Acker;

    /// Returns up to `room` messages, or an empty list after a few seconds. A shutdown waits for this call to return,
    /// because the broker would otherwise deliver messages to a request that nobody reads.
    ///
    /// `room` is estimated from the size of recent messages. If the broker can also limit a fetch in bytes, pass it
    /// `Budget::fetch_bytes`.
    fn fetch(
        &mut self,
        room: usize,
        intake: &Intake<Self::Acker>,
    ) -> impl Future<Output = Result<Vec<Incoming>, Error>> + Send;

    /// Whether the broker may still answer an earlier request. While this is true, `fetch` is called with no room, even
    /// during a shutdown, to collect that answer.
    fn is_asking(&self) -> bool {
        false
    }
}

/// Wraps a broker connection in a `Session`, and spawns two tasks: one fetches messages, and the other sends
/// acknowledgements and extends ack deadlines.
pub(crate) fn open<S: Source>(
    source: S,
    acker: S::Acker,
    prefetch: Option<u16>,
    options: SessionOptions,
) -> Box<dyn Session> {
    // `intake` registers each fetched message in `unacked`, the table of messages whose deadlines are extended.
    // `acknowledged` tells the heartbeat which of them are done.
    let (intake, acknowledged) = Intake::new(acker, prefetch, options);

    // Both tasks reach the consumer through this channel, each with its own `Outlet`. `fail` sends an error on it,
    // which ends the session.
    let (sender, incoming) = mpsc::unbounded_channel();
    let unacked = Arc::clone(&intake.unacked);
    let outlet = || Outlet {
        unacked: Arc::clone(&unacked),
        sender: sender.clone(),
    };
    let heartbeat_outlet = outlet();
    let fetcher_outlet = outlet();

    let heartbeat = tokio::spawn(async move {
        heartbeat_outlet
            .unacked
            .heartbeat(acknowledged, |error| heartbeat_outlet.fail(error))
            .await;
    });

    let mut fetcher = JoinSet::new();
    fetcher.spawn(async move {
        let ended = fetch(source, &intake, &fetcher_outlet).await;
        ended.unwrap_or_else(|error| fetcher_outlet.fail(error));
    });

    Box::new(Subscription {
        // Dropping the session stops the extensions, so that the broker delivers its messages again.
        abandon: unacked.abandoned.clone().drop_guard(),
        unacked,
        incoming,
        fetcher,
        heartbeat,
    })
}

/// Fetches messages whenever there is room for them, until the consumer stops, the session gives way, or a request fails.
async fn fetch<S: Source>(mut source: S, intake: &Intake<S::Acker>, outlet: &Outlet<S::Acker>) -> Result<(), Error> {
    let unacked = &intake.unacked;
    loop {
        // If an earlier request is still open, ask for nothing more, and only collect its answer. This happens even
        // during a shutdown, or the broker would deliver to a request that nobody reads.
        let room = if source.is_asking() {
            0
        } else {
            match unacked.turn.run_until_cancelled(unacked.room()).await {
                Some(room) if !unacked.turn.is_cancelled() => room,
                _ => return unacked.finish_giving_way().await,
            }
        };

        let messages = with_timeout("receive messages", source.fetch(room, intake)).await?;

        // Fetches are made smaller after a failure. This one has worked, so let them grow again.
        if room > 0 && !messages.is_empty() {
            unacked.options.budget.grow_fetches();
        }
        for incoming in messages {
            outlet.sender.send(Ok(incoming)).ok();
        }
    }
}

/// The channel through which the fetch task and the heartbeat task pass messages and errors to the consumer.
struct Outlet<A: Acker> {
    unacked: Arc<Unacked<A>>,
    sender: mpsc::UnboundedSender<Result<Incoming, Error>>,
}

impl<A: Acker> Outlet<A> {
    /// Ends the connection with this error. The first error also shrinks later fetches, because any request may have
    /// timed out behind a large fetch on the same connection.
    fn fail(&self, error: Error) {
        if !self.unacked.abandoned.is_cancelled() && !error.is_resubscribe() {
            self.unacked.options.budget.shrink_fetches();
        }
        self.unacked.abandoned.cancel();
        if let Err(mpsc::error::SendError(Err(error))) = self.sender.send(Err(error)) {
            self.unacked.options.status.report(&error);
        }
    }
}

struct Subscription<A: Acker> {
    unacked: Arc<Unacked<A>>,
    /// The channel needs no bound of its own, because the prefetch limits how many messages are fetched.
    incoming: mpsc::UnboundedReceiver<Result<Incoming, Error>>,
    /// Holds the fetch task. A `JoinSet` aborts its task when it is dropped.
    fetcher: JoinSet<()>,
    heartbeat: JoinHandle<()>,
    /// Stops the heartbeat task from extending ack deadlines once this subscription is dropped.
    abandon: DropGuard,
}

impl<A: Acker> Session for Subscription<A> {
    fn next(&mut self) -> BoxFuture<'_, Result<Incoming, Error>> {
        Box::pin(async {
            tokio::select! {
                biased;
                Some(next) = self.incoming.recv() => return next,
                _ = self.fetcher.join_next() => {}
                _ = &mut self.heartbeat => {}
            }
            // The fetch task or the heartbeat task has ended. Return the error that it sent; if there is none, the task
            // panicked.
            let left = std::iter::from_fn(|| self.incoming.try_recv().ok()).find_map(Result::err);
            Err(left.unwrap_or_else(|| Error::cannot("receive messages")("the client has stopped")))
        })
    }

    fn backlog(&self) -> BoxFuture<'static, Result<u64, Error>> {
        let unacked = Arc::clone(&self.unacked);
        Box::pin(async move {
            unacked
                .backlog()
                .await
                .inspect_err(|_| unacked.options.budget.shrink_fetches())
        })
    }

    fn give_way(&self, reason: Error) -> Result<(), Error> {
        self.unacked.give_way(reason);
        Ok(())
    }

    /// Waits for the fetch task and the heartbeat task to end, and only then returns the unacknowledged messages to the
    /// broker. Otherwise this connection's own pending fetch would receive them again.
    fn close(mut self: Box<Self>) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(async move {
            self.incoming.close();
            while let Some(unread) = self.incoming.recv().await {
                if let Err(error) = unread {
                    self.unacked.options.status.report(&error);
                }
            }

            self.fetcher.join_next().await;
            (&mut self.heartbeat).await.ok();
            let released = self.unacked.nack().await;
            drop(self.abandon);
            released
        })
    }
}
