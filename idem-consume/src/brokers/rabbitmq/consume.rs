//! Subscribes to a queue, and receives the deliveries of one connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use idem_connect::rabbitmq::Connection;
use lapin::message::Delivery;
use lapin::options::BasicConsumeOptions;
use lapin::types::FieldTable;
use lapin::{Channel, Consumer};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::acks::RawDelivery;
use super::buffer::ReceiveBuffer;
use super::publisher::Publisher;
use super::topology::{BROKERS_LIMIT, Topology, channel, find, is_missing, is_refused, limit};
use crate::brokers::{Incoming, Session, SessionOptions};
use crate::error::{Error, Resubscribe};
use crate::health::status::Impairment;

const RECEIVE: &str = "receive from RabbitMQ";

/// How long reading may stop for lack of room before the prefetch counts as too large. After 30 seconds, the broker
/// would close the connection.
const LONGEST_FULL: Duration = Duration::from_secs(5);
/// How long closing waits for messages that are being published again.
const LAST_RENEWALS: Duration = Duration::from_secs(3);

/// How long RabbitMQ 4.3 is asked to wait for an acknowledgement: 30 days. After its own timeout, it would give only the
/// overdue messages to the standby, which breaks their order. It would also cancel the subscription, which looks as if the
/// queue had been deleted. Earlier versions ignore this, and close the channel instead.
const CONSUMER_TIMEOUT_MS: i64 = 30 * 24 * 60 * 60 * 1000;

/// The state that a consumer keeps across reconnects.
#[derive(Default)]
pub(super) struct History {
    has_seen_queue: AtomicBool,
    /// Whether the broker has cancelled the last subscription, as it does when the queue is deleted.
    was_cancelled: AtomicBool,
    has_received: AtomicBool,
    /// Keeps the consumer unhealthy after its queue was recreated without bindings, until a message reaches the new
    /// queue.
    unbound: Mutex<Option<Impairment>>,
}

impl History {
    fn set_unbound(&self, impairment: Option<Impairment>) {
        *self.unbound.lock() = impairment;
    }
}

/// Connects, prepares the queues, and subscribes. `wanted` is the prefetch to use while messages are small.
pub(super) async fn open(
    topology: Arc<Topology>,
    history: Arc<History>,
    wanted: u16,
    options: SessionOptions,
) -> Result<Box<dyn Session>, Error> {
    // Read the socket through a filter, which stops reading while the received messages exceed the memory budget.
    let buffer = ReceiveBuffer::new(options.budget.limit());
    let filtering = Arc::clone(&buffer);
    let connection = topology
        .servers
        .connect(move |socket| filtering.filter(socket), |_: &str| ());
    let connection = connection.await.map_err(Error::cannot("connect to RabbitMQ"))?;
    prepare(&topology, &history, &connection, &options).await?;

    // Lower the prefetch to fit the size of recent messages, unless the consumer is ordered. A quorum queue puts
    // requeued messages behind those that were requeued earlier. So if we reconnected with a smaller prefetch and lost
    // that connection too, the messages would change their order.
    let adapts = !options.is_ordered && history.has_received.load(Relaxed);
    let prefetch = if adapts {
        wanted.min(fitting_prefetch(&options))
    } else {
        wanted
    };
    let mut channel = channel(&connection).await?;
    topology.bind(&channel).await?;
    // Make all other requests before subscribing. Afterwards, deliveries could fill the buffer, and a reply would be
    // stuck behind them.
    if !topology.declares && find(&channel, topology.queue("")?).await?.consumer_count() == 0 {
        // Check that the queue is not a RabbitMQ stream, which is not supported. Only a queue without consumers needs
        // this check, because a stream always reports zero.
        topology.refuse_stream(&connection).await?;
    }

    let mut arguments = FieldTable::default();
    if options.is_ordered || topology.declares {
        arguments.insert("x-consumer-timeout".into(), CONSUMER_TIMEOUT_MS.into());
    }
    let mut deliveries = subscribe(&topology, &channel, prefetch, arguments).await;
    if is_refused(&deliveries) {
        // From RabbitMQ 4.3 on, a classic queue has no such timeout, and refuses the argument. That closes the channel.
        channel = super::topology::channel(&connection).await?;
        deliveries = subscribe(&topology, &channel, prefetch, FieldTable::default()).await;
    }
    let frame_max = connection.configuration().frame_max();
    let publisher = Publisher::new(Arc::clone(&topology), Arc::clone(&options.status), frame_max);
    Ok(Box::new(Subscription {
        deliveries: deliveries?,
        channel,
        connection,
        buffer,
        publisher: Arc::new(publisher),
        renewals: FuturesUnordered::new(),
        topology,
        history,
        options,
        prefetch,
        wanted,
        has_received: false,
        has_warned: false,
    }))
}

async fn subscribe(
    topology: &Topology,
    channel: &Channel,
    prefetch: u16,
    arguments: FieldTable,
) -> Result<Consumer, Error> {
    limit(channel, prefetch).await?;
    let flags = BasicConsumeOptions::default();
    let deliveries = channel.basic_consume(topology.queue("")?, "".into(), flags, arguments);
    deliveries.await.map_err(Error::cannot("subscribe to the queue"))
}

/// Declares or finds the queues, and reports a queue that has disappeared since the last connection.
async fn prepare(
    topology: &Topology,
    history: &History,
    connection: &Connection,
    options: &SessionOptions,
) -> Result<(), Error> {
    let name = &topology.name;
    let channel = channel(connection).await?;
    if topology.declares {
        // Declare the dead-letter queue now, and not between the main queue's lookup and its declaration below. That
        // gap must be short: if the main queue is deleted in it, we recreate the queue without reporting the lost
        // messages.
        topology.declare_dead(connection).await?;
    }
    let found = find(&channel, topology.queue("")?).await;

    // Treat a cancelled subscription as a deletion even if the queue is found. The broker cancels consumers before it
    // finishes deleting the queue, and another process may have declared it again since.
    let was_cancelled = history.was_cancelled.swap(false, Relaxed) && topology.declares;
    if (was_cancelled || is_missing(&found)) && history.has_seen_queue.swap(false, Relaxed) {
        options.status.report_loss(format!(
            "the queue `{name}` was deleted or is on a node that is down. Send the messages again that were in it, or \
             that were published while it was gone"
        ));
        if topology.declares && topology.bindings.is_empty() {
            history.set_unbound(Some(options.status.impair(format!(
                "the queue `{name}` was deleted with its bindings, and no message has arrived since it was created \
                 again. Bind it to its exchange again, or call `bind(…)`"
            ))));
        }
    }

    // Fail if the lookup did, unless the queue is only missing and we are about to declare it.
    if !(topology.declares && is_missing(&found)) {
        found?;
    }
    if topology.declares {
        // Declare the queue even if it exists, since the broker then refuses a queue with other arguments.
        topology.declare_main(connection).await?;
        topology.declare_waits(connection).await?;
    } else if topology.copies_letters {
        find(&channel, topology.dead()?).await?;
    }
    history.has_seen_queue.store(true, Relaxed);
    Ok(())
}

/// Returns the prefetch at which messages of the recent size fit into the byte budget, with a margin for the protocol's
/// overhead.
fn fitting_prefetch(options: &SessionOptions) -> u16 {
    let bytes = options.budget.limit();
    u16::try_from(options.budget.messages_in(bytes - bytes / 16)).unwrap_or(u16::MAX)
}

struct Subscription {
    deliveries: Consumer,
    channel: Channel,
    connection: Connection,
    buffer: Arc<ReceiveBuffer>,
    publisher: Arc<Publisher>,
    /// The messages that are being republished to reset their delivery count. If that fails, the future returns the
    /// message and the error, and the message is delivered after all.
    renewals: FuturesUnordered<BoxFuture<'static, Option<(RawDelivery, Error)>>>,
    topology: Arc<Topology>,
    history: Arc<History>,
    options: SessionOptions,
    prefetch: u16,
    /// The prefetch for small messages.
    wanted: u16,
    has_received: bool,
    /// Whether this session already reported that its prefetch exceeds `max_bytes`.
    has_warned: bool,
}

impl Session for Subscription {
    /// Waits for the next message. Fails if the connection ends, or has to be replaced to change the prefetch.
    fn next(&mut self) -> BoxFuture<'_, Result<Incoming, Error>> {
        Box::pin(async {
            loop {
                // If messages have become much smaller, more of them fit into memory, so reconnect with a higher
                // prefetch. RabbitMQ cannot change the prefetch of a running subscription.
                if self.prefetch < self.wanted && fitting_prefetch(&self.options) / 4 >= self.prefetch {
                    return Err(Error::cannot("change the prefetch")(Resubscribe));
                }
                tokio::select! {
                    biased;
                    // A message was being republished to reset its delivery count. If that has failed, deliver the
                    // original after all.
                    Some(renewed) = self.renewals.next() => if let Some((raw, error)) = renewed {
                        self.options.status.report(&error);
                        return Ok(raw.incoming(&self.options));
                    },
                    // `arrive` returns `None` if it has begun to republish the message in that way.
                    delivery = self.deliveries.next() => if let Some(raw) = self.arrive(delivery)? {
                        return Ok(raw.incoming(&self.options));
                    },
                    // Reading has been stopped for lack of memory for a while, so the prefetch is too large. Reconnect
                    // with a smaller one, or warn once.
                    () = self.buffer.full_for(LONGEST_FULL), if !self.has_warned => self.overflow()?,
                }
            }
        })
    }

    /// Returns how many messages wait in the queue for this consumer, as far as that can be told.
    fn backlog(&self) -> BoxFuture<'static, Result<u64, Error>> {
        let topology = Arc::clone(&self.topology);
        let history = Arc::clone(&self.history);
        // On a queue with a single active consumer, the others get no messages, and must not look stalled. So report no
        // backlog if this consumer has received nothing and may be such a standby. The broker does not tell us, and any
        // queue that we did not declare may have that setting.
        let may_stand_by = (topology.is_single || !topology.declares) && !self.has_received;
        let channel = self.channel.clone();
        let is_full = self.buffer.is_full();
        Box::pin(async move {
            // If the receive buffer is full, we have stopped reading the socket at a delivery, so at least one message
            // is waiting. Do not ask the broker, because its reply would be stuck behind that delivery.
            if is_full {
                return Ok(1);
            }
            let ready = find(&channel, topology.queue("")?).await?.message_count();
            // Restore the bindings, because deleting an exchange removes them without any notification.
            topology.bind(&channel).await?;

            // Messages reach the queue, so stop reporting that it was recreated without bindings.
            if ready > 0 {
                history.set_unbound(None);
            }
            Ok(if may_stand_by { 0 } else { ready.into() })
        })
    }

    fn close(mut self: Box<Self>) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(async move {
            self.buffer.close();
            timeout(LAST_RENEWALS, self.renewals.by_ref().count()).await.ok();
            // Close the channel before the connection. The broker confirms that only after it has processed our earlier
            // acknowledgements, so none is lost.
            let closed = self.channel.close(200, "stopped".into()).await;
            let disconnected = self.connection.close(200, "stopped".into()).await;
            closed.and(disconnected).map_err(Error::cannot("close the connection"))
        })
    }
}

impl Subscription {
    /// Handles the next item of lapin's stream of deliveries. Returns `None` if the message is republished instead, to
    /// reset the broker's count of its deliveries.
    fn arrive(&mut self, delivery: Option<lapin::Result<Delivery>>) -> Result<Option<RawDelivery>, Error> {
        let Some(delivery) = delivery else {
            // The stream ends when the broker cancels the subscription, but also when the channel closes. Record only
            // the first case.
            self.history
                .was_cancelled
                .store(self.channel.status().connected(), Relaxed);
            return Err(Error::cannot(RECEIVE)("the broker has ended the subscription"));
        };

        let delivery = delivery.map_err(Error::cannot(RECEIVE))?;

        // Get the routing key and the properties, which our frame filter has hidden from lapin.
        let metadata = self.buffer.take(delivery.delivery_tag);
        let metadata = metadata.ok_or_else(|| Error::cannot(RECEIVE)("a delivery has come without its properties"))?;

        // This is the connection's first message. It shows that the queue is bound, so clear any report that it is not.
        if !std::mem::replace(&mut self.has_received, true) {
            self.history.has_received.store(true, Relaxed);
            self.history.set_unbound(None);
        }
        let raw = RawDelivery::new(delivery, metadata, Arc::clone(&self.publisher));

        // RabbitMQ may drop a message that reaches the queue's delivery limit. So once a message has used up half of
        // the limit, republish it, which resets its count. The other half is a margin for connections that end before
        // they republish. Skip this for a queue from `declare()`, which dead-letters such messages, and for an ordered
        // consumer, because republishing moves the message to the back.
        let halfway = (self.topology.delivery_limit().min(BROKERS_LIMIT) / 2).max(1);
        if self.topology.declares || self.options.is_ordered || raw.returns() < halfway {
            return Ok(Some(raw));
        }
        let renewal = async move { raw.renew().await.err().map(|error| (raw, error)) };
        self.renewals.push(Box::pin(renewal));
        Ok(None)
    }

    /// Handles a prefetch that exceeds the byte budget: resubscribes with a smaller one if possible, and otherwise
    /// reports it once. Messages that wait in the socket are at risk, because the broker counts a delivery for each
    /// when the connection ends, although no handler saw it.
    fn overflow(&mut self) -> Result<(), Error> {
        if !self.options.is_ordered && fitting_prefetch(&self.options) < self.prefetch {
            return Err(Error::cannot("change the prefetch")(Resubscribe));
        }
        self.has_warned = true;
        self.options.status.report(&Error::Settings(format!(
            "a prefetch of {} messages exceeds `max_bytes`, so reading has stopped, and the broker may close the \
             connection; lower `prefetch` to {}, or raise `max_bytes`",
            self.prefetch,
            fitting_prefetch(&self.options)
        )));
        Ok(())
    }
}

/// Cuts the connection at once. The broker has to requeue its unacknowledged messages before it delivers later ones on
/// the next connection.
impl Drop for Subscription {
    fn drop(&mut self) {
        if self.connection.status().connected() {
            self.connection.cut();
        }
    }
}
