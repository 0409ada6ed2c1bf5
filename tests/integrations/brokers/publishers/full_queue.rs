//! One of two queues with the same routing key is full, and rejects what RabbitMQ gives to the other.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use idem::Outbox;
use idem::outbox::{Outgoing, PublishError, Publisher};
use idem_consume_tests::Kind;
use idem_outbox::RabbitMq;
use lapin::options::{BasicGetOptions, QueueBindOptions, QueueDeclareOptions, QueueDeleteOptions};
use lapin::types::{AMQPValue, FieldTable, ShortString};
use tokio::time::{sleep, timeout};

use super::{flush, world};
use crate::stage::World;

const EVENTS: usize = 200;
const CONCURRENCY: usize = 32;

struct Counting {
    publisher: RabbitMq,
    calls: AtomicUsize,
}

impl Publisher for Counting {
    async fn publish(&self, event: &Outgoing) -> Result<(), PublishError> {
        self.calls.fetch_add(1, Relaxed);
        self.publisher.publish(event).await
    }
}

async fn bind_queue(world: &World, arguments: FieldTable) -> ShortString {
    let channel = &world.rabbit().channel;
    let queue = channel.queue_declare("".into(), QueueDeclareOptions::exclusive(), arguments);
    let queue = queue.await.unwrap().name().clone();
    let bound = channel.queue_bind(
        queue.clone(),
        "amq.direct".into(),
        world.setup.name.as_str().into(),
        QueueBindOptions::default(),
        FieldTable::default(),
    );
    bound.await.unwrap();
    queue
}

async fn drain(world: &World, queue: &ShortString) -> Vec<Vec<u8>> {
    let channel = &world.rabbit().channel;
    let mut payloads = Vec::new();
    while let Some(message) = channel
        .basic_get(queue.clone(), BasicGetOptions { no_ack: true })
        .await
        .unwrap()
    {
        payloads.push(message.delivery.data);
    }
    payloads
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p14_retries_for_one_full_queue_do_not_flood_another_queue_with_duplicates() {
    let world = world(Kind::Rabbit).await;
    let mut no_room = FieldTable::default();
    no_room.insert("x-max-length".into(), 0.into());
    no_room.insert("x-overflow".into(), AMQPValue::LongString("reject-publish".into()));
    let full = bind_queue(&world, no_room).await;
    let healthy = bind_queue(&world, FieldTable::default()).await;
    let event = |number: usize| world.event(number).topic(&world.setup.name).key(number.to_string());
    world.store((0..EVENTS).map(event)).await;

    let publisher = Counting {
        publisher: RabbitMq::new(&world.setup.broker, "amq.direct"),
        calls: AtomicUsize::new(0),
    };
    let relay = Outbox::new(&world.pool).relay(&publisher).concurrency(CONCURRENCY);
    let tried_often = async {
        while publisher.calls.load(Relaxed) < 8 * CONCURRENCY {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(Duration::from_mins(3), relay.run(tried_often))
        .await
        .unwrap()
        .unwrap();
    // Besides the events that were in flight at first, there are at most 15 probes in three minutes.
    let copies = drain(&world, &healthy).await.len();
    assert!((1..=CONCURRENCY + 15).contains(&copies), "{copies} copies");

    let channel = &world.rabbit().channel;
    channel.queue_delete(full, QueueDeleteOptions::default()).await.unwrap();
    flush(&world, relay).await;
    let payloads = BTreeSet::from_iter(drain(&world, &healthy).await);
    assert_eq!(payloads.len(), EVENTS);
}
