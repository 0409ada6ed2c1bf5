//! Tests which requests a consumer sends to a slow broker when it shuts down. The tests run on a paused clock.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{Acker, Intake, Source, open};
use crate::brokers::budget::Budget;
use crate::brokers::{Incoming, Letter, Origin, SessionOptions};
use crate::error::Error;
use crate::health::status::Status;

/// The time between two extensions.
const PERIOD: Duration = Duration::from_secs(1);

#[derive(Debug, PartialEq)]
enum Request {
    Acknowledge,
    Extend,
    Release,
}

/// A request that has taken effect, with its receipts.
type LogEntry = (Request, Vec<usize>);

/// Answers every request after the same latency. Each fetch brings three messages.
#[derive(Clone, Default)]
struct SlowBroker {
    latency: Duration,
    delivered: Arc<Mutex<usize>>,
    log: Arc<Mutex<Vec<LogEntry>>>,
}

impl SlowBroker {
    async fn answer(&self, request: Request, receipts: &[Arc<usize>]) -> Result<(), Error> {
        sleep(self.latency).await;
        let receipts = receipts.iter().map(|receipt| **receipt).collect();
        self.log.lock().push((request, receipts));
        Ok(())
    }
}

impl Source for SlowBroker {
    type Acker = Self;

    async fn fetch(&mut self, _: usize, intake: &Intake<Self>) -> Result<Vec<Incoming>, Error> {
        sleep(self.latency).await;
        let mut delivered = self.delivered.lock();
        *delivered += 3;
        let incoming = |receipt| Incoming {
            payload: Vec::new(),
            headers: Vec::new(),
            producer_id: None,
            position: None,
            key: None,
            origin: Origin::default(),
            attempt: 1,
            is_redelivered: false,
            sent: SystemTime::now(),
            cancelled: intake.options().cancelled.clone(),
            reservation: intake.options().budget.reserve(&[], &[]),
            handle: intake.track(receipt),
        };
        Ok((*delivered - 3..*delivered).map(incoming).collect())
    }
}

impl Acker for SlowBroker {
    type Receipt = usize;

    fn ack_deadline(&self) -> Duration {
        3 * PERIOD
    }

    async fn acknowledge(&self, receipts: &[Arc<usize>]) -> Result<(), Error> {
        self.answer(Request::Acknowledge, receipts).await
    }

    async fn extend(&self, receipts: &[Arc<usize>]) -> Result<(), Error> {
        self.answer(Request::Extend, receipts).await
    }

    fn can_postpone(&self, _: &usize, _: Duration) -> bool {
        false
    }

    async fn nack(&self, receipts: &[Arc<usize>], _: Duration) -> Result<bool, Error> {
        self.answer(Request::Release, receipts).await.map(|()| true)
    }

    async fn backlog(&self) -> Result<u64, Error> {
        Ok(0)
    }

    async fn forward(&self, _: &usize, _: Letter<'_>) -> Result<(), Error> {
        Ok(())
    }
}

/// Holds the first message for a while, then acknowledges it and closes the session.
async fn stop_after(held: Duration, broker: &SlowBroker, prefetch: u16) {
    let cancelled = CancellationToken::new();
    let options = SessionOptions {
        type_groups: None,
        timer_rules: None,
        capacity: 1,
        lease: Duration::ZERO,
        is_ordered: true,
        cancelled: cancelled.clone(),
        budget: Budget::new(Budget::DEFAULT),
        stall_after: Duration::from_mins(1),
        status: Arc::new(Status::new("billing".to_owned())),
    };
    let mut session = open(broker.clone(), broker.clone(), Some(prefetch), options);
    let first = session.next().await.unwrap();
    sleep(held).await;
    cancelled.cancel();
    assert!(first.handle.acknowledge().await);
    drop(first);
    session.close().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_last_request_of_a_shutdown_returns_all_unacknowledged_messages_in_order() {
    for latency in [10, 400, 1000, 2500].map(Duration::from_millis) {
        for held in (0..40).map(|tenths| PERIOD * tenths / 10) {
            let broker = SlowBroker {
                latency,
                ..SlowBroker::default()
            };
            stop_after(held, &broker, 30).await;
            sleep(10 * PERIOD).await;
            let unsettled = (1..*broker.delivered.lock()).collect();
            let log = broker.log.lock();
            let context = format!("latency {latency:?}, held {held:?}: {log:?}");
            assert_eq!(log.last(), Some(&(Request::Release, unsettled)), "{context}");
            assert!(log.contains(&(Request::Acknowledge, vec![0])), "{context}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_returns_messages_to_the_broker_without_extending_their_ack_deadlines() {
    let broker = SlowBroker {
        latency: 3 * PERIOD + PERIOD / 10,
        ..SlowBroker::default()
    };
    // Stop so that the ack deadlines become due for an extension while the acknowledgement is still on its way.
    stop_after(PERIOD / 2, &broker, 3).await;
    let log = broker.log.lock();
    assert_eq!(*log, [(Request::Acknowledge, vec![0]), (Request::Release, vec![1, 2])]);
}
