//! One connection's deliveries, and what keeps them in order.
//!
//! The server hands out new messages while older ones are still with a process that has died. So with an order, a
//! session first waits until it has every pending message, and ends as soon as a delivery has gone elsewhere.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use async_nats::header::NATS_MESSAGE_ID;
use async_nats::jetstream::{self, Context};
use async_nats::{Message, Subscriber};
use futures_util::{FutureExt as _, StreamExt as _};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::acks::{Acks, Loan};
use super::pull::{EXPIRES, Pull};
use super::topology::{Topology, max_deliver};
use crate::broker::{Incoming, Session, Terms};
use crate::error::Error;
use crate::lease::{self, Loans, Source};

/// The header that has the subject.
const SUBJECT: &str = "idem-subject";

pub(super) async fn open(topology: &Topology, prefetch: Option<u16>, terms: Terms) -> Result<Box<dyn Session>, Error> {
    let (client, context) = topology.connect().await?;
    topology.declare(&context).await?;
    topology.check_dead_letters(&context).await?;
    let config = topology.info(&context).await?.config;
    let (stream, durable) = (&topology.stream, &topology.durable);
    let exhausted = format!("$JS.EVENT.ADVISORY.CONSUMER.MAX_DELIVERIES.{stream}.{durable}");
    let exhausted = client.subscribe(exhausted).await;
    // `BackOff` replaces `AckWait` with a time for each delivery.
    let waits = || config.backoff.iter().copied();
    let order = if terms.is_ordered && config.max_ack_pending != 1 {
        Order::Waiting {
            seen: None,
            patience: waits().fold(config.ack_wait, Duration::max) + EXPIRES,
        }
    } else {
        Order::Unguarded
    };
    let reader = Reader {
        topology: topology.clone(),
        context: context.clone(),
        pull: Pull::new(&client, topology, &config).await?,
        exhausted: exhausted.map_err(Error::cannot("subscribe to advisories"))?,
        order,
    };
    let acks = Acks {
        client,
        context,
        ack_wait: waits().fold(config.ack_wait, Duration::min),
        max_deliver: max_deliver(&config),
        dead_letters: topology.dead_letters.clone(),
        status: Arc::clone(&terms.status),
    };
    Ok(lease::open(reader, acks, lease::window(prefetch, &terms), terms))
}

struct Reader {
    topology: Topology,
    context: Context,
    pull: Pull,
    exhausted: Subscriber,
    order: Order,
}

enum Order {
    /// There is none, or the server keeps it by handing out one message at a time.
    Unguarded,
    /// For other processes to end, and their messages to return.
    Waiting {
        /// The numbers of deliveries and of pending messages, and since when they are the same.
        seen: Option<((u64, usize), Instant)>,
        patience: Duration,
    },
    /// The server numbers its deliveries, and this was the last one.
    Following(u64),
}

impl Source for Reader {
    type Lender = Acks;

    async fn fetch(&mut self, room: usize, loans: &Loans<Acks>) -> Result<Vec<Incoming>, Error> {
        while let Some(Some(advisory)) = self.exhausted.next().now_or_never() {
            let advisory: Value = serde_json::from_slice(&advisory.payload).unwrap_or_default();
            let action = format!("get message {} of the stream again", advisory["stream_seq"]);
            let why = "it has exceeded `MaxDeliver` and has no dead letter; publish it again, and remove that limit";
            loans.terms().status.report(&Error::cannot(action)(why));
        }
        let mut messages = if let Order::Waiting { .. } = self.order {
            self.take_over(loans).await?
        } else {
            self.receive(room, loans).await?
        };
        messages.sort_by_key(|(sequence, _)| *sequence);
        Ok(messages.into_iter().map(|(_, incoming)| incoming).collect())
    }

    fn is_asking(&self) -> bool {
        self.pull.expected > 0
    }
}

impl Reader {
    /// Each message comes with its sequence in the stream.
    async fn receive(&mut self, room: usize, loans: &Loans<Acks>) -> Result<Vec<(u64, Incoming)>, Error> {
        let Some(messages) = self.pull.next(room).await? else {
            // Silence is also the answer of a consumer that was deleted, and of a connection that is dead.
            return self.topology.info(&self.context).await.map(|_| Vec::new());
        };
        messages.into_iter().map(|message| self.read(message, loans)).collect()
    }

    /// Nothing while another process shows signs of life, and then all pending messages at once.
    async fn take_over(&mut self, loans: &Loans<Acks>) -> Result<Vec<(u64, Incoming)>, Error> {
        let info = self.topology.info(&self.context).await?;
        let (deliveries, pending) = (info.delivered.consumer_sequence, info.num_ack_pending);
        if let Order::Waiting { seen, patience } = &mut self.order {
            seen.take_if(|(state, _)| *state != (deliveries, pending) || info.num_waiting > 0);
            let (_, since) = seen.get_or_insert(((deliveries, pending), Instant::now()));
            if info.num_waiting > 0 || (pending > 0 && since.elapsed() < *patience) {
                sleep(EXPIRES / 2).await;
                return Ok(Vec::new());
            }
        }
        self.order = Order::Following(deliveries);
        let mut messages = Vec::new();
        while messages.len() < pending {
            let more = self.receive(pending - messages.len(), loans).await?;
            if more.is_empty() && !self.is_asking() {
                break;
            }
            messages.extend(more);
        }
        if self.topology.info(&self.context).await?.num_ack_pending > messages.len() {
            return Err(out_of_order());
        }
        Ok(messages)
    }

    fn read(&mut self, message: Message, loans: &Loans<Acks>) -> Result<(u64, Incoming), Error> {
        const ACTION: &str = "read a message's place in its stream";
        let context = self.context.clone();
        let message = jetstream::Message { message, context };
        let info = message.info().map_err(Error::cannot(ACTION))?;
        if let Order::Following(last) = &mut self.order {
            *last += 1;
            if info.consumer_sequence != *last {
                return Err(out_of_order());
            }
        }
        let (sent, deliveries) = (
            SystemTime::from(info.published),
            u32::try_from(info.delivered).unwrap_or(u32::MAX),
        );
        let headers = message.headers.iter().flat_map(|headers| headers.iter());
        let headers = headers.flat_map(|(name, values)| values.iter().map(move |value| (name, value.as_str())));
        let headers = headers.map(|(name, value)| (name.to_string(), value.into()));
        let id = message.headers.as_ref().and_then(|all| all.get(NATS_MESSAGE_ID));
        let (subject, reply) = (message.subject.as_bytes(), message.reply.clone());
        // A stream that is created again starts at 1, and only the time tells its messages from the old ones.
        let nanos = sent.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        let incoming = Incoming {
            payload: message.payload.to_vec(),
            headers: headers.chain([(SUBJECT.to_owned(), subject.to_vec())]).collect(),
            producer_id: id.map(|id| id.as_str().into()),
            position: Some(format!("{}/{}/{nanos}", info.stream, info.stream_sequence)),
            key: Some(subject.to_vec()),
            attempt: deliveries,
            is_redelivered: deliveries > 1,
            sent,
            released: loans.terms().released.clone(),
            receipt: loans.lend(Loan {
                reply: reply.ok_or_else(|| Error::cannot(ACTION)("it has no subject to reply to"))?,
                deliveries,
                is_dead: AtomicBool::new(false),
            }),
        };
        Ok((info.stream_sequence, incoming))
    }
}

fn out_of_order() -> Error {
    Error::cannot("keep the order")(
        "earlier messages are with another process or were lost on the way, so this one waits for them; \
         with an order, run one process for each durable consumer",
    )
}
