//! Tracks the unacknowledged messages of one broker connection, and runs the heartbeat that extends their ack deadlines
//! until they are acknowledged or returned.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::BoxFuture;
use idem::Received;
use parking_lot::Mutex;
use tokio::sync::{Notify, RwLock, mpsc};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use crate::brokers::{Letter, SessionOptions, Settle};
use crate::error::Error;

/// How long any request may take.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// How long an acknowledgement waits for more acknowledgements, so that they can be sent in one request.
const LINGER: Duration = Duration::from_millis(50);

/// The requests that acknowledge, extend or return a broker's messages.
pub(crate) trait Acker: Send + Sync + 'static {
    /// What identifies a delivery to the broker.
    type Receipt: Send + Sync + 'static;

    /// How long the broker waits for an acknowledgement before it delivers a message again.
    fn ack_deadline(&self) -> Duration;

    fn acknowledge(&self, receipts: &[Arc<Self::Receipt>]) -> impl Future<Output = Result<(), Error>> + Send;

    /// Restarts the ack deadlines of these messages, without increasing their delivery counts.
    fn extend(&self, receipts: &[Arc<Self::Receipt>]) -> impl Future<Output = Result<(), Error>> + Send;

    /// Whether the broker would deliver the message again after this delay.
    fn can_postpone(&self, receipt: &Self::Receipt, after: Duration) -> bool;

    /// Whether the message has so few deliveries left that it must not be given back just to keep the order.
    fn is_nearly_spent(&self, _receipt: &Self::Receipt) -> bool {
        false
    }

    /// Asks the broker to redeliver these messages after a delay. Returns `false` if the broker refused that for any of
    /// them.
    fn nack(
        &self,
        receipts: &[Arc<Self::Receipt>],
        after: Duration,
    ) -> impl Future<Output = Result<bool, Error>> + Send;

    /// As [`Session::backlog`](crate::brokers::Session::backlog).
    fn backlog(&self) -> impl Future<Output = Result<u64, Error>> + Send;

    /// As [`Settle::forward`].
    fn forward(&self, receipt: &Self::Receipt, letter: Letter<'_>) -> impl Future<Output = Result<(), Error>> + Send;
}

/// The handle through which a `Source` registers the messages that it fetched. Each `AckHandle` holds a clone, and the
/// heartbeat ends once all clones are dropped.
pub(crate) struct Intake<A: Acker> {
    pub(super) unacked: Arc<Unacked<A>>,
    /// Sends the arrival numbers of acknowledged messages to the heartbeat.
    acknowledged: mpsc::UnboundedSender<u64>,
}

/// The messages that the broker has delivered on one connection, and that have not been acknowledged or returned yet.
pub(super) struct Unacked<A: Acker> {
    acker: A,
    pub(super) options: SessionOptions,
    prefetch: usize,
    /// The receipts, by the order of their arrival.
    receipts: Mutex<BTreeMap<u64, Arc<A::Receipt>>>,
    /// The number that the next message gets.
    arrivals: AtomicU64,
    /// Notified when acknowledged or returned messages make room in the prefetch.
    freed: Notify,
    /// Locked for writing while ack deadlines are extended, and for reading while a message is nacked with a delay. If
    /// an extension reached the broker after such a nack, it would overwrite the delay.
    extending: RwLock<()>,
    /// Cancelled when the connection has failed or was dropped. The ack deadlines of its messages are then left to run
    /// out.
    pub(super) abandoned: CancellationToken,
    /// Cancelled when the session takes no more messages: it is ending, or it gives way to another.
    pub(super) turn: CancellationToken,
    /// Why the session gives way, if it does.
    reason: Mutex<Option<Error>>,
}

impl<A: Acker> Intake<A> {
    /// Creates the intake, and the receiver on which the heartbeat gets the numbers of acknowledged messages.
    pub(super) fn new(
        acker: A,
        prefetch: Option<u16>,
        options: SessionOptions,
    ) -> (Self, mpsc::UnboundedReceiver<u64>) {
        let (acknowledged, numbers) = mpsc::unbounded_channel();
        let unacked = Arc::new(Unacked {
            acker,
            prefetch: options.prefetch(prefetch).into(),
            turn: options.cancelled.child_token(),
            reason: Mutex::default(),
            options,
            receipts: Mutex::default(),
            arrivals: AtomicU64::new(0),
            freed: Notify::new(),
            extending: RwLock::new(()),
            abandoned: CancellationToken::new(),
        });
        (Self { unacked, acknowledged }, numbers)
    }

    pub(crate) fn options(&self) -> &SessionOptions {
        &self.unacked.options
    }

    /// As [`Session::give_way`](crate::brokers::Session::give_way).
    #[cfg(feature = "nats")]
    pub(crate) fn give_way(&self, reason: Error) {
        self.unacked.give_way(reason);
    }

    /// Returns the token that cancels a message's delivery. One that is nearly spent goes on when the session gives way.
    pub(crate) fn cancellation(&self, receipt: &A::Receipt) -> CancellationToken {
        if self.unacked.acker.is_nearly_spent(receipt) {
            self.options().cancelled.clone()
        } else {
            self.unacked.turn.clone()
        }
    }

    /// Registers a fetched message, and returns the handle that acknowledges or returns it. From now on the heartbeat
    /// extends its ack deadline, even while it only waits to run.
    pub(crate) fn track(&self, receipt: A::Receipt) -> Box<dyn Settle> {
        let number = self.unacked.arrivals.fetch_add(1, Relaxed);
        let receipt = Arc::new(receipt);
        self.unacked.receipts.lock().insert(number, Arc::clone(&receipt));
        let intake = Self {
            unacked: Arc::clone(&self.unacked),
            acknowledged: self.acknowledged.clone(),
        };
        Box::new(AckHandle {
            intake,
            number,
            receipt,
        })
    }
}

impl<A: Acker> Unacked<A> {
    pub(super) async fn backlog(&self) -> Result<u64, Error> {
        with_timeout("ask for the backlog", self.acker.backlog()).await
    }

    /// Waits until both the prefetch and the byte budget have room, and returns how many messages to ask for.
    pub(super) async fn room(&self) -> usize {
        loop {
            self.options.budget.wait_for_room().await;
            let room = self.prefetch.saturating_sub(self.receipts.lock().len());
            if room > 0 {
                return room.min(self.options.budget.fetch_messages(self.prefetch));
            }
            self.freed.notified().await;
        }
    }

    /// Runs the heartbeat: extends the ack deadlines periodically, and sends acknowledgements in batches. Errors go to
    /// `fail`. Acknowledgements are still sent after the connection has failed, since each can prevent a duplicate.
    pub(super) async fn heartbeat(&self, mut acknowledged: mpsc::UnboundedReceiver<u64>, fail: impl Fn(Error)) {
        // Extend three times per deadline, so that one slow request does not let it run out.
        let period = self.acker.ack_deadline() / 3;
        let mut due = std::pin::pin!(sleep_until(Instant::now() + period));
        loop {
            let result = tokio::select! {
                biased;
                // Stop extending ack deadlines once the channel is closed. The remaining messages are then about to be
                // returned to the broker, and an extension would only use up the time that a shutdown has for that.
                () = &mut due, if !acknowledged.is_closed() => {
                    let extended = self.extend().await;
                    due.as_mut().reset(Instant::now() + period);
                    extended
                }
                first = acknowledged.recv() => match first {
                    Some(first) => self.acknowledge(first, &mut acknowledged).await,
                    None => return,
                },
            };
            result.unwrap_or_else(&fail);
        }
    }

    async fn extend(&self) -> Result<(), Error> {
        let _extending = self.extending.write().await;
        let receipts = self.all();
        if receipts.is_empty() || self.abandoned.is_cancelled() {
            return Ok(());
        }
        with_timeout("keep messages alive", self.acker.extend(&receipts)).await
    }

    /// Acknowledges the message numbered `first`, together with those that arrive on `more` within `LINGER`.
    async fn acknowledge(&self, first: u64, more: &mut mpsc::UnboundedReceiver<u64>) -> Result<(), Error> {
        let mut numbers = vec![first];

        // Stop waiting at a quarter of the prefetch, or once all held messages are in the batch. Until they are
        // acknowledged, they keep new messages from being fetched.
        let batch_size = self.receipts.lock().len().min(self.prefetch / 4);
        let gather =
            async { while numbers.len() < batch_size && more.recv_many(&mut numbers, batch_size).await > 0 {} };
        timeout(LINGER, gather).await.ok();

        // Also take whatever else is queued by now.
        numbers.extend(std::iter::from_fn(|| more.try_recv().ok()));

        let receipt_of = |number| self.receipts.lock().get(number).cloned();
        let receipts: Vec<_> = numbers.iter().filter_map(receipt_of).collect();
        let result = with_timeout("acknowledge messages", self.acker.acknowledge(&receipts)).await;
        if result.is_ok() {
            self.forget(&numbers);
        } else {
            // Keep the receipts, so that these messages still count towards the prefetch. Otherwise the failing
            // connection would fetch more messages that nobody handles.
            for _ in &receipts {
                self.options.status.lose_acknowledgement();
            }
        }
        result
    }

    /// Returns all unsettled messages to the broker, in the order of their arrival, so that they are redelivered
    /// without waiting for their ack deadlines.
    pub(super) async fn nack(&self) -> Result<(), Error> {
        self.acker.nack(&self.all(), Duration::ZERO).await.map(drop)
    }

    pub(super) fn give_way(&self, reason: Error) {
        self.reason.lock().get_or_insert(reason);
        self.turn.cancel();
    }

    /// If the session gives way, waits until its nearly spent messages are settled, returns the others to the broker, and fails.
    /// Call this once no request for messages is open. After a shutdown, closing the session returns them instead.
    pub(super) async fn finish_giving_way(&self) -> Result<(), Error> {
        let Some(reason) = self.reason.lock().take() else {
            return Ok(());
        };
        let settled = async {
            while self.all().iter().any(|receipt| self.acker.is_nearly_spent(receipt)) {
                self.freed.notified().await;
            }
        };
        if self.options.cancelled.run_until_cancelled(settled).await.is_none() {
            return Ok(());
        }

        // Forget the messages first. A call may still be running, and must not acknowledge what another session has by then.
        let _not_extending = self.extending.read().await;
        let receipts: Vec<_> = std::mem::take(&mut *self.receipts.lock()).into_values().collect();
        with_timeout("give messages back", self.acker.nack(&receipts, Duration::ZERO)).await?;
        Err(reason)
    }

    /// Stops tracking these acknowledged or returned messages, and wakes the fetch task.
    fn forget(&self, numbers: &[u64]) {
        let mut receipts = self.receipts.lock();
        for number in numbers {
            receipts.remove(number);
        }
        self.freed.notify_one();
    }

    fn all(&self) -> Vec<Arc<A::Receipt>> {
        self.receipts.lock().values().cloned().collect()
    }
}

struct AckHandle<A: Acker> {
    intake: Intake<A>,
    number: u64,
    receipt: Arc<A::Receipt>,
}

impl<A: Acker> Settle for AckHandle<A> {
    fn acknowledge(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { self.intake.acknowledged.send(self.number).is_ok() })
    }

    /// Asks the broker to redeliver the message after a delay. If the consumer has an order, this always returns
    /// `Ok(false)`, even for a message that waits for an earlier `version`. The process must hold every pending message
    /// to keep them in order.
    fn postpone<'a>(&'a self, _: &'a Received, _: u32, after: Duration) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move {
            let unacked = &self.intake.unacked;
            if unacked.options.is_ordered || !unacked.acker.can_postpone(&self.receipt, after) {
                return Ok(false);
            }
            let _not_extending = unacked.extending.read().await;
            let nack = unacked.acker.nack(std::slice::from_ref(&self.receipt), after);
            let is_back = with_timeout("postpone a message", nack).await?;
            if is_back {
                unacked.forget(&[self.number]);
            }
            Ok(is_back)
        })
    }

    fn forward<'a>(&'a self, letter: Letter<'a>) -> BoxFuture<'a, Result<(), Error>> {
        let forwarding = self.intake.unacked.acker.forward(&self.receipt, letter);
        Box::pin(with_timeout("forward a dead letter", forwarding))
    }
}

pub(super) async fn with_timeout<T>(action: &str, request: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let answer = timeout(REQUEST_TIMEOUT, Box::pin(request)).await;
    answer.map_err(Error::cannot(action))?
}
