use std::fmt;
use std::time::Duration;

use async_nats::ConnectOptions;
use futures_util::future::BoxFuture;

use super::session;
use super::topology::Topology;
use crate::broker::{Broker, Facts, Offers, Session, Terms};
use crate::error::Error;

/// A durable pull consumer of a JetStream stream, for [`Consumer::new`](crate::Consumer::new).
#[derive(Clone)]
#[must_use]
pub struct Stream {
    topology: Topology,
    prefetch: Option<u16>,
}

impl Stream {
    /// The stream with this name on the server at this URL, such as `nats://localhost:4222`, through the durable
    /// consumer with this name. Both have to exist, unless you [`declare`](Self::declare) them.
    pub fn new(url: impl Into<String>, name: impl Into<String>, durable: impl Into<String>) -> Self {
        let topology = Topology {
            url: url.into(),
            options: ConnectOptions::new(),
            stream: name.into(),
            durable: durable.into(),
            subjects: None,
            dead_letters: None,
            ack_wait: Duration::from_secs(30),
            max_deliver: None,
        };
        Self {
            topology,
            prefetch: None,
        }
    }

    /// The client's credentials and TLS. For TLS, also enable `ring` or `aws-lc-rs` of async-nats.
    pub fn options(mut self, options: ConnectOptions) -> Self {
        self.topology.options = options;
        self
    }

    /// Creates what is missing: the stream, for these subjects, in files and without limits; and the consumer, from the
    /// first message on, with a `MaxAckPending` of 10,000. What exists is left as it is.
    pub fn declare(mut self, subjects: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.topology.subjects = Some(subjects.into_iter().map(Into::into).collect());
        self
    }

    /// The `AckWait` that [`declare`](Self::declare) asks for, at least a second: how long the messages of a process
    /// that has died stay away. It does not limit a handler, since the loop reports progress. Default: 30 seconds.
    pub fn ack_wait(mut self, wait: Duration) -> Self {
        self.topology.ack_wait = wait.max(Duration::from_secs(1));
        self
    }

    /// The `MaxDeliver` that [`declare`](Self::declare) asks for. It counts every crash and restart that a message is
    /// prefetched for, and **a message that exceeds it gets no dead letter**. Default: none.
    pub fn max_deliver(mut self, deliveries: u32) -> Self {
        self.topology.max_deliver = Some(deliveries);
        self
    }

    /// Also publishes each dead letter to this subject, once the table has it. Another stream has to store the subject;
    /// [`declare`](Self::declare) creates `NAME-dead` for it.
    pub fn copy_dead_letters(mut self, subject: impl Into<String>) -> Self {
        self.topology.dead_letters = Some(subject.into());
        self
    }

    /// How many unacknowledged messages the process has, at least one. Default: eight times the consumer's limit, but
    /// at most 2,000.
    pub fn prefetch(mut self, messages: u16) -> Self {
        self.prefetch = Some(messages);
        self
    }
}

impl Broker for Stream {
    fn connect(&self, terms: Terms) -> BoxFuture<'_, Result<Box<dyn Session>, Error>> {
        Box::pin(session::open(&self.topology, self.prefetch, terms))
    }

    fn examine(&self) -> BoxFuture<'_, Result<Facts, Error>> {
        Box::pin(self.topology.facts())
    }

    fn offers(&self) -> Offers {
        Offers {
            producer_id: true,
            position: true,
            order: false,
        }
    }
}

/// Leaves out the URL and the options, which have credentials.
impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stream")
            .field("name", &self.topology.stream)
            .field("durable", &self.topology.durable)
            .finish_non_exhaustive()
    }
}
