//! The publishers of `idem-outbox`, between a real relay and `idem-consume`.

mod batches;
mod blame;
mod contract;
pub(crate) mod example;
mod full_queue;
mod handovers;
mod order;
mod order_refusals;
mod soak;
mod traps;

use std::sync::{Arc, Mutex};

use idem::outbox::{EventId, Filter, Outgoing, PublishError, Publisher, Relay, State};
use idem::{Event, Outbox};
use idem_consume::Message;
use idem_consume_tests::Kind;
use sqlx::Postgres;

use crate::stage::{World, until};

/// Runs each of these with each of those publishers.
macro_rules! with_publishers {
    ($($name:ident: $kind:ident),* => $tests:tt) => { $(with_publishers!($name, $kind, $tests);)* };
    ($name:ident, $kind:ident, [$($module:ident::$test:ident,)*]) => {
        mod $name {
            $(
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                async fn $test() {
                    super::$module::$test(super::world(idem_consume_tests::Kind::$kind).await).await;
                }
            )*
        }
    };
}

with_publishers!(to_rabbitmq: Rabbit, to_kafka: Kafka, to_nats: Nats, to_redis: Redis, to_sqs: Sqs => [
    contract::p14_events_arrive_with_their_ids_keys_and_headers,
    contract::p14_only_unroutable_events_are_refused_when_many_are_published_concurrently,
    contract::p14_a_publisher_reports_an_outage_until_its_cut_connection_is_restored,
    contract::correlation_id_and_key_propagate_through_three_services,
    contract::p18_a_cloud_event_has_the_same_id_on_every_broker,
]);

with_publishers!(soak_on_rabbitmq: Rabbit, soak_on_kafka: Kafka, soak_on_nats: Nats => [
    soak::p14_no_event_is_lost_reordered_or_doubled_under_injected_faults,
]);

/// With an outbox, and a queue, topic or stream.
async fn world(kind: Kind) -> World {
    let world = World::new(kind).await;
    Outbox::new(&world.pool).migrate().await.unwrap();
    world.declare().await;
    world
}

impl World {
    pub(crate) fn event(&self, number: usize) -> Event {
        Event::new("counted", &number).topic(self.setup.destination())
    }

    pub(crate) async fn store(&self, events: impl IntoIterator<Item = Event>) -> Vec<EventId> {
        let mut transaction = self.pool.begin().await.unwrap();
        let mut ids = Vec::new();
        for event in events {
            ids.push(idem::publish(&mut transaction, event).await.unwrap());
        }
        transaction.commit().await.unwrap();
        ids
    }

    /// The event as a publisher gets it. It does not stay in the outbox.
    pub(crate) async fn outgoing(&self, event: Event) -> Outgoing {
        self.store([event]).await;
        let outbox = Outbox::new(&self.pool);
        let all = Filter::all();
        let entry = outbox.list(&all, 1).await.unwrap().remove(0);
        assert_eq!(outbox.discard(&all).await.unwrap(), 1);
        entry.event
    }

    /// Consumes until this many different events have come, and returns the first delivery of each.
    async fn receive(&self, count: usize) -> Vec<Message<Postgres>> {
        let received = Arc::new(Mutex::new(Vec::<Message<Postgres>>::new()));
        let kept = Arc::clone(&received);
        let keep = move |message: Message<Postgres>| {
            let mut kept = kept.lock().unwrap();
            if kept.iter().all(|earlier| earlier.id() != message.id()) {
                kept.push(message);
            }
            std::future::ready(anyhow::Ok(()))
        };
        let all = until("the events", async || received.lock().unwrap().len() >= count);
        self.setup.receiver().run(&self.pool, all, keep).await.unwrap();
        std::mem::take(&mut received.lock().unwrap())
    }
}

/// Relays until only dead letters are left.
async fn flush(world: &World, relay: Relay<Postgres, impl Publisher>) {
    let outbox = Outbox::new(&world.pool);
    let dead = Filter::all().state(State::Dead);
    until("the relay", async || {
        relay.flush().await.unwrap();
        outbox.count(&Filter::all()).await.unwrap() == outbox.count(&dead).await.unwrap()
    })
    .await;
}

/// The broker's verdict on an event. On a loaded machine, it may be unavailable at first.
async fn verdict(publisher: &impl Publisher, event: &Outgoing) -> Result<(), String> {
    let mut verdict = Ok(());
    until("a confirm or a refusal", async || {
        let answer = publisher.publish(event).await.inspect_err(|error| println!("{error}"));
        verdict = answer.as_ref().map_err(ToString::to_string).copied();
        !matches!(answer, Err(PublishError::Unavailable(_)))
    })
    .await;
    verdict
}

async fn assert_unavailable(publisher: &impl Publisher, event: &Outgoing) {
    let answer = publisher.publish(event).await;
    assert!(matches!(answer, Err(PublishError::Unavailable(_))), "{answer:?}");
}

fn header<'m>(message: &'m Message<Postgres>, name: &str) -> Option<&'m str> {
    let (_, value) = message.headers().iter().rfind(|(found, _)| found == name)?;
    Some(str::from_utf8(value).unwrap())
}
