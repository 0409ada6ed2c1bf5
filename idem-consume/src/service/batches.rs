//! Delivers the batches of a routed handler with `each`.
//!
//! Each message has a call of its own, with its hooks, its timeout and its verdict. That call waits in the handler's queue,
//! and a task delivers the batch. Only a success counts: after anything else, each call delivers its message by itself.

use std::sync::Arc;
use std::time::Duration;

use idem::coalescing::batches::{Batches, Gathered, Joined};
use idem::delivery::Workers;
use idem::error::AsError as _;
use idem::{Backend, Received};
use tokio::time::{sleep, timeout};

use crate::delivery::handler::guarded;
use crate::service::content::Content;
use crate::service::handler::{Delivering, HandlerError, Messages, Ran, Refused};

/// How often a batch looks whether its messages have been cancelled.
const INTERVAL: Duration = Duration::from_millis(100);

/// Calls the handler, with the service's state.
pub(super) type Deliver = dyn Fn(&Received, Messages<'_>) -> Result<Delivering, Refused> + Send + Sync;

/// A message as extractors see it, and as it has arrived.
type Member = Arc<(Content, Received)>;

pub(super) struct Batcher<DB: Backend> {
    queue: Batches<DB, Member>,
    workers: Workers<DB>,
    deliver: Box<Deliver>,
    timeout: Option<Duration>,
}

impl<DB: Backend> Batcher<DB> {
    pub(super) fn new(
        queue: Batches<DB, Member>,
        workers: &Workers<DB>,
        timeout: Option<Duration>,
        deliver: Box<Deliver>,
    ) -> Arc<Self> {
        Arc::new(Self {
            queue,
            workers: workers.clone(),
            deliver,
            timeout,
        })
    }

    /// Delivers a message, in a batch if others are waiting.
    pub(super) async fn deliver(self: Arc<Self>, member: Member) -> Result<Ran, HandlerError> {
        let (content, received) = &*member;
        let start = |batch| drop(tokio::spawn(Arc::clone(&self).run(batch)));
        let joined = self
            .queue
            .join((received, self.workers.pool()), Arc::clone(&member), start);
        match joined.await.map_err(HandlerError::new)? {
            Joined::Done { is_fresh } => Ok(Ran {
                has_run: is_fresh,
                fresh: Vec::new(),
            }),
            Joined::Alone(place) => {
                received.mark_as_whole_batch();
                let delivering = (self.deliver)(received, (content, &[]));
                let ran = delivering.map_err(|(_, error)| HandlerError::new(error))?.await?;
                place.succeeded();
                Ok(ran)
            }
        }
    }

    async fn run(self: Arc<Self>, mut batch: Gathered<DB, Member>) {
        // A batch of one message would count its failure, and so would the run alone that follows.
        while batch.messages().len() > 1 {
            let delivering = match self.begin(&batch) {
                Ok(delivering) => delivering,
                Err(refused) => {
                    batch.exclude(|member| Arc::ptr_eq(member, &refused));
                    continue;
                }
            };
            let mut guarded = Box::pin(guarded(self.workers.watchdog(), self.timeout, sleep, delivering));
            let result = loop {
                match timeout(INTERVAL, &mut guarded).await {
                    Ok(result) => break result,
                    Err(_) if batch.is_abandoned() => return,
                    Err(_) => {}
                }
            };
            match result {
                Ok(Ok(ran)) => return batch.committed(ran.fresh),
                Ok(Err(_)) if batch.messages().any(|it| it.1.runs_alone()) => batch.exclude(|it| it.1.runs_alone()),
                Ok(Err(error)) => return batch.failed(error.as_error()),
                Err(_) => return,
            }
        }
        batch.dissolve();
    }

    /// Runs the extractors. Returns the first message that one of them refuses.
    fn begin(&self, batch: &Gathered<DB, Member>) -> Result<Delivering, Member> {
        let members: Vec<&Member> = batch.messages().collect();
        let contents: Vec<&Content> = members.iter().map(|member| &member.0).collect();
        let received = Received::of_batch(members.iter().map(|member| member.1.clone()).collect());
        // If the batch fails, each message logs its own failure.
        received.mark_as_logged();
        (self.deliver)(&received, (contents[0], &contents[1..])).map_err(|(index, _)| Arc::clone(members[index]))
    }
}
