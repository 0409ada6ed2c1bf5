//! A subscription on MQTT 5, with quality of service 1, a persistent session and acknowledgements by hand.
//!
//! The server has to keep the session on disk, and must not drop what is queued for it. On Mosquitto, set `persistence`
//! and raise `max_queued_messages`. Producers have to publish with quality of service 1 or 2. One process at a time can
//! use a client id.

use std::collections::VecDeque;
use std::time::Duration;

use idem::consumer::custom::{BoxError, Capabilities, CustomBroker, Incoming, Options, Redelivery, Session};
use rumqttc::v5::mqttbytes::QoS;
use rumqttc::v5::mqttbytes::v5::{Filter, Packet, Publish, RetainForwardRule, SubscribeReasonCode};
use rumqttc::v5::{AsyncClient, Event, EventLoop, MqttOptions};
use tokio::sync::{Mutex, mpsc, watch};
use tokio::task::JoinSet;

/// The most that the protocol allows. The server silently drops a message above the client's limit.
const LARGEST_PACKET: u32 = (1 << 28) - 1;

pub(crate) struct Subscription {
    options: MqttOptions,
    filter: Filter,
}

impl Subscription {
    /// The server keeps the subscription and its messages under the client id in `options`.
    pub(crate) fn new(mut options: MqttOptions, topics: &str) -> Self {
        options
            .set_clean_start(false)
            .set_session_expiry_interval(Some(u32::MAX))
            .set_manual_acks(true)
            .set_max_packet_size(Some(LARGEST_PACKET))
            .set_keep_alive(Duration::from_secs(20));
        let mut filter = Filter::new(topics, QoS::AtLeastOnce);
        // Otherwise each `subscribe` would bring the retained messages again.
        filter.retain_forward_rule = RetainForwardRule::Never;
        Self { options, filter }
    }

    /// Connects, which throws out any other client with this id.
    pub(crate) async fn dial(&self, prefetch: u16) -> Result<(AsyncClient, EventLoop), BoxError> {
        let mut options = self.options.clone();
        options.set_receive_maximum(Some(prefetch));
        let (client, mut events) = AsyncClient::new(options, usize::from(prefetch) + 8);
        // The first poll connects.
        events.poll().await?;
        Ok((client, events))
    }

    pub(crate) async fn open(&self, prefetch: u16) -> Result<Connection, BoxError> {
        let (client, events) = self.dial(prefetch).await?;
        let (sender, arrivals) = mpsc::unbounded_channel();
        let (answer, answers) = watch::channel(Ok(()));
        let mut task = JoinSet::new();
        task.spawn(async move {
            let Err(error) = drive(events, &sender, &answer).await;
            answer.send_modify(|answer| *answer = Err(error.to_string()));
        });
        let connection = Connection {
            client,
            filter: self.filter.clone(),
            arrivals: Mutex::new(arrivals),
            answers,
            window: Mutex::default(),
            task: Mutex::new(task),
        };
        connection.subscribe().await?;
        Ok(connection)
    }
}

impl CustomBroker for Subscription {
    type Session = Connection;

    async fn connect(&self, options: Options) -> Result<Connection, BoxError> {
        self.open(options.prefetch).await
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities::new().order()
    }

    async fn redelivery(&self) -> Result<Option<Redelivery>, BoxError> {
        Ok(Some(Redelivery::new("the session never expires")))
    }
}

/// Reads, writes and pings until the first error. Another poll would connect again, unknown to the loop.
async fn drive(
    mut events: EventLoop,
    arrivals: &mpsc::UnboundedSender<Publish>,
    answer: &watch::Sender<Result<(), String>>,
) -> Result<!, BoxError> {
    loop {
        match events.poll().await? {
            // Waiting here would stop the pings. It is up to the server to send no more than the prefetch.
            Event::Incoming(Packet::Publish(publish)) => arrivals.send(publish)?,
            // The client only logs a refusal.
            Event::Incoming(Packet::SubAck(ack)) => match ack.return_codes[..] {
                [SubscribeReasonCode::Success(QoS::AtLeastOnce)] => answer.send_modify(|_| {}),
                _ => return Err(format!("the subscription is refused: {:?}", ack.return_codes).into()),
            },
            _ => {}
        }
    }
}

pub(crate) struct Connection {
    client: AsyncClient,
    filter: Filter,
    arrivals: Mutex<mpsc::UnboundedReceiver<Publish>>,
    /// Changes with each granted subscription, and ends with the connection's error.
    answers: watch::Receiver<Result<(), String>>,
    window: Mutex<Window>,
    /// Dropping it ends the connection.
    task: Mutex<JoinSet<()>>,
}

/// MQTT wants acknowledgements in the order of arrival, so a finished message waits here for those before it. A message
/// that keeps failing therefore stops the others once a prefetch of them has arrived, until it is given up.
#[derive(Default)]
struct Window {
    /// How many messages have arrived. A message's receipt is its number.
    arrived: u64,
    waiting: VecDeque<Waiting>,
}

struct Waiting {
    receipt: u64,
    /// Without its payload.
    packet: Publish,
    is_done: bool,
}

impl Connection {
    /// Subscribing again changes nothing, and interrupts no delivery.
    async fn subscribe(&self) -> Result<(), BoxError> {
        let mut answers = self.answers.clone();
        answers.borrow_and_update().clone()?;
        self.client.subscribe_many([self.filter.clone()]).await?;
        answers.changed().await?;
        Ok(answers.borrow().clone()?)
    }
}

impl Session for Connection {
    type Receipt = u64;

    async fn next(&self) -> Result<(Incoming, u64), BoxError> {
        let arrived = self.arrivals.lock().await.recv().await;
        self.answers.borrow().clone()?;
        let mut packet = arrived.ok_or("the connection is lost")?;
        // The flag `dup` does not survive every restart of a server, so each message counts as redelivered.
        let mut message = Incoming::new(std::mem::take(&mut packet.payload))
            .topic(packet.topic.to_vec())
            .key(packet.topic.to_vec());
        for (name, value) in packet.properties.take().unwrap_or_default().user_properties {
            message = message.header(name, value);
        }
        let mut window = self.window.lock().await;
        window.arrived += 1;
        let receipt = window.arrived;
        window.waiting.push_back(Waiting {
            receipt,
            packet,
            is_done: false,
        });
        Ok((message, receipt))
    }

    async fn acknowledge(&self, receipt: &u64) -> Result<(), BoxError> {
        let waiting = &mut self.window.lock().await.waiting;
        if let Some(own) = waiting.iter_mut().find(|entry| entry.receipt == *receipt) {
            own.is_done = true;
        }
        while let Some(first) = waiting.front().filter(|first| first.is_done) {
            self.client.ack(&first.packet).await?;
            waiting.pop_front();
        }
        Ok(())
    }

    /// MQTT has no such number. The answer to a subscription shows that the server is there, and lets this client read.
    async fn backlog(&self) -> Result<u64, BoxError> {
        self.subscribe().await.map(|()| 0)
    }

    /// The server hangs up once it has read the acknowledgements, which are ahead of the goodbye.
    async fn close(&self) -> Result<(), BoxError> {
        self.client.disconnect().await?;
        self.task.lock().await.join_next().await;
        Ok(())
    }
}
