//! Republishes a message, for example for a delayed retry or as a dead letter, and makes sure that a queue has received
//! it.

use std::convert::identity;
use std::sync::Arc;
use std::time::Duration;

use idem_connect::rabbitmq::Connection;
use lapin::options::{BasicPublishOptions, ConfirmSelectOptions};
use lapin::protocol::basic::gen_properties;
use lapin::types::ShortString;
use lapin::{BasicProperties, Channel, Confirmation};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::topology::{Topology, channel};
use crate::error::{Error, describe};
use crate::health::status::Status;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Publishes retries and dead letters, over its own connection. A broker that is short of memory stops reading from
/// connections that publish, so on a shared one it would miss the acknowledgements that free its memory.
pub(super) struct Publisher {
    pub(super) topology: Arc<Topology>,
    pub(super) status: Arc<Status>,
    frame_max: u32,
    state: Mutex<PublisherState>,
}

#[derive(Default)]
struct PublisherState {
    connection: Option<Connection>,
    /// The idle channel. It is taken out for each publish, and put back only after an ack. A channel with an unanswered
    /// publish is not reused, because a returned message does not say which confirm it belongs to. Nor is one after a
    /// nack, because on RabbitMQ 3 it may never look for the queue's new leader.
    channel: Option<Channel>,
    /// When and why a copy last got no answer.
    failure: Option<(Instant, String)>,
}

impl Publisher {
    pub(super) fn new(topology: Arc<Topology>, status: Arc<Status>, frame_max: u32) -> Self {
        Self {
            topology,
            status,
            frame_max,
            state: Mutex::default(),
        }
    }

    /// Fails unless the properties fit into one frame. A message that barely fitted may no longer fit with the headers
    /// that a copy adds.
    pub(super) fn check_size(&self, properties: &BasicProperties) -> Result<(), Error> {
        /// The frame's own fields, the class, and the size of the body.
        const OVERHEAD: u64 = 20;
        let written = gen_properties(properties)(Vec::new().into());
        if written.is_ok_and(|written| written.position + OVERHEAD <= self.frame_max.into()) {
            return Ok(());
        }
        Err(Error::cannot("copy a message")(format!(
            "its headers do not fit into a frame of {} bytes; have its producer move their content to the payload",
            self.frame_max
        )))
    }

    /// Publishes a message to `queue`, and waits for the broker's confirm. Calls run one at a time. If one gets no
    /// answer, the calls that were queued behind it fail at once with its error, instead of each waiting for a timeout.
    pub(super) async fn publish(
        &self,
        queue: ShortString,
        payload: &[u8],
        properties: BasicProperties,
    ) -> Result<(), Error> {
        self.check_size(&properties)?;
        let action = format!("publish to the queue `{queue}`");
        let asked = Instant::now();
        let mut state = self.state.lock().await;

        // Fail at once if a call got no answer while we waited for the lock, or if the broker blocks publishers because
        // it is short of memory or disk space.
        let failure_ahead = state.failure.clone().filter(|(time, _)| *time > asked);
        let alarm = state.connection.as_ref().and_then(Connection::alarm);
        if let Some(why) = alarm.or(failure_ahead.map(|(_, why)| why)) {
            return Err(Error::cannot(action)(why));
        }

        let sent = timeout(REQUEST_TIMEOUT, self.send(&mut state, queue, payload, properties)).await;
        let why = match sent.map_err(Error::cannot("get an answer")).flatten() {
            Ok(Confirmation::Ack(None)) => return Ok(()),
            // The broker has returned the message, because no queue took it.
            Ok(Confirmation::Ack(Some(_))) => "it does not exist".to_owned(),
            // The broker has refused the message with a nack.
            Ok(_) => "it is full or has no leader".to_owned(),
            Err(error) => {
                let failed_at = Instant::now();
                let why = describe(&error);
                state.failure = Some((failed_at, why.clone()));
                why
            }
        };
        Err(Error::cannot(action)(why))
    }

    /// Publishes one message directly to `queue`, and returns the broker's confirm. Connects first if there is no
    /// usable channel.
    async fn send(
        &self,
        state: &mut PublisherState,
        queue: ShortString,
        payload: &[u8],
        properties: BasicProperties,
    ) -> Result<Confirmation, Error> {
        // Take the channel out of `state`, so that it is not reused if this call fails or is cancelled.
        let idle = state.channel.take().filter(|channel| channel.status().connected());
        let (connection, channel) = match state.connection.take().zip(idle) {
            Some(open) => open,
            None => self.connect().await?,
        };
        let connection = state.connection.insert(connection);

        // With `mandatory`, the broker returns the message if the queue does not exist, instead of dropping it.
        let options = BasicPublishOptions {
            mandatory: true,
            ..BasicPublishOptions::default()
        };
        let confirmed = async {
            channel
                .basic_publish("".into(), queue, options, payload, properties)
                .await?
                .await
        };

        // Stop waiting if the broker keeps blocking publishers because it is short of memory or disk space.
        let confirmation = tokio::select! {
            confirmed = confirmed => confirmed.map_err(Error::cannot("get an answer"))?,
            alarm = connection.lasting_alarm() => return Err(Error::cannot("get an answer")(alarm)),
        };

        // Do not reuse the channel after a nack: on RabbitMQ 3, it may never look for the queue's new leader.
        if confirmation.is_ack() {
            state.channel = Some(channel);
        }
        Ok(confirmation)
    }

    async fn connect(&self) -> Result<(Connection, Channel), Error> {
        let status = Arc::clone(&self.status);
        let on_alarm = move |alarm: &str| status.impair(alarm);
        let connection = self.topology.servers.connect(identity, on_alarm).await;
        let connection = connection.map_err(Error::cannot("connect to RabbitMQ"))?;
        let channel = channel(&connection).await?;
        let selected = channel.confirm_select(ConfirmSelectOptions::default()).await;
        selected.map_err(Error::cannot("ask for confirmations"))?;
        Ok((connection, channel))
    }
}
