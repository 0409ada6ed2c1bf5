//! A broker with a prefetch and delayed delivery, which takes its messages back when their connection ends.

use std::future::pending;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use idem::Received;
use tokio::time::{Instant, timeout};

use super::safeguards::BUDGET;
use super::world::{Fault, LARGEST, PREFETCH, StoredMessage, World, WorldState};
use crate::brokers::{Broker, Capabilities, Incoming, Letter, Origin, Session, SessionOptions, Settle};
use crate::consumer::doctor::RedeliveryInfo;
use crate::error::Error;

impl Broker for World {
    fn connect(&self, options: SessionOptions) -> BoxFuture<'_, Result<Box<dyn Session>, Error>> {
        Box::pin(async {
            self.state().connections += 1;
            let connection = Connection {
                world: self.clone(),
                number: self.state().connections,
                opened: Instant::now(),
            };
            connection.answer().await?;
            Ok(Box::new(Subscription { connection, options }) as Box<dyn Session>)
        })
    }

    fn examine(&self) -> BoxFuture<'_, Result<RedeliveryInfo, Error>> {
        Box::pin(async { Ok(RedeliveryInfo::default()) })
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities {
            system: "simulation",
            queue: String::new(),
            producer_id: false,
            position: true,
            order: false,
        }
    }
}

#[derive(Clone)]
struct Connection {
    world: World,
    number: u64,
    opened: Instant,
}

impl Connection {
    fn has_had(&self, fault: Fault) -> bool {
        self.world.state().has_had(fault, self.opened)
    }

    /// Simulates a round trip, which hangs or fails if the broker has been silent or down since this connection was
    /// opened.
    async fn answer(&self) -> Result<(), Error> {
        if self.has_had(Fault::BrokerSilent) {
            pending::<()>().await;
        }
        if self.has_had(Fault::BrokerDown) {
            return Err(Error::cannot("reach the broker")("it is down"));
        }
        Ok(())
    }
}

impl WorldState {
    /// The number of the first message that may be delivered.
    fn first_ready(&self) -> Option<usize> {
        let is_due = |message: &StoredMessage| {
            !message.is_acknowledged && message.holder.is_none() && message.due <= Instant::now()
        };
        (0..self.messages.len()).find(|number| is_due(&self.messages[*number]) && !self.waits_for_timer(*number))
    }
}

struct Subscription {
    connection: Connection,
    options: SessionOptions,
}

impl Subscription {
    /// Delivers the first message that is ready, unless this connection already holds its prefetch. Records a violation
    /// if the process then holds too many bytes.
    fn take(&self) -> Option<Incoming> {
        let holder = Some(self.connection.number);
        let mut state = self.connection.world.state();
        if state.messages.iter().filter(|message| message.holder == holder).count() >= PREFETCH {
            return None;
        }
        let number = state.first_ready()?;
        let message = &mut state.messages[number];
        message.holder = holder;
        message.delivered = Instant::now();

        // Every byte of the payload is the message's number, by which the handlers recognize it.
        let payload = vec![u8::try_from(number).ok()?; message.size];
        let key = message.key;
        let attempt = message.attempt;
        state.record(format!("deliver {number}"));
        state.held_bytes += payload.len();
        let held = state.held_bytes;
        state.require(held < BUDGET + LARGEST, || format!("{held} bytes are in the process"));
        Some(Incoming {
            reservation: self.options.budget.reserve(&payload, &[]),
            payload,
            headers: Vec::new(),
            producer_id: None,
            origin: Origin::default(),
            position: Some(number.to_string()),
            key: Some(vec![key]),
            attempt,
            is_redelivered: false,
            sent: SystemTime::now(),
            cancelled: self.options.cancelled.clone(),
            handle: Box::new(AckHandle {
                connection: self.connection.clone(),
                number,
            }),
        })
    }
}

impl Session for Subscription {
    fn next(&mut self) -> BoxFuture<'_, Result<Incoming, Error>> {
        Box::pin(async {
            loop {
                self.connection.answer().await?;
                let delivers = self.options.budget.room() > 0 && !self.connection.has_had(Fault::BrokerWithholds);
                if delivers && let Some(incoming) = self.take() {
                    return Ok(incoming);
                }
                timeout(Duration::from_secs(5), self.connection.world.1.notified())
                    .await
                    .ok();
            }
        })
    }

    fn backlog(&self) -> BoxFuture<'static, Result<u64, Error>> {
        let connection = self.connection.clone();
        Box::pin(async move {
            connection.answer().await?;
            Ok(connection.world.state().first_ready().is_some().into())
        })
    }

    fn close(self: Box<Self>) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(async move { self.connection.answer().await })
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        for message in &mut self.connection.world.state().messages {
            message.holder.take_if(|holder| *holder == self.connection.number);
        }
    }
}

struct AckHandle {
    connection: Connection,
    number: usize,
}

impl AckHandle {
    /// Takes the message back from this connection and applies `change`, unless the connection no longer holds the
    /// message.
    async fn settle(&self, change: impl FnOnce(&mut WorldState)) -> Result<bool, Error> {
        self.connection.answer().await?;
        let mut state = self.connection.world.state();
        let holder = state.messages[self.number]
            .holder
            .take_if(|holder| *holder == self.connection.number);
        if holder.is_some() {
            change(&mut state);
        }
        Ok(true)
    }
}

impl Settle for AckHandle {
    fn acknowledge(&self) -> BoxFuture<'_, bool> {
        let acknowledge = |state: &mut WorldState| {
            state.record(format!("acknowledge {}", self.number));
            let is_done = state.may_forget(self.number);
            state.require(is_done, || format!("message {} is lost", self.number));
            state.messages[self.number].is_acknowledged = true;
            state.last_acknowledged = Instant::now();
        };
        Box::pin(async move {
            if self.connection.world.state().has(Fault::AcknowledgementsLost) {
                pending::<()>().await;
            }
            self.settle(acknowledge).await.is_ok()
        })
    }

    fn postpone<'a>(&'a self, _: &'a Received, attempt: u32, after: Duration) -> BoxFuture<'a, Result<bool, Error>> {
        if after > self.connection.world.state().longest_delay {
            self.connection
                .world
                .state()
                .record(format!("refuse to take {} back for {after:?}", self.number));
            return Box::pin(async { Ok(false) });
        }
        Box::pin(self.settle(move |state| {
            state.record(format!("return {} for {after:?}, attempt {attempt}", self.number));
            let message = &mut state.messages[self.number];
            message.attempt = attempt;
            message.due = Instant::now() + after;
        }))
    }

    fn forward<'a>(&'a self, letter: Letter<'a>) -> BoxFuture<'a, Result<(), Error>> {
        self.connection
            .world
            .state()
            .record(format!("forward {}: {}", self.number, letter.reason));
        Box::pin(self.connection.answer())
    }
}

impl Drop for AckHandle {
    fn drop(&mut self) {
        let mut state = self.connection.world.state();
        state.held_bytes -= state.messages[self.number].size;
        self.connection.world.1.notify_one();
    }
}
