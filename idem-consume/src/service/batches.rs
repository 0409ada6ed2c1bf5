//! Collects messages into batches for a service's batch handler (one with `each`), and delivers them.
//!
//! Each message has its own call, with its own hooks, timeout and result. That call waits in the handler's queue, while
//! a separate task delivers the batch. A batch only counts if it commits. After any other result, each call delivers
//! its message alone, unless the handler has committed the claims itself.

use std::sync::Arc;
use std::time::Duration;

use idem::coalescing::batches::{Batches, Gathered, Joined};
use idem::delivery::Workers;
use idem::error::AsError as _;
use idem::internal::{Watchdog, erased};
use idem::{Backend, Received};
use tokio::time::{sleep, timeout};

use crate::delivery::handler::guarded;
use crate::service::content::Content;
use crate::service::handler::{Delivering, ExtractorError, HandlerError, HandlerRun, Messages};

/// How often a running batch checks whether all its messages were cancelled.
const INTERVAL: Duration = Duration::from_millis(100);

/// Calls the handler, with the service's state.
pub(super) type Deliver = dyn Fn(&Received, Messages<'_>) -> Result<Delivering, ExtractorError> + Send + Sync;

/// One message of a batch.
pub(super) struct BatchMessage {
    /// The message as extractors see it.
    pub(super) content: Content,
    /// The message as it arrived.
    pub(super) received: Received,
}

type Member = Arc<BatchMessage>;

/// Collects one handler's waiting messages into batches, and delivers them.
pub(super) struct Batcher<DB: Backend> {
    queue: Batches<DB, Member>,
    workers: Workers<DB>,
    watchdog: Watchdog,
    deliver: Box<Deliver>,
    timeout: Option<Duration>,
}

impl<DB: Backend> Batcher<DB> {
    pub(super) fn new(
        queue: Batches<DB, Member>,
        workers: &Workers<DB>,
        watchdog: Watchdog,
        timeout: Option<Duration>,
        deliver: Box<Deliver>,
    ) -> Arc<Self> {
        Arc::new(Self {
            queue,
            workers: workers.clone(),
            watchdog,
            deliver,
            timeout,
        })
    }

    /// Delivers a message, in a batch if others are waiting, and otherwise alone. Returns whether the handler ran for
    /// it, which it does not for a duplicate.
    pub(super) async fn deliver(self: Arc<Self>, member: Member) -> Result<HandlerRun, HandlerError> {
        let BatchMessage { content, received } = &*member;

        // Wait in the handler's queue. The queue calls `start` for each batch that it forms, which then runs in its own
        // task.
        let start = |batch| drop(tokio::spawn(erased(Arc::clone(&self).run(batch))));
        let joined = self
            .queue
            .join((received, self.workers.pool()), Arc::clone(&member), start);
        match joined.await.map_err(HandlerError::new)? {
            // A batch with this message has committed, unless its handler committed only the claims, and then failed.
            Joined::Done { is_fresh } => match received.committed_claim() {
                Some(error) => Err(HandlerError::new(error)),
                None => Ok(HandlerRun {
                    has_run: is_fresh,
                    fresh: Vec::new(),
                }),
            },
            // There was no batch, or it did not commit, so call the handler with this message alone.
            Joined::Alone(place) => {
                received.mark_as_whole_batch();
                let delivering = (self.deliver)(received, (content, &[]));
                let ran = delivering.map_err(|(_, error)| HandlerError::new(error))?.await?;

                // Let the next message of the same key run. After an error, `place` is dropped instead, and that
                // message has to wait for its turn again.
                place.succeeded();
                Ok(ran)
            }
        }
    }

    /// Delivers one batch. Messages that an extractor refuses, or that have to run alone, are taken out, and the rest
    /// is tried again. Unless the batch commits, each message's own call then delivers it alone.
    async fn run(self: Arc<Self>, mut batch: Gathered<DB, Member>) {
        // Never run a batch of one: if it failed, the message would be charged two attempts, one here and one when it
        // is retried by itself.
        while batch.messages().len() > 1 {
            // Run the extractors on all messages.
            let delivering = match self.begin(&batch) {
                Ok(delivering) => delivering,
                Err(refused) => {
                    batch.exclude(|member| Arc::ptr_eq(member, &refused));
                    continue;
                }
            };

            // Run the handler, and check regularly whether all messages were cancelled, in which case the batch is
            // dropped.
            let mut guarded = Box::pin(guarded(&self.watchdog, self.timeout, sleep, delivering));
            let result = loop {
                match timeout(INTERVAL, &mut guarded).await {
                    Ok(result) => break result,
                    Err(_) if batch.is_abandoned() => return,
                    Err(_) => {}
                }
            };

            // If the handler has committed the claims itself, each message would pass for a duplicate when it runs alone.
            let claimed = with_committed_claims(&batch);
            if !claimed.is_empty() {
                return batch.committed(claimed);
            }
            match result {
                // `fresh` lists the messages that were not duplicates.
                Ok(Ok(ran)) => return batch.committed(ran.fresh),
                Ok(Err(_)) if batch.messages().any(|member| member.received.runs_alone()) => {
                    batch.exclude(|member| member.received.runs_alone());
                }
                Ok(Err(error)) => return batch.failed(error.as_error()),
                // The handler has panicked or timed out, or its database is gone.
                Err(_) => return,
            }
        }

        // Too few messages are left for a batch.
        batch.dissolve();
    }

    /// Runs the extractors, and returns the future that delivers the batch. The error is the first message that an
    /// extractor refused.
    fn begin(&self, batch: &Gathered<DB, Member>) -> Result<Delivering, Member> {
        let members: Vec<&Member> = batch.messages().collect();
        let contents: Vec<&Content> = members.iter().map(|member| &member.content).collect();
        let received = Received::of_batch(members.iter().map(|member| member.received.clone()).collect());
        // Do not log a failure of the batch, because each message then runs alone, and logs its own failure.
        received.mark_as_logged();
        (self.deliver)(&received, (contents[0], &contents[1..])).map_err(|(index, _)| Arc::clone(members[index]))
    }
}

/// Returns the indexes of the messages whose claims the handler has committed before it failed.
fn with_committed_claims<DB: Backend>(batch: &Gathered<DB, Member>) -> Vec<usize> {
    let members = batch.messages().enumerate();
    let claimed = members.filter(|(_, member)| member.received.committed_claim().is_some());
    claimed.map(|(index, _)| index).collect()
}
