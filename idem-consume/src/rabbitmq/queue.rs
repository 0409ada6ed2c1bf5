use std::fmt;
use std::time::Duration;

use futures_util::future::BoxFuture;
use idem::duration::write;

use super::session;
use super::topology::{Topology, find};
use crate::broker::{Broker, Facts, Offers, Session, Terms};
use crate::error::{Error, describe};

/// A RabbitMQ queue, for [`Consumer::new`](crate::Consumer::new).
#[derive(Clone)]
#[must_use]
pub struct Queue {
    topology: Topology,
    prefetch: Option<u16>,
}

impl Queue {
    /// The queue with this name on the broker at this URL, such as `amqp://guest:guest@localhost:5672/%2f`. It has to
    /// exist, unless you [`declare`](Self::declare) it. For `amqps`, enable one of lapin's TLS features.
    pub fn new(url: impl Into<String>, name: impl Into<String>) -> Self {
        let topology = Topology {
            url: url.into(),
            name: name.into(),
            declares: false,
            copies_letters: false,
            is_single: false,
            ttl: None,
            delivery_limit: 10_000,
        };
        Self {
            topology,
            prefetch: None,
        }
    }

    /// Creates what is missing of five quorum queues: this one, `NAME.dead` for its dead letters, and
    /// `NAME.wait.short`, `.medium` and `.long`, in which failed messages wait. It binds them to no exchange.
    pub fn declare(mut self) -> Self {
        self.topology.declares = true;
        self
    }

    /// The queue's `x-message-ttl`, after which a message goes to `NAME.dead`. Default: none. Like the next two, this
    /// is what [`declare`](Self::declare) asks for, and what [`doctor`](crate::Consumer::doctor) has the broker confirm.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.topology.ttl = Some(ttl);
        self
    }

    /// The queue's `x-delivery-limit`. It counts every crash, restart and lost connection that a message is prefetched
    /// for, so keep it high. Default: 10,000.
    pub fn delivery_limit(mut self, redeliveries: u32) -> Self {
        self.topology.delivery_limit = redeliveries;
        self
    }

    /// The queue's `x-single-active-consumer`: only one process gets messages at a time. An [`Order`](crate::Order)
    /// needs this to hold across processes.
    pub fn single_active_consumer(mut self) -> Self {
        self.topology.is_single = true;
        self
    }

    /// Also publishes each dead letter to `NAME.dead`, once the table has it. By default, that queue only gets the
    /// messages that are too large for the table.
    pub fn copy_dead_letters(mut self) -> Self {
        self.topology.copies_letters = true;
        self
    }

    /// How many unacknowledged messages the broker sends, at least one. Default: eight times the consumer's limit, but
    /// at most 2,000.
    pub fn prefetch(mut self, messages: u16) -> Self {
        self.prefetch = Some(messages.max(1));
        self
    }
}

impl Broker for Queue {
    fn connect(&self, terms: Terms) -> BoxFuture<'_, Result<Box<dyn Session>, Error>> {
        let fitting = u16::try_from(terms.capacity.saturating_mul(8)).unwrap_or(u16::MAX);
        let prefetch = self.prefetch.unwrap_or(fitting.min(2000));
        Box::pin(session::open(&self.topology, prefetch, terms))
    }

    /// AMQP cannot read a queue's arguments, but the broker refuses a declaration that differs from them.
    fn examine(&self) -> BoxFuture<'_, Result<Facts, Error>> {
        Box::pin(async {
            let topology = &self.topology;
            let (_connection, channel) = topology.connect().await?;
            find(&channel, topology.queue("")?).await?;
            if let Err(error) = topology.declare_main(&channel).await {
                let what = format!(
                    "the broker does not confirm the queue's arguments: {}",
                    describe(&error)
                );
                let remedy = "state them with `ttl`, `delivery_limit` and `single_active_consumer`; \
                              or compare the queue's TTL and delivery limit with the handler yourself";
                return Ok(Facts {
                    unknown: Some((what, remedy)),
                    ..Facts::default()
                });
            }
            Ok(Facts {
                redelivery: topology.ttl,
                restarts: true,
                because: topology.ttl.map_or_else(
                    || "the queue has no TTL".to_owned(),
                    |ttl| format!("a TTL of {}, which starts again after each delayed attempt", write(ttl)),
                ),
                delivery_limit: Some(topology.delivery_limit),
                ..Facts::default()
            })
        })
    }

    fn offers(&self) -> Offers {
        Offers {
            producer_id: true,
            position: false,
            order: false,
        }
    }
}

/// Leaves out the URL, which has the password.
impl fmt::Debug for Queue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Queue")
            .field("name", &self.topology.name)
            .finish_non_exhaustive()
    }
}
