//! How a delivery is settled. Nothing is ever rejected, so it does not matter which of `reject` and `nack` a version of
//! the broker counts.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::BoxFuture;
use idem::Received;
use lapin::message::Delivery;
use lapin::options::BasicAckOptions;
use lapin::types::{AMQPValue, ShortString};
use lapin::{Acker, BasicProperties};

use super::headers::{self, ATTEMPT, FIRST_SEEN, ROUTING_KEY};
use super::inbox::Envelope;
use super::publisher::Publisher;
use super::topology::text;
use crate::brokers::{Incoming, Letter, Origin, SessionOptions, Settle};
use crate::error::Error;

/// The longest delay. The broker closes a channel that asks for much more.
const LONGEST_WAIT: Duration = Duration::from_hours(30 * 24);

/// A delivery that the loop does not have yet.
pub(super) struct RawDelivery {
    payload: Vec<u8>,
    is_redelivered: bool,
    handle: Box<AckHandle>,
}

impl RawDelivery {
    pub(super) fn new(delivery: Delivery, envelope: Envelope, publisher: Arc<Publisher>) -> Self {
        let (properties, route) = (&envelope.properties, &envelope.route);
        // The loop's own copies come through the default exchange. On other messages, a producer has set the header.
        let key = headers::get(properties, ROUTING_KEY).filter(|_| route.is_from_default_exchange);
        Self {
            payload: delivery.data,
            is_redelivered: delivery.redelivered,
            handle: Box::new(AckHandle {
                acker: delivery.acker,
                key: key.unwrap_or_else(|| route.key.clone()),
                sent: headers::sent(properties),
                envelope,
                publisher,
            }),
        }
    }

    /// How often a quorum queue has taken the message back.
    pub(super) fn returns(&self) -> u32 {
        let count = headers::number(&self.handle.envelope.properties, "x-delivery-count");
        count.filter(|_| self.is_redelivered).unwrap_or(0)
    }

    /// Replaces the message by a copy at the end of its queue, for which the broker counts from zero.
    pub(super) async fn renew(&self) -> Result<(), Error> {
        let (handle, queue) = (&self.handle, self.handle.publisher.topology.queue("")?);
        let attempt = headers::number(&handle.envelope.properties, ATTEMPT).unwrap_or(1);
        handle.replace(queue, &self.payload, handle.retry(attempt)).await
    }

    pub(super) fn incoming(self, options: &SessionOptions) -> Incoming {
        let (properties, key) = (&self.handle.envelope.properties, &self.handle.key);
        // The attempt is not taken from `x-delivery-count`, which also counts restarts, and the crashes of other
        // messages.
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
    envelope: Envelope,
    key: Vec<u8>,
    sent: SystemTime,
    publisher: Arc<Publisher>,
}

impl AckHandle {
    fn copy(&self, mut more: Vec<(&str, AMQPValue)>) -> BasicProperties {
        more.push((ROUTING_KEY, AMQPValue::LongString(self.key.clone().into())));
        headers::copy(&self.envelope.properties, more)
    }

    /// The properties of a copy that comes back as this attempt.
    fn retry(&self, attempt: u32) -> BasicProperties {
        let first_seen = self.sent.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let first_seen = i64::try_from(first_seen).unwrap_or(i64::MAX);
        self.copy(vec![
            (ATTEMPT, i64::from(attempt).into()),
            (FIRST_SEEN, first_seen.into()),
        ])
    }

    /// Acknowledges the message once the broker has confirmed its copy.
    async fn replace(&self, queue: ShortString, payload: &[u8], copy: BasicProperties) -> Result<(), Error> {
        // Without its channel, the message is back in the queue, and a copy would be a second one.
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

    /// The letter is published rather than rejected, because a queue without a dead-letter exchange drops what is
    /// rejected.
    fn forward<'a>(&'a self, letter: Letter<'a>) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let (publisher, topology) = (&self.publisher, &self.publisher.topology);
            if letter.is_stored && !topology.copies_letters {
                return Ok(());
            }
            let mut copy = self.copy(vec![(Letter::REASON, text(letter.reason))]);
            if publisher.check_size(&copy).is_err() {
                copy = headers::copy(&self.envelope.properties, Vec::new());
            }
            // A copy that will never fit must not hold its message.
            if let (Err(error), true) = (publisher.check_size(&copy), letter.is_stored) {
                publisher.status.report(&error);
                return Ok(());
            }
            let payload = letter.received.payload();
            publisher.publish(topology.dead()?, payload, copy).await
        })
    }
}
