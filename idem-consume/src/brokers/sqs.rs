//! Amazon SQS, through [`aws_sdk_sqs`]. Start with
//! [the guide](https://docs.rs/idem-sqlx/latest/idem/guide/brokers/index.html); this page has the details.
//!
//! # Before you deploy
//!
//! The re-exported SDK only has an HTTP client with the feature `tls`, or with its own default features. The consumer needs the
//! permissions `GetQueueUrl`, `GetQueueAttributes`, `ReceiveMessage`, `DeleteMessage` and `ChangeMessageVisibility`.
//! [`declare`](Queue::declare) also needs `CreateQueue`, and `copy_dead_letters` needs `SendMessage`.
//!
//! - **Set alarms on SQS's own dead-letter queue, and on `ApproximateAgeOfOldestMessage`.** After `maxReceiveCount` receives, SQS moves
//!   a message without saying why, and it leaves no trace of one that expires. On a standard queue, that metric ignores messages that
//!   have been received three times.
//! - `declare` creates queues that keep messages for 14 days. To allow for one redrive, set `redelivery` to `"28d"`, or to `"42d"` on a
//!   FIFO queue.
//! - On a standard queue, a service refuses an order or `Id::Event`, unless you choose `Order::Any`, or call `waive("order")` to keep
//!   the order only within each process.
//!
//! # Visibility
//!
//! The loop extends the [visibility timeout](Queue::visibility_timeout) of all messages that it has, running or
//! waiting, three times in each timeout. At a shutdown, it makes them visible at once.
//!
//! A failed message waits in the queue: its delay, rounded up to a second, becomes its visibility timeout. SQS hides a
//! message for at most 12 hours after it was received, so **a longer delay is cut off**. A message that the loop holds
//! for longer is received again, and the claim lets only one copy take effect.
//!
//! # Requests
//!
//! Deletes are gathered for up to 50 ms, and sent ten to a request. SQS answers such a request with success even if
//! entries have failed, so the loop looks at each. A failed entry returns as a duplicate.
//!
//! A process has one long poll open at a time, which brings at most ten messages. The poll lasts up to 5 seconds, or
//! one second while the process has messages to give back. A shutdown waits for it, because SQS would hide messages for
//! a poll that nobody listens to.
//!
//! If a request fails despite your client's retries, or has no answer after 15 seconds, the loop starts again. Messages
//! that were waiting return when their visibility ends.
//!
//! # FIFO queues
//!
//! A message's group is in the header `idem-group`. A failed message waits in the process, and the rest of its group
//! waits behind it, all kept invisible. Returning the rest would count a receive for each, and let the redrive policy
//! take messages that have never run. At a shutdown they go back together, and SQS delivers them in order.
//!
//! SQS delivers nothing more of a group while one of its messages is in flight. So under `gapless`, a version that was
//! sent too early blocks its group. On a standard queue, an order only preserves the order of arrival.
//!
//! # Moving to a FIFO queue
//!
//! A standard queue cannot become a FIFO queue. These steps lose no message:
//!
//! 1. Create the FIFO queue, with a redrive policy that leads to a FIFO queue of its own.
//! 2. Stop all producers, and start them with the new queue. They have to set a `MessageGroupId` and a
//!    `MessageDeduplicationId`, as idem's publisher does.
//! 3. Wait until the old queue has no message left, whether visible, delayed or in flight.
//! 4. Stop the old workers, and then start the new ones with the same name for the `Consumer`. If messages wait in the inbox, startup
//!    refuses the new queue. Accept that change: under the same name, they are delivered first.
//! 5. Run `idem dismiss`, and delete the old queue.
//!
//! # The redrive policy
//!
//! An outage costs one receive in 12 hours, because the loop holds its messages. A message that fails on its last
//! receive is held too, until it succeeds or has its letter. If the consumer is paused, stopped or disconnected
//! meanwhile, SQS moves the message. Without `attempts` on the handler, each receive counts as an attempt.
//!
//! [`copy_dead_letters`](Queue::copy_dead_letters) adds the attribute `idem-reason`. If SQS refuses that, for example
//! as an eleventh attribute, the copy goes without it.
//!
//! # Health
//!
//! Requests that keep being denied make the health false, with the error of SQS as the reason.
//!
//! While nothing arrives, the loop reads the queue's counts, to find messages that wait behind its own. The counts are
//! approximate, so on a standard queue a poll that has found nothing outweighs them. On a FIFO queue they only count
//! while no other process has a message in flight, because the visible messages may belong to that process's groups.
//!
//! `Health::last_loss` reports a queue that was deleted and created again during the life of the process.
//!
//! # What the doctor sees
//!
//! The doctor compares `MessageRetentionPeriod` with the handler's windows, and reports a period that is below a day or
//! shorter than the attempts may take. It compares `maxReceiveCount` with `attempts`. It does not add the time that a
//! message spends in the dead-letter queue before a redrive. A queue that is yet to be declared is judged by the
//! settings that it will get.
//!
//! # What is not tested
//!
//! The tests run on moto, an imitation of SQS, which cannot show:
//!
//! - a restart of the broker, credentials, real permissions, throttling, quotas and the real latency;
//! - a standard queue's own duplicates and disorder, and counts that are only approximate;
//! - a delete with an outdated receipt handle, which moto honours and SQS may ignore;
//! - the order of a FIFO group after a crash, for which the tests correct moto;
//! - the refusal of a copy for its attributes, and a message that is really held for 12 hours.

mod backlog;
mod consume;
mod inspect;
mod topology;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use aws_sdk_sqs::Client;
use futures_util::future::BoxFuture;

use self::consume::CEILING;
use self::topology::Topology;
use crate::brokers::{Broker, Capabilities, Session, SessionOptions};
use crate::consumer::doctor::RedeliveryInfo;
use crate::error::Error;

/// An Amazon SQS queue to consume from.
///
/// Pass it to [`Consumer::new`](crate::Consumer::new), or to `Service::broker`.
///
/// # Examples
///
/// ```no_run
/// # use idem_consume::aws_sdk_sqs;
/// # use idem_consume::sqs::Queue;
/// use idem::consumer::{Consumer, Error, Id};
/// use sqlx::{PgConnection, PgPool};
///
/// #[idem::idempotent(key = "id", consumer = "billing", attempts = 5)]
/// async fn book(tx: &mut PgConnection, id: &str, amount: i64) -> anyhow::Result<()> {
///     sqlx::query("INSERT INTO payments (amount) VALUES ($1)").bind(amount).execute(tx).await?;
///     Ok(())
/// }
///
/// async fn consume(pool: &PgPool, client: &aws_sdk_sqs::Client) -> Result<(), Error> {
///     let queue = Queue::new(client, "payments").declare();
///     Consumer::new("billing", queue, Id::Header("id"))
///         .run(pool, tokio::signal::ctrl_c(), async |message| {
///             book(message.source(), message.id(), message.json()?).await
///         })
///         .await
/// }
/// ```
///
/// # Failures
///
/// Nothing connects until the consumer runs. [`Consumer::run`](crate::Consumer::run) returns an error if the first
/// connection fails, or if the queue is missing and not declared. After that, the consumer reconnects by itself,
/// and reports problems in its [`Health`](crate::Health). [The reference] has the details.
///
/// [The reference]: crate::sqs
#[derive(Clone)]
#[must_use]
pub struct Queue {
    topology: Topology,
    visibility: Duration,
    prefetch: Option<u16>,
}

impl Queue {
    /// The queue with this name or URL, which has to exist unless you [`declare`](Self::declare) it. If the name ends
    /// with `.fifo`, the messages of a group run in order.
    pub fn new(client: &Client, name: impl Into<String>) -> Self {
        let topology = Topology {
            client: client.clone(),
            name: name.into(),
            declares: false,
            copies_letters: false,
            max_receive_count: 1000,
            created: Arc::default(),
        };
        Self {
            topology,
            visibility: Duration::from_secs(30),
            prefetch: None,
        }
    }

    /// Creates the queue if it is missing, with a redrive policy that leads to `NAME-dead`. Both keep messages for 14
    /// days. A queue that exists, or is named by its URL, is left as it is, and the doctor warns if its redrive policy
    /// differs.
    pub fn declare(mut self) -> Self {
        self.topology.declares = true;
        self
    }

    /// The `maxReceiveCount` that [`declare`](Self::declare) asks for. SQS counts every crash and restart that a
    /// message is prefetched for, so keep it high. Default: 1,000, the most that SQS allows.
    pub fn max_receive_count(mut self, receives: u32) -> Self {
        self.topology.max_receive_count = receives;
        self
    }

    /// How long the messages of a process that has died stay hidden, from 2 seconds to 12 hours. It replaces the
    /// queue's own visibility timeout, and does not limit a handler, since the loop extends it. Default: 30 seconds.
    pub fn visibility_timeout(mut self, timeout: Duration) -> Self {
        self.visibility = timeout.clamp(Duration::from_secs(2), CEILING);
        self
    }

    /// Also sends each dead letter to the queue that the redrive policy names, once the table has it. A copy that is too
    /// large for that queue is left out.
    ///
    /// Replay dead letters with idem. SQS's own redrive does not run such a message, because idem has recorded it as given up.
    pub fn copy_dead_letters(mut self) -> Self {
        self.topology.copies_letters = true;
        self
    }

    /// How many messages the process has in flight, at least one. Default: eight times the consumer's limit, but at
    /// most 2,000.
    pub fn prefetch(mut self, messages: u16) -> Self {
        self.prefetch = Some(messages);
        self
    }
}

impl Broker for Queue {
    fn check_settings(&self) -> Result<(), Error> {
        if self.topology.name.is_empty() {
            return Err(Error::impossible("SQS")("give the queue's name or URL"));
        }
        if self.topology.client.config().region().is_none() {
            return Err(Error::impossible("SQS")("the client has no region; set `AWS_REGION`"));
        }
        Ok(())
    }

    fn connect(&self, options: SessionOptions) -> BoxFuture<'_, Result<Box<dyn Session>, Error>> {
        Box::pin(consume::open(&self.topology, self.visibility, self.prefetch, options))
    }

    fn examine(&self) -> BoxFuture<'_, Result<RedeliveryInfo, Error>> {
        Box::pin(inspect::examine(&self.topology))
    }

    fn copies_dead_letters(&self) -> bool {
        self.topology.copies_letters
    }

    fn ordered_alternative(&self) -> Option<String> {
        if self.topology.is_fifo() {
            return None;
        }
        let name = &self.topology.name;
        let declare = if self.topology.declares { ".declare()" } else { "" };
        Some(format!(
            "read a new FIFO queue, such as `Queue::new(client, \"{name}.fifo\"){declare}`. If `{name}` exists already, move its \
             messages as https://docs.rs/idem-sqlx/latest/idem/sqs/index.html#moving-to-a-fifo-queue says"
        ))
    }

    /// There is no `producer_id`, because the `MessageDeduplicationId` may be just a hash of the body.
    fn capabilities(&self) -> Capabilities {
        Capabilities {
            system: "aws_sqs",
            queue: self.topology.name.clone(),
            producer_id: false,
            position: true,
            order: self.topology.is_fifo(),
        }
    }
}

/// Leaves out the client, which has credentials.
impl fmt::Debug for Queue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Queue")
            .field("name", &self.topology.name)
            .finish_non_exhaustive()
    }
}
