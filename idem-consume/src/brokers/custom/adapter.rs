//! Implements `Broker` for every `CustomBroker`. The adapter limits the number of unacknowledged messages, and ends the
//! connection after an error.

use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use idem::Received;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::data::Options;
use super::traits::{CustomBroker, Session};
use crate::brokers::{self, Broker, Incoming, Letter, Origin, SessionOptions, Settle};
use crate::consumer::doctor::RedeliveryInfo;
use crate::error::Error;

const RECEIVE: &str = "receive messages";

impl<B: CustomBroker> Broker for B {
    fn connect(&self, options: SessionOptions) -> BoxFuture<'_, Result<Box<dyn brokers::Session>, Error>> {
        Box::pin(async move {
            let wanted = Options {
                prefetch: options.prefetch(None),
                is_ordered: options.is_ordered,
            };
            let session = CustomBroker::connect(self, wanted).await;
            let session = session.map_err(Error::cannot("connect to the broker"))?;
            Ok(Box::new(SessionAdapter::start(session, options)) as Box<dyn brokers::Session>)
        })
    }

    fn examine(&self) -> BoxFuture<'_, Result<RedeliveryInfo, Error>> {
        Box::pin(async {
            let stated = self.redelivery().await;
            let Some(stated) = stated.map_err(Error::cannot("ask the broker for its settings"))? else {
                let what = "the broker does not report its redelivery window, so claims may be pruned too early";
                let remedy = "implement `CustomBroker::redelivery`";
                return Ok(RedeliveryInfo::unknown(what.to_owned(), remedy));
            };
            Ok(RedeliveryInfo {
                redelivery: stated.within,
                expiry: stated.expiry,
                delivery_limit: stated.limit,
                because: stated.because,
                ..RedeliveryInfo::default()
            })
        })
    }

    fn capabilities(&self) -> brokers::Capabilities {
        let stated = CustomBroker::capabilities(self);
        brokers::Capabilities {
            system: stated.system.unwrap_or("custom"),
            queue: String::new(),
            producer_id: stated.producer_id,
            position: stated.position,
            order: stated.order,
        }
    }
}

/// The user's session, and the task that calls its `next`. Because a task makes those calls, the user's `next` need not
/// be cancel-safe.
struct SessionAdapter<S> {
    session: Arc<S>,
    arrivals: mpsc::UnboundedReceiver<Result<Incoming, Error>>,
    task: JoinSet<()>,
    _ended: DropGuard,
}

/// A delivery's weak reference to its session. It must not keep the session alive, because the broker only redelivers
/// unsettled messages once the session is dropped.
struct SessionRef<S> {
    session: Weak<S>,
    ended: CancellationToken,
    /// An error sent here ends the session.
    arrivals: mpsc::UnboundedSender<Result<Incoming, Error>>,
}

impl<S: Session> SessionAdapter<S> {
    /// Wraps a user's session, and spawns the task that receives its messages and queues them in `arrivals`.
    fn start(session: S, options: SessionOptions) -> Self {
        let session = Arc::new(session);
        let ended = CancellationToken::new();
        let (sender, arrivals) = mpsc::unbounded_channel();

        // Each message gets this reference, to be acknowledged through. It is weak, so that a message which is still
        // running does not keep an ended session alive.
        let session_ref = Arc::new(SessionRef {
            session: Arc::downgrade(&session),
            ended: ended.clone(),
            arrivals: sender,
        });

        let mut task = JoinSet::new();
        let source = Arc::clone(&session);
        task.spawn(async move {
            let receiving = AssertUnwindSafe(receive(&*source, &session_ref, &options)).catch_unwind();

            // `receive` never succeeds, so it was cancelled, has failed, or has panicked. Pass a failure on to the
            // consumer, which then reconnects.
            let error = match options.cancelled.run_until_cancelled(receiving).await {
                None => return,
                Some(Ok(Err(error))) => error,
                Some(Err(_)) => Error::cannot(RECEIVE)("`Session::next` has panicked"),
            };
            session_ref.arrivals.send(Err(error)).ok();
        });
        Self {
            session,
            arrivals,
            task,
            _ended: ended.drop_guard(),
        }
    }
}

/// Takes messages from the session while there is room for them, in number and in bytes.
async fn receive<S: Session>(
    session: &S,
    session_ref: &Arc<SessionRef<S>>,
    options: &SessionOptions,
) -> Result<!, Error> {
    let permits = Arc::new(Semaphore::new(options.prefetch(None).into()));
    loop {
        let permit = Arc::clone(&permits).acquire_owned().await;
        let permit = permit.map_err(Error::cannot(RECEIVE))?;
        options.budget.wait_for_room().await;

        let (message, receipt) = session.next().await.map_err(Error::cannot(RECEIVE))?;
        let incoming = Incoming {
            reservation: options.budget.reserve(&message.payload, &message.headers),
            payload: message.payload,
            headers: message.headers,
            producer_id: message.producer_id,
            position: message.position,
            key: message.key,
            origin: Origin::new(message.topic, message.time),
            attempt: message.attempt,
            is_redelivered: message.is_redelivered,
            sent: message.time.unwrap_or_else(SystemTime::now),
            cancelled: options.cancelled.clone(),
            handle: Box::new(AckHandle {
                session_ref: Arc::clone(session_ref),
                receipt,
                _permit: permit,
            }),
        };
        session_ref.arrivals.send(Ok(incoming)).ok();
    }
}

impl<S: Session> brokers::Session for SessionAdapter<S> {
    fn next(&mut self) -> BoxFuture<'_, Result<Incoming, Error>> {
        Box::pin(async {
            let arrived = self.arrivals.recv().await;
            arrived.unwrap_or_else(|| Err(Error::cannot(RECEIVE)("the session has ended")))
        })
    }

    fn backlog(&self) -> BoxFuture<'static, Result<u64, Error>> {
        let session = Arc::clone(&self.session);
        Box::pin(async move {
            session
                .backlog()
                .await
                .map_err(Error::cannot("ask the broker for its backlog"))
        })
    }

    fn close(mut self: Box<Self>) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(async move {
            self.task.shutdown().await;
            self.session
                .close()
                .await
                .map_err(Error::cannot("close the connection"))
        })
    }
}

struct AckHandle<S: Session> {
    session_ref: Arc<SessionRef<S>>,
    receipt: S::Receipt,
    /// The message's slot in the prefetch.
    _permit: OwnedSemaphorePermit,
}

impl<S> SessionRef<S> {
    /// Runs `call` on the session. Returns `None` if the session has ended, or ends during the call.
    async fn call<F: Future>(&self, call: impl FnOnce(Arc<S>) -> F) -> Option<F::Output> {
        self.ended.run_until_cancelled(call(self.session.upgrade()?)).await
    }
}

impl<S: Session> Settle for AckHandle<S> {
    fn acknowledge(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let call = |session: Arc<S>| async move { session.acknowledge(&self.receipt).await };
            match self.session_ref.call(call).await {
                Some(Ok(())) => true,
                // The acknowledgement failed, so send the error to the consumer, which then reconnects. The broker
                // redelivers the message only on a new connection, and until then it would occupy a prefetch slot.
                Some(Err(error)) => {
                    let error = Error::cannot("acknowledge a message")(error);
                    self.session_ref.arrivals.send(Err(error)).ok();
                    false
                }
                None => false,
            }
        })
    }

    fn postpone<'a>(&'a self, _: &'a Received, attempt: u32, after: Duration) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move {
            let call = |session: Arc<S>| async move { session.postpone(&self.receipt, attempt, after).await };
            let postponed = self.session_ref.call(call).await.unwrap_or(Ok(false));
            postponed.map_err(Error::cannot("postpone a message"))
        })
    }

    fn forward<'a>(&'a self, letter: Letter<'a>) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            if letter.is_stored {
                return Ok(());
            }

            let received = letter.received;
            let reason = letter.reason;
            let call = |session: Arc<S>| async move { session.forward(&self.receipt, received, reason).await };
            let forwarded = self.session_ref.call(call).await;
            let forwarded = forwarded.unwrap_or_else(|| Err("the session has ended".into()));
            if forwarded.map_err(Error::cannot("forward a dead letter"))? {
                return Ok(());
            }
            letter.require_stored(
                "a dead letter is too large for the table, so its message is held. Implement `Session::forward` to \
                 store it at the broker instead",
            )
        })
    }
}
