//! The loop that a careful team would write for this one program, to measure `idem-consume` against. It shares no code
//! with it, and passes the same contract: run that with `IDEM_BY_HAND=1`.
//!
//! To add a broker, implement [`Connection`] and [`Ticket`], and name it in [`run`]. The stage declares the topology.

mod delivery;
mod kafka;
mod lease;
mod nats;
mod rabbitmq;
mod redis;
mod sqs;

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use idem_consume_tests::{Kind, Setup};
use sqlx::PgPool;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::{obey, report};
use delivery::Handler;

pub(crate) async fn run(setup: &Setup, pool: &PgPool) {
    match setup.kind {
        Kind::Rabbit => consume::<rabbitmq::Rabbit>(setup, pool).await,
        Kind::Kafka => consume::<kafka::Kafka>(setup, pool).await,
        Kind::Nats => consume::<lease::Leases<nats::Nats>>(setup, pool).await,
        Kind::Redis => consume::<lease::Leases<redis::Redis>>(setup, pool).await,
        Kind::Sqs => consume::<lease::Leases<sqs::Sqs>>(setup, pool).await,
    }
}

/// It bounds its unsettled messages by `setup.window`, and keeps them alive.
trait Connection: Sized + Send + 'static {
    type Ticket: Ticket;

    /// `released` is cancelled when the connection is about to close.
    async fn open(setup: &Setup, released: CancellationToken) -> anyhow::Result<Self>;

    /// Safe to cancel. After an error, the loop connects again.
    async fn next(&mut self) -> anyhow::Result<Arrival<Self::Ticket>>;

    /// Sends the acknowledgements that are left, and returns the other messages.
    fn close(self) -> impl Future<Output = anyhow::Result<()>> + Send;
}

trait Ticket: Send + Sync + 'static {
    /// `false` if the acknowledgement is lost.
    fn acknowledge(&self) -> impl Future<Output = bool> + Send;

    /// Copies a dead letter to the broker's own route, with the header `idem-reason`.
    fn forward(&self, payload: &[u8], reason: &str) -> impl Future<Output = anyhow::Result<()>> + Send;
}

struct Arrival<T> {
    id: Option<String>,
    key: Vec<u8>,
    payload: Vec<u8>,
    is_redelivered: bool,
    /// Cancelled when the message must not start any more.
    released: CancellationToken,
    ticket: T,
}

#[derive(Default)]
struct Health {
    is_connected: AtomicBool,
    unsettled: AtomicUsize,
    held: AtomicUsize,
    lost_acknowledgements: AtomicUsize,
    last_error: watch::Sender<String>,
}

impl Health {
    fn line(&self) -> String {
        let is_connected = self.is_connected.load(Relaxed);
        let held = self.held.load(Relaxed);
        format!(
            "healthy: {}, is_connected: {is_connected}, unsettled: {}, held: {held}, lost_acknowledgements: {}, {}",
            is_connected && held == 0,
            self.unsettled.load(Relaxed),
            self.lost_acknowledgements.load(Relaxed),
            *self.last_error.borrow()
        )
    }

    fn fail(&self, error: &anyhow::Error) {
        self.last_error.send_replace(format!("{error:#}"));
    }
}

async fn consume<C: Connection>(setup: &Setup, pool: &PgPool) {
    let handler = Arc::new(Handler::new(setup, pool));
    let health = &handler.health;
    let reported = Arc::clone(&handler);
    tokio::spawn(report(move || reported.health.line()));
    let (pause, mut paused) = watch::channel(false);
    let mut stop = pin!(obey(|pauses| _ = pause.send_replace(pauses)));
    let mut tasks = JoinSet::new();
    let mut lanes = HashMap::new();
    loop {
        let released = CancellationToken::new();
        let opening = async {
            paused.wait_for(|paused| !paused).await?;
            C::open(setup, released.clone()).await
        };
        let opened = tokio::select! {
            biased;
            () = &mut stop => return,
            opened = opening => opened,
        };
        let Ok(mut connection) = opened.inspect_err(|error| health.fail(error)) else {
            sleep(Duration::from_millis(200)).await;
            continue;
        };
        health.is_connected.store(true, Relaxed);
        let receiving = async {
            loop {
                let arrival = match connection.next().await {
                    Ok(arrival) => arrival,
                    Err(error) => return error,
                };
                let (end, ended) = oneshot::channel::<()>();
                let before = if setup.is_ordered {
                    lanes.insert(arrival.key.clone(), ended)
                } else {
                    None
                };
                let handler = Arc::clone(&handler);
                tasks.spawn(async move {
                    handler.settle(arrival, before).await;
                    drop(end);
                });
                while tasks.try_join_next().is_some() {}
            }
        };
        let is_stopped = tokio::select! {
            biased;
            () = &mut stop => Ok(true),
            _ = paused.wait_for(|paused| *paused) => Ok(false),
            error = receiving => Err(error),
        };
        released.cancel();
        if let Err(error) = &is_stopped {
            health.fail(error);
            tokio::spawn(connection.close());
        } else {
            let drained = async { while tasks.join_next().await.is_some() {} };
            timeout(setup.grace, drained).await.ok();
            tasks.shutdown().await;
            connection.close().await.unwrap_or_else(|error| health.fail(&error));
        }
        health.is_connected.store(false, Relaxed);
        if let Ok(true) = is_stopped {
            return;
        }
    }
}
