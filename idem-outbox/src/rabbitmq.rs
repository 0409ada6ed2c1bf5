//! The publisher for RabbitMQ.

use std::convert::identity;
use std::fmt;

use idem::outbox::{Outgoing, PublishError, Publisher};
use idem_connect::rabbitmq::{Connection, Servers};
use lapin::options::{BasicPublishOptions, ConfirmSelectOptions};
use lapin::protocol::{AMQPErrorKind, AMQPSoftError};
use lapin::types::{AMQPValue, FieldTable, ShortString};
use lapin::{BasicProperties, Channel, Confirmation, ErrorKind};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::headers;
use crate::reconnecting::{Failure, Reconnecting};
use crate::throttle::Throttle;

const PERSISTENT: u8 = 2;

/// The bytes that a header frame needs besides the headers: four short properties, and the frame's own fields.
const FRAME_OVERHEAD: usize = 1100;

/// Publishes to an exchange of RabbitMQ, with the event's topic as the routing key: persistent, mandatory and
/// confirmed.
///
/// The id, name, correlation id and content type are also set as the properties `message_id`, `type`, `correlation_id`
/// and `content_type`.
///
/// An event is refused if no queue takes its routing key, the event or its headers are too large, or the user may not
/// write to that topic. A missing or forbidden exchange is an outage. So is a memory or disk alarm, during which the
/// publisher keeps its connection.
///
/// A queue that is full or has no leader is an outage too, since the broker gives the same answer for both. The other
/// queues with its routing key get a copy at each try. So the publisher then probes that routing key with one event at
/// a time, after pauses that grow to 30 seconds, and sends more at once as they are confirmed.
///
/// Use durable queues, because a confirm from any other means nothing after a restart. Each event in flight has its own
/// channel: up to 256 with the relay's default `concurrency`, and never more than half of `channel_max`.
///
/// CloudEvents attributes have the prefix `cloudEvents_`, and `datacontenttype` is the property `content_type`.
///
/// # Examples
///
/// In a service, pass the publisher to `Service::publish_to`. Without one, run the outbox's relay yourself:
///
/// ```no_run
/// # use idem_outbox::RabbitMq;
/// use idem::Outbox;
///
/// async fn relay(
///     pool: &sqlx::PgPool,
///     stop: impl Future<Output = ()> + Send,
/// ) -> Result<(), idem::Error> {
///     let outbox = Outbox::new(pool);
///     outbox.migrate().await?;
///     let publisher = RabbitMq::new("amqp://localhost", "amq.topic");
///     outbox.relay(publisher).on_error(|error| eprintln!("{error}")).run(stop).await
/// }
/// ```
///
/// # Failures
///
/// A refusal, as listed above, uses up one of the event's attempts. Any other failure, such as a lost connection or
/// wrong credentials, is an outage: it uses up no attempts, and is reported to the relay's `on_error` until it ends.
pub struct RabbitMq {
    servers: Servers,
    exchange: String,
    channels: Reconnecting<Channels>,
    throttle: Throttle,
}

/// A connection and its pool of channels. Each event in flight has its own channel. On a shared channel, lapin attaches
/// a returned message to whichever confirm comes next, so an unroutable event could pass as stored. Also, an event that
/// closed the channel would fail the other events on it.
struct Channels {
    connection: Connection,
    idle: Mutex<Vec<Channel>>,
    /// Bounds the number of channels in use.
    allowed: Semaphore,
}

impl RabbitMq {
    /// A publisher for the broker at this URL, such as `amqp://guest:guest@localhost:5672/%2f`. It connects when it is
    /// first used. `amqps` needs the feature `tls`.
    ///
    /// The publisher declares nothing. With the default exchange, `""`, a topic is the name of a queue.
    #[must_use]
    pub fn new(url: impl Into<String>, exchange: impl Into<String>) -> Self {
        Self {
            servers: Servers::new(url.into()),
            exchange: exchange.into(),
            channels: Reconnecting::new(),
            throttle: Throttle::default(),
        }
    }

    /// Adds another node of the same cluster. The servers are tried in turn, starting with the last one that worked.
    #[must_use]
    pub fn or_server(mut self, url: impl Into<String>) -> Self {
        self.servers.add(url.into());
        self
    }

    /// Also trusts these certificates, in PEM, such as that of a private CA. Every URL then has to be `amqps`.
    #[must_use]
    pub fn root_certificates(mut self, pem: impl AsRef<[u8]>) -> Self {
        self.servers.trust(pem.as_ref());
        self
    }

    /// Authenticates with this chain of certificates and its unencrypted PKCS #8 key, both in PEM. Every URL then has
    /// to be `amqps`.
    #[must_use]
    pub fn client_certificate(mut self, chain: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> Self {
        self.servers.identify(chain.as_ref(), key.as_ref());
        self
    }

    async fn connect(&self) -> Result<Channels, Failure> {
        let connection = self.servers.connect(identity, |_: &str| ()).await?;
        // Use only half of the channel numbers, because a channel that the broker closed keeps its number for a moment.
        let allowed = (connection.configuration().channel_max() / 2).max(1);
        Ok(Channels {
            connection,
            idle: Mutex::default(),
            allowed: Semaphore::new(allowed.into()),
        })
    }

    /// Publishes one event on a channel of its own, and returns the broker's ack or nack.
    async fn send(&self, channels: &Channels, event: &Outgoing) -> Result<Confirmation, PublishError> {
        // An overlong topic is this event's fault. An overlong exchange would fail every event, so it counts as an
        // outage.
        let exchange = ShortString::try_new(&self.exchange).map_err(PublishError::unavailable)?;
        let topic = ShortString::try_new(event.topic()).map_err(PublishError::refused)?;
        let properties = properties(event, channels.connection.configuration().frame_max() as usize)?;

        // `mandatory` makes the broker return a message that no queue takes, instead of dropping it.
        let options = BasicPublishOptions {
            mandatory: true,
            ..BasicPublishOptions::default()
        };

        // Wait until another channel may be used, and take an idle one or open a new one.
        let _permit = channels.allowed.acquire().await.map_err(PublishError::unavailable)?;
        let channel = channels.take().await.map_err(PublishError::unavailable)?;
        let sent = channel.basic_publish(exchange, topic, options, event.payload(), properties);
        let confirmation = sent.await.map_err(classify)?.await.map_err(classify)?;
        // Reuse the channel only after an ack. On RabbitMQ 3, a channel that once missed a queue's leader may never
        // look for the new one.
        if confirmation.is_ack() {
            channels.idle.lock().push(channel);
        }
        Ok(confirmation)
    }

    /// Converts the broker's confirmation into the publisher's result. An ack with a returned message means that no
    /// queue took the event.
    fn judge(&self, confirmation: &Confirmation, event: &Outgoing) -> Result<(), PublishError> {
        match confirmation {
            Confirmation::Ack(None) => Ok(()),
            Confirmation::Ack(Some(_)) => Err(PublishError::refused(format!(
                "the exchange `{}` routes `{}` to no queue; declare or bind one",
                self.exchange,
                event.topic()
            ))),
            Confirmation::Nack(_) => Err(rejection(event)),
            Confirmation::NotRequested => Err(PublishError::unavailable("the channel has no confirms")),
        }
    }
}

impl Publisher for RabbitMq {
    async fn publish(&self, event: &Outgoing) -> Result<(), PublishError> {
        // Wait until this topic may be sent. After a nack, the throttle pauses the topic and fails its events at once.
        let turn = self
            .throttle
            .admit(event.topic())
            .await
            .ok_or_else(|| rejection(event))?;

        // Get the shared connection. During a resource alarm (low memory or disk), keep it even if it has failed,
        // because the broker would block a new one too.
        let is_blocked = |channels: &Channels| channels.connection.alarm().is_some();
        let open = self.channels.open_or_keep(is_blocked, || self.connect()).await?;
        if let Some(alarm) = open.connection.alarm() {
            return Err(PublishError::unavailable(alarm));
        }

        let confirmation = tokio::select! {
            // `watch` replaces the connection if `send` fails. A nack is returned as `Ok` and handled below, so the
            // connection, which other topics share, stays in use.
            answer = open.watch(self.send(&open, event)) => answer?,
            alarm = open.connection.lasting_alarm() => return Err(PublishError::unavailable(alarm)),
        };

        // Tell the throttle, which pauses the topic after a nack and speeds it up after an ack.
        if confirmation.is_nack() {
            turn.reject();
        } else {
            turn.confirm();
        }

        // Even an ack is an error if the broker returned the message because no queue took it.
        self.judge(&confirmation, event)
    }

    /// No event is refused because of another one: each has its own channel, and a lost connection counts as an outage
    /// and not as a refusal.
    fn isolates_refusals(&self) -> bool {
        true
    }

    fn check_settings(&self) -> Result<(), Failure> {
        if self.exchange.len() > 255 {
            return Err("give the exchange a name of at most 255 bytes".into());
        }
        self.servers.check()
    }
}

impl Channels {
    /// Takes an idle channel, or opens a new one in confirm mode.
    async fn take(&self) -> lapin::Result<Channel> {
        if let Some(channel) = self.idle.lock().pop() {
            return Ok(channel);
        }
        let channel = self.connection.create_channel().await?;
        channel.confirm_select(ConfirmSelectOptions::default()).await?;
        Ok(channel)
    }
}

/// The error for an event that the broker nacked, or whose topic is throttled after a nack.
fn rejection(event: &Outgoing) -> PublishError {
    PublishError::unavailable(format!(
        "a queue for `{}` is full or has no leader; check its length and the cluster's nodes",
        event.topic()
    ))
}

/// Builds the AMQP properties and headers of an event. Refuses the event if a header's name is too long, or if the
/// headers do not fit into one frame of `frame_max` bytes.
fn properties(event: &Outgoing, frame_max: usize) -> Result<BasicProperties, PublishError> {
    let mut table = FieldTable::default();
    let mut bytes = FRAME_OVERHEAD;
    for (name, value) in headers::all(event, "cloudEvents_") {
        // AMQP adds 6 bytes to each header: 1 for the name's length, 1 for the type, and 4 for the value's length.
        bytes += name.len() + value.len() + 6;
        let name = ShortString::try_new(name).map_err(PublishError::refused)?;
        table.insert(name, AMQPValue::LongString(value.into()));
    }
    // Refuse oversized headers here. The broker would close the connection, and fail every other event in flight.
    if bytes > frame_max {
        return Err(PublishError::refused(format!(
            "its headers do not fit into a frame of {frame_max} bytes; move their content to the payload"
        )));
    }

    let mut properties = BasicProperties::default()
        .with_delivery_mode(PERSISTENT)
        .with_headers(table);
    let texts: [(_, fn(_, _) -> _); 4] = [
        (Some(event.id()), BasicProperties::with_message_id),
        (Some(event.name()), BasicProperties::with_type),
        (event.correlation_id(), BasicProperties::with_correlation_id),
        (event.content_type(), BasicProperties::with_content_type),
    ];
    for (text, set) in texts {
        // Skip a value that is too long for an AMQP property. Receivers still get it as a header.
        if let Some(Ok(text)) = text.map(ShortString::try_new) {
            properties = set(properties, text);
        }
    }
    Ok(properties)
}

/// Tells a refusal of this event from an outage. A soft error closes only the event's own channel, so it usually is a
/// refusal. A missing or forbidden exchange is an outage, because it fails all events alike. Only the error's text
/// tells a forbidden topic from a forbidden exchange.
fn classify(error: lapin::Error) -> PublishError {
    let is_refusal = match error.kind() {
        ErrorKind::ProtocolError(reply) => match reply.kind() {
            AMQPErrorKind::Soft(AMQPSoftError::ACCESSREFUSED) => reply.get_message().as_str().contains("to topic '"),
            AMQPErrorKind::Soft(AMQPSoftError::NOTFOUND) | AMQPErrorKind::Hard(_) => false,
            AMQPErrorKind::Soft(_) => true,
        },
        _ => false,
    };
    if is_refusal {
        PublishError::refused(error)
    } else {
        PublishError::unavailable(error)
    }
}

/// Leaves out the URL, which has the password.
impl fmt::Debug for RabbitMq {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RabbitMq")
            .field("exchange", &self.exchange)
            .finish_non_exhaustive()
    }
}
