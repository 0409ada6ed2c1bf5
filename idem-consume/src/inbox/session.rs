//! Reads the inbox table as if it were a broker. The statements run in a background task, the [`Pump`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join, try_join};
use idem::Backend;
use idem::inbox::Queue;
use idem::internal::{Subscription, erased};
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinSet;

use crate::brokers::{Broker, Capabilities, INBOX, Incoming, Session, SessionOptions};
use crate::consumer::doctor::RedeliveryInfo;
use crate::error::Error;
use crate::inbox::commands::Command;
use crate::inbox::pump::{Pump, READ};
use crate::inbox::waits::Waits;

/// A broker that reads the inbox table. It delivers the messages that were sent to the inbox or, if `waits` is set, the
/// messages that a consumer has stored there for a retry.
pub struct Source<DB: Backend> {
    queue: Queue<DB>,
    waits: Option<Arc<Waits<DB>>>,
    /// The leased rows. They outlive the background task that leased them, so that after a failure, the next task can
    /// release them.
    subscription: Arc<Mutex<Option<Subscription<DB>>>>,
}

impl<DB: Backend> Source<DB> {
    pub(crate) fn new(queue: Queue<DB>, waits: Option<Arc<Waits<DB>>>) -> Self {
        let subscription = Arc::default();
        Self {
            queue,
            waits,
            subscription,
        }
    }
}

impl<DB: Backend> Broker for Source<DB> {
    /// Starts the background task that leases rows from the inbox table, and returns the session through which the
    /// consumer receives them.
    fn connect(&self, options: SessionOptions) -> BoxFuture<'_, Result<Box<dyn Session>, Error>> {
        Box::pin(async move {
            // The lock waits for the previous task to end. Release the rows that it still had leased, and drop the
            // wake-up checks that were registered for them.
            let mut subscription = Arc::clone(&self.subscription).lock_owned().await;
            let held = subscription.get_or_insert_with(|| Subscription::new(self.queue.clone(), options.lease));
            held.release().await.map_err(Error::cannot(READ))?;
            if let Some(waits) = &self.waits {
                waits.order.forget_watches();
            }

            // Leased rows go to the consumer through the first channel, and their results come back through the second.
            let (deliveries, incoming) = mpsc::unbounded_channel();
            let (commands, received) = mpsc::unbounded_channel();
            if let Some(waits) = &self.waits {
                waits.set_reader(commands.clone());
            }
            let closing = options.cancelled.clone();
            let pump = Pump::new(options, self.waits.clone(), deliveries, commands.clone());
            let has_backlog = Arc::clone(&pump.has_backlog);

            let mut task = JoinSet::new();
            let waits = self.waits.clone();
            task.spawn(erased(async move {
                let pumping = erased(pump.run(subscription, received));

                // If this session reads messages that wait for a retry, also count and monitor those rows until it
                // closes.
                let Some(waits) = waits else { return pumping.await };
                let watching = join(waits.watch(&closing), waits.watch_siblings(&closing)).map(Ok);
                try_join(pumping, watching).await.map(drop)
            }));
            Ok(Box::new(InboxSession {
                incoming,
                commands,
                has_backlog,
                task,
            }) as Box<dyn Session>)
        })
    }

    /// Reports a redelivery period of zero. The pruner keeps claims for as long as a row waits in the inbox, so
    /// handlers need no extra retention for it.
    fn examine(&self) -> BoxFuture<'_, Result<RedeliveryInfo, Error>> {
        let info = RedeliveryInfo {
            redelivery: Some(Duration::ZERO),
            ..RedeliveryInfo::default()
        };
        Box::pin(async { Ok(info) })
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities {
            system: INBOX,
            queue: self.queue.name().to_owned(),
            producer_id: true,
            position: true,
            order: true,
        }
    }
}

/// What the consumer holds in place of a broker connection when it reads the inbox. The queries run in the background
/// `task`, which is a [`Pump`].
struct InboxSession {
    incoming: mpsc::UnboundedReceiver<Incoming>,
    commands: mpsc::UnboundedSender<Command>,
    has_backlog: Arc<AtomicBool>,
    task: JoinSet<Result<(), Error>>,
}

impl InboxSession {
    async fn ended(&mut self) -> Result<(), Error> {
        let ended = self.task.join_next().await.unwrap_or(Ok(Ok(())));
        ended.map_err(Error::cannot(READ))?
    }
}

impl Session for InboxSession {
    fn next(&mut self) -> BoxFuture<'_, Result<Incoming, Error>> {
        Box::pin(async {
            if let Some(incoming) = self.incoming.recv().await {
                return Ok(incoming);
            }
            self.ended().await?;
            Err(Error::cannot(READ)("the session has ended"))
        })
    }

    /// Returns 1 if the background task's last poll could not take all rows that were due, and otherwise 0. This needs
    /// no query of its own, because the task polls all the time, and ends with an error if a poll fails.
    fn backlog(&self) -> BoxFuture<'static, Result<u64, Error>> {
        std::future::ready(Ok(self.has_backlog.load(Relaxed).into())).boxed()
    }

    fn close(mut self: Box<Self>) -> BoxFuture<'static, Result<(), Error>> {
        self.commands.send(Command::Close).ok();
        Box::pin(async move { self.ended().await })
    }
}
