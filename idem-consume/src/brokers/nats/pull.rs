//! Sends pull requests, one at a time. The client's own stream of messages asks for more whenever it is read, and keeps
//! what it has buffered out of reach, where nothing could report progress on it.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use async_nats::connection::State;
use async_nats::jetstream::consumer::Config;
use async_nats::{Client, Message, Subscriber};
use futures_util::{FutureExt as _, StreamExt as _};
use serde_json::json;
use tokio::time::{Instant, timeout};

use super::topology::Topology;
use crate::error::Error;

const ACTION: &str = "receive from NATS";
/// How long a request stays open. A shutdown waits for its end.
pub(super) const EXPIRES: Duration = Duration::from_secs(1);
/// After this time without an answer, a request counts as lost.
const SILENCE: Duration = Duration::from_secs(3);
/// What a request's limit of bytes allows beyond payloads and headers. The server also counts subjects.
const OVERHEAD: usize = 512 << 10;
/// A request may ask for this many messages, however slowly they have come, unless they would exceed `LEAST_BYTES`.
const LEAST_BATCH: usize = 128;
const LEAST_BYTES: usize = 256 << 10;

pub(super) struct Pull {
    client: Client,
    subject: String,
    inbox: String,
    answers: Subscriber,
    max_batch: usize,
    max_bytes: usize,
    expires: Duration,
    open: Option<Request>,
    /// When the last request was made, and how many messages and bytes have come since.
    asked: (Instant, usize, usize),
    /// Whether the next message has exceeded a request's limit of bytes by itself.
    is_oversized: bool,
    heard: Instant,
    /// How often the client had connected when the last request was made.
    connects: u64,
}

/// What a request may still bring.
struct Request {
    messages: usize,
    bytes: usize,
    has_brought_any: bool,
}

/// How much to ask for.
#[derive(Clone, Copy)]
pub(super) struct Size {
    pub(super) messages: usize,
    pub(super) bytes: usize,
    /// Whether the count alone has to bound the bytes. When a redelivery exceeds a request's limit of bytes, NATS 2.9
    /// counts it as delivered, and holds it back for another `AckWait`.
    pub(super) spares_redeliveries: bool,
}

pub(super) enum Answer {
    Messages(Vec<Message>),
    Silence,
    /// The client has lost its connection, with whatever was on the way, and has a new one.
    Reconnected,
}

impl Pull {
    pub(super) async fn new(client: &Client, topology: &Topology, config: &Config) -> Result<Self, Error> {
        let inbox = client.new_inbox();
        let answers = client.subscribe(inbox.clone()).await;
        let limit = |limit: i64| usize::try_from(limit).ok().filter(|it| *it > 0).unwrap_or(usize::MAX);
        let max_expires = Some(config.max_expires).filter(|limit| !limit.is_zero());
        Ok(Self {
            client: client.clone(),
            subject: format!("$JS.API.CONSUMER.MSG.NEXT.{}.{}", topology.stream, topology.durable),
            inbox,
            answers: answers.map_err(Error::cannot(ACTION))?,
            max_batch: limit(config.max_batch),
            max_bytes: limit(config.max_bytes),
            expires: max_expires.unwrap_or(EXPIRES).min(EXPIRES),
            open: None,
            asked: (Instant::now(), 0, 0),
            is_oversized: false,
            heard: Instant::now(),
            connects: 0,
        })
    }

    pub(super) fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Makes a request unless one is open, and returns the messages that are there after a short wait.
    pub(super) async fn next(&mut self, size: Size) -> Result<Answer, Error> {
        if self.open.is_none() {
            self.ask(size).await?;
        }
        let Ok(first) = timeout(EXPIRES / 2, self.answers.next()).await else {
            let answer = if self.client.statistics().connects.load(Relaxed) != self.connects {
                Answer::Reconnected
            } else if self.client.connection_state() != State::Connected {
                return Err(Error::cannot(ACTION)("the connection is lost"));
            } else if self.heard.elapsed() < SILENCE {
                return Ok(Answer::Messages(Vec::new()));
            } else {
                Answer::Silence
            };
            self.open = None;
            return Ok(answer);
        };
        self.heard = Instant::now();
        let (mut messages, mut next) = (Vec::new(), Some(first));
        while let Some(answer) = next {
            let answer = answer.ok_or_else(|| Error::cannot(ACTION)("the connection is lost"))?;
            // A producer can put a status into a stored message, but only stored messages have a subject to reply to.
            if answer.reply.is_some() {
                self.count(&answer);
                messages.push(answer);
            } else {
                self.obey(&answer)?;
            }
            next = self.answers.next().now_or_never();
        }
        Ok(Answer::Messages(messages))
    }

    async fn ask(&mut self, size: Size) -> Result<(), Error> {
        let largest = self.client.max_payload().max(1);
        let messages = if std::mem::take(&mut self.is_oversized) {
            1
        } else if size.spares_redeliveries {
            size.messages.min(size.bytes / largest)
        } else {
            size.messages
        };
        let (asked, count, length) = std::mem::replace(&mut self.asked, (Instant::now(), 0, 0));
        // A larger request would expire while messages flow. NATS 2.9 then may not say that it has, and nothing comes
        // until it counts as lost.
        let least = (LEAST_BYTES / (length / count.max(1)).max(1)).min(LEAST_BATCH);
        let expected = at_same_rate(count, asked, self.expires / 4).max(least);
        let messages = messages.min(expected).clamp(1, self.max_batch);
        let mut request = json!({ "batch": messages, "expires": self.expires.as_nanos() });
        let mut bytes = usize::MAX;
        if messages > 1 && !size.spares_redeliveries {
            // On a slow network, `AckWait` runs for the messages on their way, and all answers queue behind them.
            let carried = at_same_rate(length, asked, EXPIRES);
            bytes = (size.bytes.min(carried).max(largest) + OVERHEAD).min(self.max_bytes);
            request["max_bytes"] = bytes.into();
        }
        self.open = Some(Request {
            messages,
            bytes,
            has_brought_any: false,
        });
        (self.heard, self.connects) = (Instant::now(), self.client.statistics().connects.load(Relaxed));
        let (subject, inbox, request) = (self.subject.clone(), self.inbox.clone(), request.to_string());
        let asked = self.client.publish_with_reply(subject, inbox, request.into());
        asked.await.map_err(Error::cannot(ACTION))
    }

    /// The server ends a request silently when its messages or its bytes are used up exactly.
    fn count(&mut self, message: &Message) {
        self.asked.1 += 1;
        self.asked.2 += message.length;
        self.open.take_if(|request| {
            request.messages -= 1;
            request.bytes = request.bytes.saturating_sub(message.length);
            request.has_brought_any = true;
            request.messages == 0 || request.bytes == 0
        });
    }

    fn obey(&mut self, answer: &Message) -> Result<(), Error> {
        let status = answer.status.map_or(0, |status| status.as_u16());
        match (status, answer.description.as_deref().unwrap_or_default()) {
            (408, _) => self.open = None,
            // The status 409 has many meanings, which only its text tells apart.
            (409, "Message Size Exceeds MaxBytes") => {
                self.is_oversized = self.open.take().is_some_and(|request| !request.has_brought_any);
            }
            // This status follows a request's last message, so it may arrive when the next request is open.
            (409, "Batch Completed") => {}
            (_, text) => return Err(Error::cannot(ACTION)(format!("the server answers {status} {text}"))),
        }
        Ok(())
    }
}

/// How much will come in this time, if this amount has come since then.
fn at_same_rate(amount: usize, since: Instant, time: Duration) -> usize {
    let expected = time.as_micros() * amount as u128 / since.elapsed().as_micros().max(1);
    usize::try_from(expected).unwrap_or(usize::MAX)
}
