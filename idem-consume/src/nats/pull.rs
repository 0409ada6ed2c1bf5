//! Requests for messages, one at a time. The client's own stream of messages asks for more whenever it is read, and
//! keeps what it has buffered out of reach, where nothing could report progress on it.

use std::time::Duration;

use async_nats::connection::State;
use async_nats::jetstream::consumer::Config;
use async_nats::{Client, Message, StatusCode, Subscriber};
use futures_util::{FutureExt as _, StreamExt as _};
use serde_json::json;
use tokio::time::{Instant, timeout};

use super::topology::Topology;
use crate::error::Error;

const ACTION: &str = "receive from NATS";
/// How long a request stays open. A shutdown waits for its end.
pub(super) const EXPIRES: Duration = Duration::from_secs(1);
/// After this, a request counts as lost, as it is after a reconnect.
const SILENCE: Duration = Duration::from_secs(3);

pub(super) struct Pull {
    client: Client,
    subject: String,
    inbox: String,
    answers: Subscriber,
    max_batch: usize,
    expires: Duration,
    /// How many messages the open request may still bring.
    pub(super) expected: usize,
    heard: Instant,
}

impl Pull {
    pub(super) async fn new(client: &Client, topology: &Topology, config: &Config) -> Result<Self, Error> {
        let inbox = client.new_inbox();
        let answers = client.subscribe(inbox.clone()).await;
        let max_batch = usize::try_from(config.max_batch).ok().filter(|limit| *limit > 0);
        let max_expires = Some(config.max_expires).filter(|limit| !limit.is_zero());
        Ok(Self {
            client: client.clone(),
            subject: format!("$JS.API.CONSUMER.MSG.NEXT.{}.{}", topology.stream, topology.durable),
            inbox,
            answers: answers.map_err(Error::cannot(ACTION))?,
            max_batch: max_batch.unwrap_or(usize::MAX),
            expires: max_expires.unwrap_or(EXPIRES).min(EXPIRES),
            expected: 0,
            heard: Instant::now(),
        })
    }

    /// Asks for up to `room` messages unless a request is open, and returns those that are there after a short wait.
    /// `None` if the server has not answered the request.
    pub(super) async fn next(&mut self, room: usize) -> Result<Option<Vec<Message>>, Error> {
        if self.expected == 0 {
            (self.expected, self.heard) = (room.min(self.max_batch), Instant::now());
            let request = json!({ "batch": self.expected, "expires": self.expires.as_nanos() }).to_string();
            let (subject, inbox) = (self.subject.clone(), self.inbox.clone());
            let asked = self.client.publish_with_reply(subject, inbox, request.into()).await;
            asked.map_err(Error::cannot(ACTION))?;
        }
        let Ok(first) = timeout(EXPIRES / 2, self.answers.next()).await else {
            if self.client.connection_state() != State::Connected {
                return Err(Error::cannot(ACTION)("the connection is lost"));
            }
            if self.heard.elapsed() < SILENCE {
                return Ok(Some(Vec::new()));
            }
            self.expected = 0;
            return Ok(None);
        };
        self.heard = Instant::now();
        let (mut messages, mut next) = (Vec::new(), Some(first));
        while let Some(answer) = next {
            let answer = answer.ok_or_else(|| Error::cannot(ACTION)("the client has stopped"))?;
            // A producer can put a status into a stored message, but only those have a subject to reply to.
            match (&answer.reply, answer.status) {
                (Some(_), _) => {
                    self.expected = self.expected.saturating_sub(1);
                    messages.push(answer);
                }
                (None, Some(StatusCode::TIMEOUT)) => self.expected = 0,
                (None, status) => {
                    let (status, text) = (status.map_or(0, |it| it.as_u16()), answer.description);
                    let why = format!("the server answers {status} {}", text.unwrap_or_default());
                    return Err(Error::cannot(ACTION)(why));
                }
            }
            next = self.answers.next().now_or_never();
        }
        Ok(Some(messages))
    }
}
