//! A broker with a prefetch and delayed delivery, which takes its messages back when their connection ends.

use std::future::pending;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use idem::Received;
use tokio::time::{Instant, timeout};

use super::world::{BUDGET, Fault, LARGEST, PREFETCH, State, Stored, World};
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

    async fn answer(&self) -> Result<(), Error> {
        if self.has_had(Fault::BrokerSilent) {
            pending::<()>().await;
        }
        let is_broken = self.has_had(Fault::BrokerDown);
        (!is_broken)
            .then_some(())
            .ok_or_else(|| Error::cannot("reach the broker")("it is down"))
    }
}

fn is_ready(message: &Stored) -> bool {
    !message.is_acknowledged && message.holder.is_none() && message.due <= Instant::now()
}

struct Subscription {
    connection: Connection,
    options: SessionOptions,
}

impl Subscription {
    fn take(&self) -> Option<Incoming> {
        let (holder, mut state) = (Some(self.connection.number), self.connection.world.state());
        if state.messages.iter().filter(|it| it.holder == holder).count() >= PREFETCH {
            return None;
        }
        let number = state.messages.iter().position(is_ready)?;
        let message = &mut state.messages[number];
        message.holder = holder;
        message.delivered = Instant::now();
        let (payload, key, attempt) = (
            vec![u8::try_from(number).ok()?; message.size],
            message.key,
            message.attempt,
        );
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
            handle: Box::new(AckHandle(self.connection.clone(), number)),
        })
    }
}

impl Session for Subscription {
    fn next(&mut self) -> BoxFuture<'_, Result<Incoming, Error>> {
        Box::pin(async {
            loop {
                self.connection.answer().await?;
                let delivers = self.options.budget.room() > 0 && !self.connection.has_had(Fault::BrokerWithholds);
                if let Some(incoming) = delivers.then(|| self.take()).flatten() {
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
            Ok(connection.world.state().messages.iter().any(is_ready).into())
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

struct AckHandle(Connection, usize);

impl AckHandle {
    /// Takes the message back, if this connection still has it.
    async fn settle(&self, change: impl FnOnce(&mut State)) -> Result<bool, Error> {
        self.0.answer().await?;
        let mut state = self.0.world.state();
        let holder = state.messages[self.1].holder.take_if(|holder| *holder == self.0.number);
        holder.inspect(|_| change(&mut state));
        Ok(true)
    }
}

impl Settle for AckHandle {
    fn acknowledge(&self) -> BoxFuture<'_, bool> {
        let acknowledge = |state: &mut State| {
            state.record(format!("acknowledge {}", self.1));
            let is_done = state.may_forget(self.1);
            state.require(is_done, || format!("message {} is lost", self.1));
            state.messages[self.1].is_acknowledged = true;
            state.last_acknowledged = Instant::now();
        };
        Box::pin(async move {
            if self.0.world.state().has(Fault::AcknowledgementsLost) {
                pending::<()>().await;
            }
            self.settle(acknowledge).await.is_ok()
        })
    }

    fn postpone<'a>(&'a self, _: &'a Received, attempt: u32, after: Duration) -> BoxFuture<'a, Result<bool, Error>> {
        if after > self.0.world.state().longest_delay {
            self.0
                .world
                .state()
                .record(format!("refuse to take {} back for {after:?}", self.1));
            return Box::pin(async { Ok(false) });
        }
        Box::pin(self.settle(move |state| {
            state.record(format!("return {} for {after:?}, attempt {attempt}", self.1));
            let message = &mut state.messages[self.1];
            message.attempt = attempt;
            message.due = Instant::now() + after;
        }))
    }

    fn forward<'a>(&'a self, letter: Letter<'a>) -> BoxFuture<'a, Result<(), Error>> {
        self.0
            .world
            .state()
            .record(format!("forward {}: {}", self.1, letter.reason));
        Box::pin(self.0.answer())
    }
}

impl Drop for AckHandle {
    fn drop(&mut self) {
        let mut state = self.0.world.state();
        state.held_bytes -= state.messages[self.1].size;
        self.0.world.1.notify_one();
    }
}
