//! Finds and declares a queue, its bindings, its dead-letter queue, and the queues in which its messages wait.

use std::time::Duration;

use idem_connect::rabbitmq::Servers;
use lapin::options::{BasicConsumeOptions, BasicQosOptions, QueueBindOptions, QueueDeclareOptions};
use lapin::protocol::{AMQPErrorKind, AMQPSoftError};
use lapin::types::{AMQPValue, FieldTable, ShortString};
use lapin::{Channel, Connection, ErrorKind, Queue};

use crate::error::Error;

/// The delivery limit of a queue for which none is stated.
pub(super) const DELIVERY_LIMIT: u32 = 10_000;

/// The waiting queues, each with its longest delay. Messages only expire at the head of a queue, so short delays must
/// not wait behind long ones.
const WAITS: [(&str, Duration); 3] = [
    (".wait.short", Duration::from_secs(4)),
    (".wait.medium", Duration::from_secs(40)),
    (".wait.long", Duration::MAX),
];

/// After how many redeliveries a quorum queue of RabbitMQ 4 gives up, unless it is told otherwise.
pub(super) const BROKERS_LIMIT: u32 = 20;

#[derive(Clone)]
pub(super) struct Topology {
    pub(super) servers: Servers,
    pub(super) name: String,
    pub(super) declares: bool,
    pub(super) copies_letters: bool,
    /// Whether the queue has `x-single-active-consumer`.
    pub(super) is_single: bool,
    pub(super) ttl: Option<Duration>,
    /// The `x-delivery-limit` that the user stated, if any.
    pub(super) stated_limit: Option<u32>,
    /// Exchanges, each with a routing key.
    pub(super) bindings: Vec<(String, String)>,
}

impl Topology {
    /// Returns the main queue's name with `suffix` appended.
    pub(super) fn queue(&self, suffix: &str) -> Result<ShortString, Error> {
        short(&format!("{}{suffix}", self.name))
    }

    pub(super) fn dead(&self) -> Result<ShortString, Error> {
        self.queue(".dead")
    }

    /// Returns the name of the waiting queue for this delay.
    pub(super) fn wait(&self, delay: Duration) -> Result<ShortString, Error> {
        let fitting = WAITS.iter().find(|(_, longest)| delay <= *longest);
        self.queue(fitting.map_or("", |(suffix, _)| suffix))
    }

    pub(super) fn delivery_limit(&self) -> u32 {
        self.stated_limit.unwrap_or(DELIVERY_LIMIT)
    }

    /// Declares the waiting queues, whose expired messages go to the main queue. They keep the broker's default
    /// delivery limit, since a message that exceeds it merely reaches the main queue early.
    pub(super) async fn declare_waits(&self, connection: &Connection) -> Result<(), Error> {
        for (suffix, _) in WAITS {
            declare(connection, self.queue(suffix)?, leading_to(&self.queue("")?)).await?;
        }
        Ok(())
    }

    /// Declares `NAME.dead` with a delivery limit that is never reached. Returns `false` if the queue exists from an
    /// earlier release, with the broker's default limit. That is a risk: each time that someone views a dead letter
    /// counts as a delivery, and at the limit the dead letter is deleted.
    pub(super) async fn declare_dead(&self, connection: &Connection) -> Result<bool, Error> {
        let mut arguments = quorum();
        // Use `i32::MAX` instead of -1, which means "no limit" only since RabbitMQ 4.
        arguments.insert("x-delivery-limit".into(), i32::MAX.into());
        let declared = declare(connection, self.dead()?, arguments).await;
        if is_refused(&declared) {
            return declare(connection, self.dead()?, quorum()).await.map(|()| false);
        }
        declared.map(|()| true)
    }

    /// Declares the main queue. The broker refuses if the queue exists with other arguments.
    pub(super) async fn declare_main(&self, connection: &Connection) -> Result<(), Error> {
        let mut arguments = leading_to(&self.dead()?);
        arguments.insert("x-delivery-limit".into(), i64::from(self.delivery_limit()).into());
        if let Some(ttl) = self.ttl {
            let ttl = i64::try_from(ttl.as_millis()).unwrap_or(i64::MAX);
            arguments.insert("x-message-ttl".into(), ttl.into());
        }
        if self.is_single {
            arguments.insert("x-single-active-consumer".into(), true.into());
        }
        declare(connection, self.queue("")?, arguments).await
    }

    pub(super) async fn bind(&self, channel: &Channel) -> Result<(), Error> {
        for (exchange, key) in &self.bindings {
            let options = QueueBindOptions::default();
            let arguments = FieldTable::default();
            let bound = channel.queue_bind(self.queue("")?, short(exchange)?, short(key)?, options, arguments);
            let action = format!("bind the queue `{}` to the exchange `{exchange}`", self.name);
            bound.await.map_err(Error::cannot(action))?;
        }
        Ok(())
    }

    /// Fails if the queue is a stream. AMQP cannot read a queue's type, but only a stream accepts a subscription with
    /// an offset. For any other queue, the broker logs the refusal as an error.
    pub(super) async fn refuse_stream(&self, connection: &Connection) -> Result<(), Error> {
        let channel = channel(connection).await?;
        let mut offset = FieldTable::default();
        offset.insert("x-stream-offset".into(), text("next"));
        limit(&channel, 1).await?;
        let subscribed = channel.basic_consume(self.queue("")?, "".into(), BasicConsumeOptions::default(), offset);
        if subscribed.await.is_err() {
            return Ok(());
        }
        Err(Error::Settings(format!(
            "the queue `{}` is a stream, which forgets what a consumer has acknowledged, so messages would be \
             skipped; use a quorum queue",
            self.name
        )))
    }
}

/// Returns the arguments of a quorum queue that dead-letters its expired messages to `queue`. Without `at-least-once`
/// and `reject-publish`, messages could be lost on the way.
fn leading_to(queue: &ShortString) -> FieldTable {
    let mut arguments = quorum();
    arguments.insert("x-dead-letter-exchange".into(), text(""));
    arguments.insert("x-dead-letter-routing-key".into(), text(queue.as_str()));
    arguments.insert("x-dead-letter-strategy".into(), text("at-least-once"));
    arguments.insert("x-overflow".into(), text("reject-publish"));
    arguments
}

fn quorum() -> FieldTable {
    let mut arguments = FieldTable::default();
    arguments.insert("x-queue-type".into(), text("quorum"));
    arguments
}

pub(super) async fn channel(connection: &Connection) -> Result<Channel, Error> {
    let channel = connection.create_channel().await;
    channel.map_err(Error::cannot("open a channel"))
}

pub(super) async fn limit(channel: &Channel, prefetch: u16) -> Result<(), Error> {
    let limited = channel.basic_qos(prefetch, BasicQosOptions::default()).await;
    limited.map_err(Error::cannot("set the prefetch"))
}

/// Looks up a queue, with its numbers of messages and consumers. If the queue does not exist, this fails, and the
/// broker closes the channel.
pub(super) async fn find(channel: &Channel, queue: ShortString) -> Result<Queue, Error> {
    let action = format!("find the queue `{queue}`; create it, or call `declare()`");
    let options = QueueDeclareOptions::default().passive();
    let found = channel.queue_declare(queue, options, FieldTable::default()).await;
    found.map_err(Error::cannot(action))
}

pub(super) fn is_missing(found: &Result<Queue, Error>) -> bool {
    found
        .as_ref()
        .is_err_and(|error| reply(error, &AMQPSoftError::NOTFOUND).is_some())
}

/// Whether the broker has refused a request because of its arguments.
pub(super) fn is_refused<T>(reply: &Result<T, Error>) -> bool {
    reply.as_ref().is_err_and(|error| refusal(error).is_some())
}

/// Returns the broker's text, if it has refused a request because of its arguments.
pub(super) fn refusal(error: &Error) -> Option<&str> {
    reply(error, &AMQPSoftError::PRECONDITIONFAILED)
}

/// Returns the broker's text, if the error is its reply with this code.
fn reply<'e>(error: &'e Error, code: &AMQPSoftError) -> Option<&'e str> {
    let Error::Broker { source, .. } = error else {
        return None;
    };
    let ErrorKind::ProtocolError(reply) = source.downcast_ref::<lapin::Error>()?.kind() else {
        return None;
    };
    let has_code = matches!(reply.kind(), AMQPErrorKind::Soft(found) if found == code);
    has_code.then(|| reply.get_message().as_str())
}

/// Declares a queue on a channel of its own, since a refusal closes the channel.
pub(super) async fn declare(connection: &Connection, queue: ShortString, arguments: FieldTable) -> Result<(), Error> {
    let action = format!("declare the queue `{queue}`");
    let channel = channel(connection).await?;
    let declared = channel
        .queue_declare(queue, QueueDeclareOptions::durable(), arguments)
        .await;
    declared.map(drop).map_err(Error::cannot(action))
}

fn short(name: &str) -> Result<ShortString, Error> {
    let error = |_| Error::Settings(format!("`{name}` is too long for a name or routing key of RabbitMQ"));
    ShortString::try_new(name).map_err(error)
}

pub(super) fn text(text: &str) -> AMQPValue {
    AMQPValue::LongString(text.into())
}
