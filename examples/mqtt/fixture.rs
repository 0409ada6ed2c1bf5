//! The producer's side of MQTT, as the contract needs it. A queue is a client id, and the topics under that name.

use idem::consumer::Id;
use idem::consumer::contract::{Fixture, Sample};
use idem::consumer::custom::{BoxError, Session as _};
use rumqttc::v5::mqttbytes::QoS;
use rumqttc::v5::mqttbytes::v5::{Packet, PubAckReason, PublishProperties};
use rumqttc::v5::{AsyncClient, Event, MqttOptions};

use crate::broker::Subscription;

pub(crate) struct Server {
    host: String,
    port: u16,
}

impl Server {
    pub(crate) fn new(host: &str, port: u16) -> Self {
        let host = host.to_owned();
        Self { host, port }
    }

    pub(crate) async fn send(
        &self,
        topic: String,
        user_properties: Vec<(String, String)>,
        payload: Vec<u8>,
    ) -> Result<(), BoxError> {
        let options = MqttOptions::new(format!("{topic}-producer"), &self.host, self.port);
        let (client, mut events) = AsyncClient::new(options, 1);
        let properties = PublishProperties {
            user_properties,
            ..PublishProperties::default()
        };
        (client.publish_with_properties(topic, QoS::AtLeastOnce, false, payload, properties)).await?;
        loop {
            match events.poll().await? {
                Event::Incoming(Packet::PubAck(ack)) if ack.reason == PubAckReason::Success => return Ok(()),
                Event::Incoming(Packet::PubAck(ack)) => return Err(format!("not queued: {:?}", ack.reason).into()),
                _ => {}
            }
        }
    }
}

impl Fixture for Server {
    type Broker = Subscription;

    async fn create(&self, queue: &str) -> Result<(), BoxError> {
        self.broker(queue).open(1).await?.close().await
    }

    fn broker(&self, queue: &str) -> Subscription {
        Subscription::new(MqttOptions::new(queue, &self.host, self.port), &format!("{queue}/#"))
    }

    fn id(&self) -> Id {
        Id::Header("id")
    }

    async fn publish(&self, queue: &str, sample: &Sample) -> Result<(), BoxError> {
        let mut properties = sample.headers.clone();
        properties.push(("id".to_owned(), sample.id.clone()));
        let topic = format!("{queue}/{}", sample.key);
        self.send(topic, properties, sample.payload.clone()).await
    }

    async fn cut(&self, queue: &str) -> Result<(), BoxError> {
        self.broker(queue).dial(100).await.map(drop)
    }
}
