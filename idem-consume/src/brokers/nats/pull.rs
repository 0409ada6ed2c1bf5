//! Sends pull requests, one at a time. The client's own message stream is not used: it requests more whenever it is
//! read, and hides its buffered messages, so their ack deadlines could not be extended.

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
/// The bytes that are added to a pull request's byte limit, because the server counts subjects as well as payloads and
/// headers.
const OVERHEAD: usize = 512 << 10;
/// A request may always ask for `LEAST_BATCH` messages, however slowly recent ones came, unless they would exceed
/// `LEAST_BYTES`.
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
    throughput: Throughput,
    /// Whether the next message alone exceeded the last request's byte limit. The next request then asks for one
    /// message, without that limit.
    is_oversized: bool,
    /// When the last request was made or the server last answered.
    heard: Instant,
    /// How often the client had connected when the last request was made.
    connects: u64,
}

/// What has arrived since the last request was made. The next request is sized by this rate.
struct Throughput {
    since: Instant,
    messages: usize,
    bytes: usize,
}

impl Throughput {
    fn starting_now() -> Self {
        Self {
            since: Instant::now(),
            messages: 0,
            bytes: 0,
        }
    }
}

/// How many more messages and bytes the open request may bring.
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
    /// Whether to bound the request by its message count alone, without a byte limit. When a redelivery exceeds a
    /// request's byte limit, NATS 2.9 counts it as delivered, and holds it back for another `AckWait`.
    pub(super) spares_redeliveries: bool,
}

pub(super) enum Answer {
    Messages(Vec<Message>),
    /// The server did not answer the request in time.
    Silence,
    /// The client has lost its connection, with whatever was on the way, and has a new one.
    Reconnected,
}

impl Pull {
    /// Subscribes to a new reply subject, and notes the durable consumer's limits for pull requests. Sends no request
    /// yet.
    pub(super) async fn new(client: &Client, topology: &Topology, config: &Config) -> Result<Self, Error> {
        let inbox = client.new_inbox();
        let answers = client.subscribe(inbox.clone()).await;

        // In the server's configuration, a limit of zero or less means that there is none.
        let limit = |limit: i64| {
            usize::try_from(limit)
                .ok()
                .filter(|limit| *limit > 0)
                .unwrap_or(usize::MAX)
        };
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
            throughput: Throughput::starting_now(),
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
            // Nothing has arrived. If the client has reconnected, or the server has been silent for too long, the
            // request is lost, so close it. Otherwise it stays open for the next call.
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

        // Take the first answer, and all others that are already there.
        self.heard = Instant::now();
        let mut messages = Vec::new();
        let mut next = Some(first);
        while let Some(answer) = next {
            let answer = answer.ok_or_else(|| Error::cannot(ACTION)("the connection is lost"))?;
            // Tell stored messages from status replies by their reply subject. The status field would not do, because a
            // producer can set it on a stored message.
            if answer.reply.is_some() {
                self.count(&answer);
                messages.push(answer);
            } else {
                self.handle_status(&answer)?;
            }
            next = self.answers.next().now_or_never();
        }
        Ok(Answer::Messages(messages))
    }

    /// Sends a pull request for at most `size`, and for less if recent messages arrived slowly.
    async fn ask(&mut self, size: Size) -> Result<(), Error> {
        let largest = self.client.max_payload().max(1);

        // If the next message alone exceeded the last request's byte limit, ask for just that one. If the request may
        // have no byte limit (`spares_redeliveries`), ask for only as many as would fit at the server's largest size.
        let messages = if std::mem::take(&mut self.is_oversized) {
            1
        } else if size.spares_redeliveries {
            size.messages.min(size.bytes / largest)
        } else {
            size.messages
        };

        let recent = std::mem::replace(&mut self.throughput, Throughput::starting_now());
        // Ask only for as many messages as should arrive well before the request expires. If it expires while messages
        // flow, NATS 2.9 may not say so, and nothing comes until the request counts as lost.
        let average_size = (recent.bytes / recent.messages.max(1)).max(1);
        let least = (LEAST_BYTES / average_size).min(LEAST_BATCH);
        let expected = at_same_rate(recent.messages, recent.since, self.expires / 4).max(least);
        let messages = messages.min(expected).clamp(1, self.max_batch);

        let mut request = json!({ "batch": messages, "expires": self.expires.as_nanos() });
        let mut bytes = usize::MAX;
        if messages > 1 && !size.spares_redeliveries {
            // Ask only for the bytes that the network recently carried in one request's time. `AckWait` already runs
            // for messages on their way, and all other replies queue behind them.
            let carried = at_same_rate(recent.bytes, recent.since, EXPIRES);
            bytes = (size.bytes.min(carried).max(largest) + OVERHEAD).min(self.max_bytes);
            request["max_bytes"] = bytes.into();
        }

        // Remember what was asked for, and when, so that `next` can tell when the request is used up or lost.
        self.open = Some(Request {
            messages,
            bytes,
            has_brought_any: false,
        });
        self.heard = Instant::now();
        self.connects = self.client.statistics().connects.load(Relaxed);

        let subject = self.subject.clone();
        let inbox = self.inbox.clone();
        let request = request.to_string();
        let asked = self.client.publish_with_reply(subject, inbox, request.into());
        asked.await.map_err(Error::cannot(ACTION))
    }

    /// Counts a message against the open request, and closes the request if its messages or bytes are used up. The
    /// server sends no status in that case.
    fn count(&mut self, message: &Message) {
        self.throughput.messages += 1;
        self.throughput.bytes += message.length;
        self.open.take_if(|request| {
            request.messages -= 1;
            request.bytes = request.bytes.saturating_sub(message.length);
            request.has_brought_any = true;
            request.messages == 0 || request.bytes == 0
        });
    }

    /// Handles a status reply to a pull request. 408 means that the request expired.
    fn handle_status(&mut self, answer: &Message) -> Result<(), Error> {
        let status = answer.status.map_or(0, |status| status.as_u16());
        match (status, answer.description.as_deref().unwrap_or_default()) {
            (408, _) => self.open = None,
            // The status 409 has many meanings, which only its text tells apart.
            (409, "Message Size Exceeds MaxBytes") => {
                self.is_oversized = self.open.take().is_some_and(|request| !request.has_brought_any);
            }
            // Ignore this status, and do not close the request. It follows a request's last message, so it may arrive
            // when the next request is already open.
            (409, "Batch Completed") => {}
            (_, text) => return Err(Error::cannot(ACTION)(format!("the server answers {status} {text}"))),
        }
        Ok(())
    }
}

/// Extrapolates how much will arrive within `time`, given that `amount` arrived after `since`.
fn at_same_rate(amount: usize, since: Instant, time: Duration) -> usize {
    let expected = time.as_micros() * amount as u128 / since.elapsed().as_micros().max(1);
    usize::try_from(expected).unwrap_or(usize::MAX)
}
