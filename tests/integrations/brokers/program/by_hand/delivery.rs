//! One message's task. A message that fails waits in the process.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use idem::failures::Reason;
use idem::{DeadLetters, Policy, Received, Verdict};
use idem_consume_tests::{Setup, policy};
use sqlx::PgPool;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::sleep;

use super::{Arrival, Health, Ticket};
use crate::{batch, single};

/// A verdict, and the error behind it.
type Judged = (Verdict, String);
type Gathered = (String, Received, oneshot::Sender<Judged>);

pub(super) struct Handler {
    pub(super) health: Health,
    pool: PgPool,
    policy: Policy,
    places: Semaphore,
    copies_letters: bool,
    batches: Option<mpsc::UnboundedSender<Gathered>>,
}

impl Handler {
    pub(super) fn new(setup: &Setup, pool: &PgPool) -> Self {
        let batches = setup.batch.map(|size| {
            let (sender, gathered) = mpsc::unbounded_channel();
            tokio::spawn(run_batches(pool.clone(), gathered, size));
            sender
        });
        Self {
            health: Health::default(),
            pool: pool.clone(),
            policy: policy(),
            places: Semaphore::new(setup.batch.map_or(setup.limit, |size| 2 * size)),
            copies_letters: setup.copies_letters,
            batches,
        }
    }

    /// Returns `None` if the message was released first.
    pub(super) async fn settle(
        &self,
        arrival: Arrival<impl Ticket>,
        before: Option<oneshot::Receiver<()>>,
    ) -> Option<()> {
        let _unsettled = Counted::new(&self.health.unsettled);
        if let Some(before) = before {
            before.await.ok();
        }
        let mut attempt = 1;
        let mut held = None;
        loop {
            let place = arrival.released.run_until_cancelled(self.places.acquire()).await?;
            if arrival.released.is_cancelled() {
                return None;
            }
            let received = Received::new(arrival.payload.as_slice())
                .policy(&self.policy)
                .attempt(attempt)
                .redelivered(arrival.is_redelivered);
            let (after, reason) = match self.attempt(&arrival, &received).await {
                Ok(None) => break,
                Ok(Some(again)) => again,
                Err(error) => {
                    self.health.fail(&error);
                    (Duration::from_secs(1), Reason::Outage)
                }
            };
            // During an outage, it keeps the others from trying too.
            let _place = (reason == Reason::Outage).then_some(place);
            held = (reason == Reason::Outage).then(|| held.unwrap_or_else(|| Counted::new(&self.health.held)));
            attempt += u32::from(reason == Reason::Failed);
            arrival.released.run_until_cancelled(sleep(after)).await?;
        }
        if !arrival.ticket.acknowledge().await {
            self.health.lost_acknowledgements.fetch_add(1, Relaxed);
        }
        Some(())
    }

    /// When and why to try again, unless the message may be acknowledged.
    async fn attempt(
        &self,
        arrival: &Arrival<impl Ticket>,
        received: &Received,
    ) -> anyhow::Result<Option<(Duration, Reason)>> {
        let (is_stored, error) = match &arrival.id {
            None => (false, "the message has no id".to_owned()),
            Some(id) => match self.call(id, received).await? {
                (Verdict::Redeliver { after, reason }, _) => return Ok(Some((after, reason))),
                (Verdict::Acknowledge { reason }, _) if reason != Reason::GivenUp => return Ok(None),
                (verdict, error) => (matches!(verdict, Verdict::Acknowledge { .. }), error),
            },
        };
        if !is_stored {
            let letters = DeadLetters::new(&self.pool);
            letters.put_without_key("billing", received, &error).await?;
        }
        if self.copies_letters {
            arrival.ticket.forward(received.payload(), &error).await?;
        }
        Ok(None)
    }

    async fn call(&self, id: &str, received: &Received) -> anyhow::Result<Judged> {
        let Some(batches) = &self.batches else {
            return Ok(judge(received, &single(id, received, received.on(&self.pool)).await));
        };
        let (answer, judged) = oneshot::channel();
        batches.send((id.to_owned(), received.clone(), answer))?;
        Ok(judged.await?)
    }
}

async fn run_batches(pool: PgPool, mut gathered: mpsc::UnboundedReceiver<Gathered>, size: usize) {
    let mut ready = Vec::new();
    while gathered.recv_many(&mut ready, size).await > 0 {
        let messages = ready.iter().map(|(id, received, _)| (id.clone(), received.clone()));
        let results = idem::batch(messages.collect::<Vec<_>>(), |messages| batch(pool.clone(), messages)).await;
        for ((_, received, answer), result) in ready.drain(..).zip(results) {
            answer.send(judge(&received, &result)).ok();
        }
    }
}

fn judge(received: &Received, result: &anyhow::Result<idem::Outcome<()>>) -> Judged {
    let error = result.as_ref().err().map(|error| format!("{error:#}"));
    (received.verdict(result), error.unwrap_or_default())
}

struct Counted<'a>(&'a AtomicUsize);

impl<'a> Counted<'a> {
    fn new(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Relaxed);
        Self(count)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}
