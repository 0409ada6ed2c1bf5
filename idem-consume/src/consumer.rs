use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use idem::error::{AsError, LetterError};
use idem::failures::Handled;
use idem::{Backend, BatchOutcome, DeadLetters, Policy};
use sqlx::Pool;
use tokio::task::JoinSet;

use crate::admission::{Gate, Limit};
use crate::broker::Broker;
use crate::control::{Control, Status};
use crate::delivery::Shared;
use crate::doctor;
use crate::error::Error;
use crate::finding::Finding;
use crate::handler::{self, Handler};
use crate::id::{Id, Order};
use crate::message::Message;
use crate::sessions::Sessions;

/// The loop that takes messages from a broker to a handler, and each verdict back.
#[must_use = "a consumer does nothing until it is run"]
pub struct Consumer {
    broker: Box<dyn Broker>,
    id: Id,
    order: Order,
    limit: Option<Limit>,
    policy: Policy,
    grace: Duration,
    status: Arc<Status>,
}

impl Consumer {
    /// A consumer of this queue or topic. Its name is the handler's `consumer`. The loop stores its own dead letters
    /// under that name, and they can be replayed to handlers of any name.
    /// With the feature `metrics`, install the recorder first.
    pub fn new(name: impl Into<String>, broker: impl Broker, id: Id) -> Self {
        Self {
            order: if broker.offers().order { Order::Key } else { Order::Any },
            broker: Box::new(broker),
            id,
            limit: None,
            policy: Policy::new(),
            grace: Duration::from_secs(20),
            status: Arc::new(Status::new(name.into())),
        }
    }

    /// Which messages run one after the other. Default: [`Order::Key`] on Kafka and on a FIFO queue of SQS,
    /// otherwise [`Order::Any`].
    pub fn order(mut self, order: Order) -> Self {
        self.order = order;
        self
    }

    /// How many deliveries, or batches, run at once. Default: the size of the pool.
    ///
    /// Give consumers that share a pool the same limit. One above the pool's size only pays if handlers call effects,
    /// which hold no connection meanwhile. The pool then bounds the transactions, and each effect's
    /// `Provider::concurrency` its calls.
    pub fn limit(mut self, limit: &Limit) -> Self {
        self.limit = Some(limit.clone());
        self
    }

    /// The delays between attempts, and what counts as an outage. Default: [`Policy::new`].
    pub fn policy(mut self, policy: &Policy) -> Self {
        self.policy = policy.clone();
        self
    }

    /// How long running deliveries get to finish at a shutdown or a pause, before they are cancelled and rolled back.
    /// Default: 20 seconds.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// A handle to pause and resume the consumer, and to check its health.
    #[must_use]
    pub fn control(&self) -> Control {
        Control(Arc::clone(&self.status))
    }

    /// Compares the broker's settings with what this consumer's handlers declare. It changes nothing.
    /// [`idem::doctor`](idem::doctor()) checks the database.
    ///
    /// # Errors
    ///
    /// If the broker is unreachable, or lacks the queue or topic.
    pub async fn doctor(&self) -> Result<Vec<Finding>, Error> {
        let facts = self.broker.examine().await?;
        Ok(doctor::findings(&self.status.consumer, &self.policy, &facts))
    }

    /// Calls the closure for each message, in a task of its own, until `stop` completes. Then it finishes the running
    /// deliveries, and returns the other messages to the broker. Dropping the future is as safe as a crash.
    ///
    /// The closure may be called more than once for a message, so it should only decode it and call handlers.
    ///
    /// # Errors
    ///
    /// Only at the start: if the settings cannot work, the table of dead letters is missing, or the first connection to
    /// the broker fails. Later errors are retried, and show in [`Control::health`], the metrics and the log.
    pub async fn run<DB, F, Fut, T, E, Kind>(self, pool: &Pool<DB>, stop: impl Future, handler: F) -> Result<(), Error>
    where
        DB: Backend,
        F: Fn(Message<DB>) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<T, E>> + Send + 'static,
        T: Handled,
        E: AsError<Kind>,
    {
        let limit = self.limit_for(pool);
        self.serve(pool, stop, handler::single(handler), limit).await
    }

    /// Like [`run`](Self::run), for a handler with `each`. The closure gets up to `size` messages that are ready, and
    /// has to pass on all of them, in their order. If a batch fails, [`idem::batch`](idem::batch()) delivers its
    /// messages one by one. Such a handler has no `attempts`, so a message that kills the process is never given up.
    ///
    /// # Errors
    ///
    /// As for [`run`](Self::run).
    pub async fn run_batches<DB, F, Fut, T, E, Kind>(
        self,
        pool: &Pool<DB>,
        stop: impl Future,
        size: usize,
        handler: F,
    ) -> Result<(), Error>
    where
        DB: Backend,
        F: Fn(Vec<Message<DB>>) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<BatchOutcome<T>, E>> + Send + 'static,
        T: Send + 'static,
        E: From<idem::Error> + AsError<Kind> + Send + 'static,
        Kind: 'static,
    {
        let (limit, size) = (self.limit_for(pool), size.max(1));
        // One more batch gathers while the others run.
        let messages = Limit::new(size.saturating_mul(limit.size + 1));
        let (handler, batches) = handler::batched(handler, size, limit);
        // The set ends its task when it is dropped.
        let mut task = JoinSet::new();
        task.spawn(batches);
        self.serve(pool, stop, handler, messages).await
    }

    async fn serve<DB: Backend>(
        self,
        pool: &Pool<DB>,
        stop: impl Future,
        handler: Handler<DB>,
        limit: Limit,
    ) -> Result<(), Error> {
        self.id.check(&self.broker.offers())?;
        self.order.check()?;
        let letters = DeadLetters::new(pool);
        let mut stop = std::pin::pin!(stop);
        // Any other error is an outage, which the deliveries will wait for.
        let probed = tokio::select! {
            probed = letters.show(0) => probed,
            _ = &mut stop => return Ok(()),
        };
        if let Err(error @ idem::Error::Letter(LetterError::NoTables(_))) = probed {
            return Err(Error::Letters(error));
        }
        let sessions = Sessions {
            broker: self.broker,
            order: self.order,
            grace: self.grace,
            capacity: limit.size,
            shared: Arc::new(Shared {
                id: self.id,
                pool: pool.clone(),
                policy: self.policy,
                handler,
                gate: Gate::new(limit),
                status: self.status,
                letters,
            }),
        };
        sessions.run(stop).await
    }

    fn limit_for<DB: Backend>(&self, pool: &Pool<DB>) -> Limit {
        let connections = pool.options().get_max_connections() as usize;
        self.limit.clone().unwrap_or_else(|| Limit::new(connections))
    }
}

impl fmt::Debug for Consumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consumer")
            .field("name", &self.status.consumer)
            .field("id", &self.id)
            .field("order", &self.order)
            .finish_non_exhaustive()
    }
}
