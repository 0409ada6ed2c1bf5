//! The loop: connect, receive, and close or connect again.

use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use idem::Backend;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::admission::{Backoff, Lanes};
use crate::broker::{Broker, Session, Terms};
use crate::control::Status;
use crate::delivery::{Shared, deliver};
use crate::error::Error;
use crate::id::Order;

/// How long connecting may take, and closing.
const CONNECT: Duration = Duration::from_mins(1);
const CLOSE: Duration = Duration::from_secs(8);

pub(crate) struct Sessions<DB: Backend> {
    pub(crate) broker: Box<dyn Broker>,
    pub(crate) order: Order,
    pub(crate) grace: Duration,
    pub(crate) capacity: usize,
    pub(crate) shared: Arc<Shared<DB>>,
}

/// What outlives a session: a delivery that is running when its connection fails runs to its end.
#[derive(Default)]
struct Work {
    deliveries: JoinSet<()>,
    lanes: Lanes,
    /// Waiting for the tasks instead would wake the loop once more for every message.
    panicked: Arc<Notify>,
}

struct Open<'a> {
    session: Box<dyn Session>,
    lease: Lease<'a>,
}

/// Releases the session's messages however it ends, and tells the health.
struct Lease<'a>(CancellationToken, &'a Status);

impl Drop for Lease<'_> {
    fn drop(&mut self) {
        self.0.cancel();
        self.1.set_connected(false);
    }
}

impl<DB: Backend> Sessions<DB> {
    pub(crate) async fn run(&self, mut stop: Pin<&mut impl Future>) -> Result<(), Error> {
        let mut paused = self.shared.status.paused.subscribe();
        let mut has_connected = false;
        loop {
            tokio::select! {
                biased;
                _ = &mut stop => return Ok(()),
                _ = paused.wait_for(|paused| !paused) => {}
            }
            let (mut work, mut open) = (Work::default(), None);
            let is_stopped = tokio::select! {
                biased;
                _ = &mut stop => true,
                _ = paused.wait_for(|paused| *paused) => false,
                error = self.stay_connected(&mut open, &mut work, &mut has_connected) => return Err(error),
            };
            self.close(open, work).await;
            if is_stopped {
                return Ok(());
            }
        }
    }

    /// Only returns if the very first connection fails.
    async fn stay_connected<'a>(
        &'a self,
        open: &mut Option<Open<'a>>,
        work: &mut Work,
        has_connected: &mut bool,
    ) -> Error {
        let mut backoff = Backoff::new();
        loop {
            let error = match self.connect().await {
                Ok(new) => {
                    *has_connected = true;
                    let since = Instant::now();
                    let panicked = Arc::clone(&work.panicked);
                    let error = tokio::select! {
                        biased;
                        // Perhaps in a policy's hook. Only a new session gets the message again.
                        () = panicked.notified() => Error::cannot("settle a message")("its task has panicked"),
                        error = self.receive(open.insert(new), work) => error,
                    };
                    *open = None;
                    // A session that fails at once is no better than a connection that does.
                    if since.elapsed() > Duration::from_secs(1) {
                        backoff = Backoff::new();
                    }
                    error
                }
                Err(error) if *has_connected => error,
                Err(error) => return error,
            };
            self.shared.status.report(&error);
            sleep(backoff.next()).await;
        }
    }

    async fn connect(&self) -> Result<Open<'_>, Error> {
        let status = &self.shared.status;
        let lease = Lease(CancellationToken::new(), status);
        let connecting = self.broker.connect(Terms {
            capacity: self.capacity,
            is_ordered: self.order != Order::Any,
            released: lease.0.clone(),
            status: Arc::clone(status),
        });
        let session = timeout(CONNECT, connecting).await;
        let session = session.map_err(Error::cannot("connect to the broker"))??;
        status.set_connected(true);
        Ok(Open { session, lease })
    }

    async fn receive(&self, open: &mut Open<'_>, work: &mut Work) -> Error {
        loop {
            let incoming = match open.session.next().await {
                Ok(incoming) => incoming,
                Err(error) => return error,
            };
            let mut turn = self.order.of(&incoming).map(|key| work.lanes.join(key));
            let (shared, panicked) = (Arc::clone(&self.shared), Arc::clone(&work.panicked));
            let session = open.lease.0.clone();
            work.deliveries.spawn(async move {
                let delivery = pin!(deliver(&shared, incoming, &mut turn));
                if AssertUnwindSafe(delivery).catch_unwind().await.is_err() {
                    // Before its turn ends, or its successor would overtake it.
                    session.cancel();
                    panicked.notify_one();
                }
            });
            while work.deliveries.try_join_next().is_some() {}
        }
    }

    async fn close(&self, open: Option<Open<'_>>, mut work: Work) {
        if let Some(open) = &open {
            open.lease.0.cancel();
        }
        let drained = async { while work.deliveries.join_next().await.is_some() {} };
        timeout(self.grace, drained).await.ok();
        work.deliveries.shutdown().await;
        if let Some(Open { session, lease }) = open {
            let closed = timeout(CLOSE, session.close()).await;
            if let Err(error) = closed.map_err(Error::cannot("close the connection")).flatten() {
                self.shared.status.report(&error);
            }
            drop(lease);
        }
    }
}
