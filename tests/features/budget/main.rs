//! What a plain delivery may cost, so that no change makes the default slower unnoticed. This file has a service on
//! PostgreSQL, and `attribute` has the attribute alone on each database.
//!
//! Each test takes the cheapest of many samples. A sample may also contain the service's periodic work, and the
//! cheapest one does not depend on how fast the machine is.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod attribute;
mod bodies;
mod features;
mod growth;
mod plans;
mod shared_consumers;

use std::sync::Arc;
use std::time::Duration;

use idem::{Event, Tenant, Tx, idempotent};
use idem_consume::service::{Json, MessageId, State};
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id, Limit, Service};
use idem_tests::{Fixture, Proxy, Wire};
use serde::Deserialize;
use sqlx::Postgres;
use tokio::sync::mpsc;

/// The round trips from one handler's start to the next one's: the handler's statement, and COMMIT with the next claim.
const ROUND_TRIPS: usize = 2;

/// The allocations of one delivery, including those of the handler, of sqlx and of the broker in memory.
const MOST_ALLOCATIONS: u64 = 125;

const MESSAGES: usize = 600;

#[derive(Deserialize)]
struct Payment {
    amount: i64,
    is_announced: bool,
}

/// Tells the test about each handler's start, with the number of round trips since the previous one.
#[derive(Clone)]
struct Meter {
    proxy: Option<Arc<Proxy>>,
    starts: mpsc::UnboundedSender<usize>,
}

#[idempotent(key = "id", consumer = "credits", attempts = 3, retain = "forever")]
async fn credit(
    tx: &mut Tx<'_, Postgres>,
    MessageId(id): MessageId,
    Json(payment): Json<Payment>,
    State(meter): State<Meter>,
) -> anyhow::Result<()> {
    meter.starts.send(meter.proxy.map_or(0, |proxy| proxy.take().0)).ok();
    sqlx::query("SELECT $1").bind(payment.amount).execute(&mut *tx).await?;
    if payment.is_announced {
        tx.publish(Event::new("credited", &payment.amount).key(&id))?;
    }
    Ok(())
}

#[derive(Clone, Copy, Default)]
struct Setup {
    has_proxy: bool,
    has_events: bool,
    has_own_limit: bool,
}

/// A service that works through a backlog on one connection.
struct Backlog {
    starts: mpsc::UnboundedReceiver<usize>,
    fixture: Fixture<Postgres>,
}

impl Backlog {
    async fn start(setup: Setup) -> Self {
        let fixture = Fixture::<Postgres>::new().await;
        let mut url = fixture.url.clone();
        let mut proxy = None;
        if setup.has_proxy {
            let started = Proxy::start(Wire::Postgres, &url, Duration::ZERO).await;
            url = started.url(&url);
            proxy = Some(Arc::new(started));
        }
        let pool = fixture.options(3).connect(&url).await.unwrap();

        let broker = InMemory::new();
        let payload = format!(r#"{{"amount": 5, "is_announced": {}}}"#, setup.has_events);
        for number in 0..MESSAGES {
            broker.publish_to("paid", &format!("payment-{number}"), &[], payload.as_str());
        }
        let mut consumer = Consumer::new("payments", broker, Id::Producer).wait_at_broker();
        if setup.has_own_limit {
            consumer = consumer.limit(&Limit::new(1));
        }

        let (sender, starts) = mpsc::unbounded_channel();
        let service = Service::new(&pool, "budget")
            .tenant(&Tenant::new(fixture.name()).unwrap())
            .state(Meter { proxy, starts: sender })
            .consume(consumer.on("paid", credit))
            .reserve(2)
            .relay_elsewhere()
            .waive("durability")
            .waive("tenants")
            .waive("in-memory");
        tokio::spawn(async { service.run_until(std::future::pending::<()>()).await.unwrap() });
        Self { starts, fixture }
    }

    /// Waits for this many more handlers to start, and returns the fewest round trips between two of them.
    async fn fewest_round_trips(&mut self, handlers: usize) -> usize {
        let mut fewest = usize::MAX;
        for _ in 0..handlers {
            fewest = fewest.min(self.starts.recv().await.unwrap());
        }
        fewest
    }
}

#[tokio::test]
async fn a_message_in_a_backlog_costs_one_round_trip_more_than_its_handlers_statements() {
    let setup = Setup {
        has_proxy: true,
        ..Setup::default()
    };
    let mut backlog = Backlog::start(setup).await;
    assert_eq!(backlog.fewest_round_trips(MESSAGES).await, ROUND_TRIPS);
}

/// The first events are inserted by plain SQL, and the later ones by a prepared statement.
#[tokio::test]
async fn publishing_an_event_adds_one_round_trip_to_a_delivery() {
    let setup = Setup {
        has_proxy: true,
        has_events: true,
        ..Setup::default()
    };
    let mut backlog = Backlog::start(setup).await;
    assert_eq!(backlog.fewest_round_trips(MESSAGES).await, ROUND_TRIPS + 1);

    let forms = "SELECT DISTINCT concat_ws(' ', aggregatetype, type, convert_from(payload, 'UTF8'), not_before, \
        headers::json ->> 'causation-id' = aggregateid, published_at > 0) FROM outbox";
    let pool = backlog.fixture.pool(1).await;
    let forms: Vec<String> = sqlx::query_scalar(forms).fetch_all(&pool).await.unwrap();
    assert_eq!(forms, ["credited credited 5 t t"]);
}

/// The next message's claim then needs a round trip of its own.
#[tokio::test]
async fn p18_a_custom_concurrency_limit_adds_one_round_trip_to_each_delivery() {
    let setup = Setup {
        has_proxy: true,
        has_own_limit: true,
        ..Setup::default()
    };
    let mut backlog = Backlog::start(setup).await;
    assert_eq!(backlog.fewest_round_trips(MESSAGES).await, ROUND_TRIPS + 1);
}

#[test]
fn a_plain_delivery_stays_within_its_budget_of_allocations() {
    const SAMPLE: u8 = 50;
    // Only this thread's allocations are counted, so everything has to run on it.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let mut backlog = runtime.block_on(Backlog::start(Setup::default()));
    let mut fewest = u64::MAX;
    // Leave out the end of the backlog, whose messages were all received during earlier samples.
    for _ in 0..MESSAGES / usize::from(SAMPLE) - 2 {
        let sample = allocation_counter::measure(|| {
            runtime.block_on(backlog.fewest_round_trips(SAMPLE.into()));
        });
        fewest = fewest.min(sample.count_total / u64::from(SAMPLE));
    }
    assert!(fewest <= MOST_ALLOCATIONS, "a delivery makes {fewest} allocations");
    runtime.block_on(async { drop(backlog) });
}
