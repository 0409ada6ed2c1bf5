//! Acknowledges, postpones and dead-letters RabbitMQ deliveries. The consumer never sends `reject` or `nack`, so it
//! does not matter which of them a version of the broker counts towards the delivery limit.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::BoxFuture;
use idem::Received;
use lapin::message::Delivery;
use lapin::options::BasicAckOptions;
use lapin::types::{AMQPValue, ShortString};
use lapin::{Acker, BasicProperties};

use super::buffer::Metadata;
use super::headers::{self, ATTEMPT, FIRST_SEEN, ROUTING_KEY};
use super::publisher::Publisher;
use super::topology::text;
use crate::brokers::{Incoming, Letter, Origin, SessionOptions, Settle};
use crate::error::Error;

/// The longest delay. The broker closes a channel that asks for much more.
const LONGEST_WAIT: Duration = Duration::from_hours(30 * 24);

/// A delivery from the broker, before it is converted for the consumer loop.
pub(super) struct RawDelivery {
    payload: Vec<u8>,
    is_redelivered: bool,
    handle: Box<AckHandle>,
}

impl RawDelivery {
    pub(super) fn new(delivery: Delivery, metadata: Metadata, publisher: Arc<Publisher>) -> Self {
        let properties = &metadata.properties;
        let route = &metadata.route;
        // Trust the routing-key header only on messages that we republished, which come through the default exchange.
        // On any other message, a producer set that header.
        let key = if route.is_from_default_exchange {
            headers::get(properties, ROUTING_KEY)
        } else {
            None
        };
        Self {
            payload: delivery.data,
            is_redelivered: delivery.redelivered,
            handle: Box::new(AckHandle {
                acker: delivery.acker,
                key: key.unwrap_or_else(|| route.key.clone()),
                sent: headers::sent(properties),
                metadata,
                publisher,
            }),
        }
    }

    /// Returns how often a quorum queue has redelivered the message.
    pub(super) fn returns(&self) -> u32 {
        if !self.is_redelivered {
            return 0;
        }
        headers::number(&self.handle.metadata.properties, "x-delivery-count").unwrap_or(0)
    }

    /// Republishes the message at the end of its queue, and acknowledges the original. That resets the broker's
    /// delivery count.
    pub(super) async fn renew(&self) -> Result<(), Error> {
        let handle = &self.handle;
        let queue = self.handle.publisher.topology.queue("")?;
        let attempt = headers::number(&handle.metadata.properties, ATTEMPT).unwrap_or(1);
        handle.replace(queue, &self.payload, handle.retry(attempt)).await
    }

    pub(super) fn incoming(self, options: &SessionOptions) -> Incoming {
        let properties = &self.handle.metadata.properties;
        let key = &self.handle.key;
        // Take the attempt number from the header that we set when we republish a failed message. RabbitMQ's
        // `x-delivery-count` would be too high: it also counts restarts, and crashes that other messages caused.
        let attempt = headers::number(properties, ATTEMPT);

        let mut headers = headers::flatten(properties);
        headers.retain(|(name, _)| name != ROUTING_KEY);
        headers.push((ROUTING_KEY.to_owned(), key.clone()));
        Incoming {
            reservation: options.budget.reserve(&self.payload, &headers),
            payload: self.payload,
            headers,
            producer_id: headers::property(properties, "message-id", properties.message_id().as_ref()),
            position: None,
            key: Some(key.clone()),
            origin: Origin::new(key.clone(), headers::timestamp(properties)),
            attempt: attempt.unwrap_or(1),
            is_redelivered: self.is_redelivered || attempt.is_some(),
            sent: self.handle.sent,
            cancelled: options.cancelled.clone(),
            handle: self.handle,
        }
    }
}

/// Settles one delivery by its tag, which only means something on its own channel.
struct AckHandle {
    acker: Acker,
    metadata: Metadata,
    /// The routing key with which the message was first published.
    key: Vec<u8>,
    sent: SystemTime,
    publisher: Arc<Publisher>,
}

impl AckHandle {
    /// Returns the properties for republishing this message, with its original routing key and the headers in `more`.
    fn copy(&self, mut more: Vec<(&str, AMQPValue)>) -> BasicProperties {
        more.push((ROUTING_KEY, AMQPValue::LongString(self.key.clone().into())));
        headers::copy(&self.metadata.properties, more)
    }

    /// Returns the properties for a retry: a copy that carries its attempt number, and the time when the message was
    /// first seen.
    fn retry(&self, attempt: u32) -> BasicProperties {
        let first_seen = self.sent.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let first_seen = i64::try_from(first_seen).unwrap_or(i64::MAX);
        self.copy(vec![
            (ATTEMPT, i64::from(attempt).into()),
            (FIRST_SEEN, first_seen.into()),
        ])
    }

    /// Publishes a copy to `queue`, and acknowledges the original once the broker has confirmed the copy.
    async fn replace(&self, queue: ShortString, payload: &[u8], copy: BasicProperties) -> Result<(), Error> {
        // If the channel is closed, the broker has already requeued the message, and a copy would duplicate it.
        if self.acker.usable() {
            self.publisher.publish(queue, payload, copy).await?;
            self.acknowledge().await;
        }
        Ok(())
    }
}

impl Settle for AckHandle {
    fn acknowledge(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { self.acker.ack(BasicAckOptions::default()).await.unwrap_or(false) })
    }

    fn postpone<'a>(
        &'a self,
        received: &'a Received,
        attempt: u32,
        after: Duration,
    ) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move {
            let expiration = after.min(LONGEST_WAIT).as_millis().to_string();
            let copy = self.retry(attempt).with_expiration(expiration.into());
            let queue = self.publisher.topology.wait(after)?;
            self.replace(queue, received.payload(), copy).await.map(|()| true)
        })
    }

    /// Publishes the letter to `NAME.dead`. Rejecting the message would be unsafe, because a queue without a
    /// dead-letter exchange drops rejected messages.
    fn forward<'a>(&'a self, letter: Letter<'a>) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let publisher = &self.publisher;
            let topology = &self.publisher.topology;
            if letter.is_stored && !topology.copies_letters {
                return Ok(());
            }

            let mut copy = self.copy(vec![(Letter::REASON, text(letter.reason))]);
            if publisher.check_size(&copy).is_err() {
                // The header with the dead letter's reason makes the properties too large for one AMQP frame, so leave
                // out the headers that we add.
                copy = headers::copy(&self.metadata.properties, Vec::new());
            }
            // If the properties are still too large but the dead letter is stored in the database, report the error and
            // succeed. Retrying would hold the message forever.
            if let Err(error) = publisher.check_size(&copy)
                && letter.is_stored
            {
                publisher.status.report(&error);
                return Ok(());
            }

            let payload = letter.received.payload();
            publisher.publish(topology.dead()?, payload, copy).await
        })
    }
}
