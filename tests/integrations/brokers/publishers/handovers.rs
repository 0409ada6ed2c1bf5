//! P16: a replica that loses its database leaves its queue to the others.

use std::sync::LazyLock;
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _};
use idem::effects::{Failed, Provider};
use idem::idempotent;
use idem::internal::{LEASE, Member};
use idem::replicas::{Presence, Report};
use idem_consume::Id;
use idem_consume::service::MessageId;
use idem_consume_tests::Kind;
use lapin::ConnectionProperties;
use lapin::options::BasicConsumeOptions;
use lapin::types::{AMQPValue, FieldTable};
use sqlx::{Executor as _, PgConnection};
use tokio::sync::Barrier;
use tokio::time::{sleep, timeout};

use super::flush;
use super::order::{EVENTS, KEYS, Replicas, assert_in_order, consume, publish, service_on};
use crate::stage::{Rabbit, World, until};

/// Longer than a replica keeps its queue without its database.
const LONG_OUTAGE: Duration = Duration::from_secs(25);

/// Starts the only replica, and lets it handle the first event of each key.
async fn start_lone_reader(world: &World) -> Replicas {
    idem::Outbox::new(&world.pool).migrate().await.unwrap();
    let mut reader = Replicas::behind_line();
    reader.add(world, 1).await;
    consume(world, 0..KEYS).await;
    reader
}

/// Like [`start_lone_reader`], but another worker reports too. That one reads nothing, so it cannot become the reader.
async fn start_reader(world: &World) -> Replicas {
    let reader = start_lone_reader(world).await;
    // Let the reader become idle first.
    sleep(2 * LEASE).await;
    report_another_worker(world).await;
    reader
}

/// Adds a worker with the same routes, which stays live however long the test takes, and waits until the reader must have seen it.
async fn report_another_worker(world: &World) {
    let process = idem::replicas::Replicas::read(&world.pool)
        .await
        .unwrap()
        .processes
        .remove(0);
    let other = Member::new(&world.pool, &process.service, process.consumers);
    other.report(Presence::Running, &Report::default()).await.unwrap();
    let later = sqlx::query("UPDATE idem_processes SET seen_at = seen_at + 3600000 WHERE id = $1");
    later.bind(other.id()).execute(&world.pool).await.unwrap();
    sleep(2 * LEASE).await;
}

fn has_left(reader: &Replicas) -> bool {
    let health = reader.monitors[0].health().to_string();
    health.contains("leaves its messages to other replicas")
}

async fn until_all_have_taken_effect(world: &World) {
    until("the events", async || world.effects().await.len() == EVENTS).await;
    assert_in_order(world).await;
}

async fn hands_over_in_order(world: World) {
    let reader = start_reader(&world).await;
    world.to_database.down();
    publish(&world, KEYS..EVENTS / 2).await;
    let mut others = Replicas::default();
    others.add(&world, 2).await;
    until("the handover", async || world.effects().await.len() == EVENTS / 2).await;
    assert!(has_left(&reader) || world.setup.kind == Kind::Rabbit);

    // The first replica reads again once it has its database back.
    others.stop().await;
    world.to_database.up();
    publish(&world, EVENTS / 2..EVENTS).await;
    until_all_have_taken_effect(&world).await;
    until("health", async || reader.monitors[0].health().is_healthy()).await;
    reader.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_another_replica_takes_over_in_order_from_one_without_its_database_on_rabbitmq() {
    hands_over_in_order(World::new(Kind::Rabbit).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_another_replica_takes_over_in_order_from_one_without_its_database_on_nats() {
    hands_over_in_order(World::new(Kind::Nats).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_another_replica_takes_over_in_order_from_one_without_its_database_on_redis() {
    hands_over_in_order(World::new(Kind::Redis).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_another_replica_takes_over_in_order_from_one_without_its_database_on_kafka() {
    hands_over_in_order(World::new(Kind::Kafka).await.crowded()).await;
}

/// Checks that a standby on RabbitMQ gets no message during a long outage.
async fn assert_no_handover(world: &World) {
    let standby = Standby::subscribe(world).await;
    sleep(LONG_OUTAGE).await;
    standby.leave_without_a_message().await;
}

/// A further consumer of a RabbitMQ queue, which acknowledges nothing.
struct Standby {
    deliveries: lapin::Consumer,
    connection: lapin::Connection,
}

impl Standby {
    async fn subscribe(world: &World) -> Self {
        let url = Rabbit::url();
        let connection = lapin::Connection::connect(&url, ConnectionProperties::default());
        let connection = connection.await.unwrap();
        let channel = connection.create_channel().await.unwrap();
        let queue = world.setup.name.as_str().into();
        let subscribed = channel.basic_consume(queue, "".into(), BasicConsumeOptions::default(), FieldTable::default());
        Self {
            deliveries: subscribed.await.unwrap(),
            connection,
        }
    }

    async fn leave_after_a_message(mut self) {
        let delivery = timeout(Duration::from_mins(3), self.deliveries.next()).await;
        delivery.expect("no handover").unwrap().unwrap();
        self.connection.close(200, "done".into()).await.unwrap();
    }

    async fn leave_without_a_message(mut self) {
        assert!(self.deliveries.next().now_or_never().is_none(), "a handover");
        self.connection.close(200, "done".into()).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p15_a_replica_keeps_its_messages_if_it_is_alone_or_the_delivery_limit_is_low() {
    let on = async |kind, is_alone| {
        let mut world = World::new(kind).await;
        let reader = if is_alone {
            start_lone_reader(&world).await
        } else {
            world.setup.delivery_limit = 998;
            start_reader(&world).await
        };
        world.to_database.down();
        publish(&world, KEYS..EVENTS).await;
        if kind == Kind::Rabbit {
            assert_no_handover(&world).await;
        } else {
            sleep(LONG_OUTAGE).await;
        }
        assert!(!has_left(&reader) && !reader.monitors[0].health().is_healthy());

        world.to_database.up();
        until_all_have_taken_effect(&world).await;
        reader.stop().await;
    };
    tokio::join!(
        on(Kind::Rabbit, true),
        on(Kind::Rabbit, false),
        on(Kind::Nats, true),
        on(Kind::Nats, false)
    );
}

/// RabbitMQ neither expires nor counts the messages that a consumer holds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p15_a_replica_keeps_the_messages_that_its_queue_would_drop() {
    let with = async |argument: (&'static str, AMQPValue)| {
        let mut world = World::new(Kind::Rabbit).await;
        world.setup.declares = false;
        let single = ("x-single-active-consumer", true.into());
        world.rabbit().create("", &[single, argument]).await;
        let reader = start_reader(&world).await;
        world.to_database.down();
        publish(&world, KEYS..EVENTS).await;
        assert_no_handover(&world).await;

        world.to_database.up();
        until_all_have_taken_effect(&world).await;
        reader.stop().await;
    };
    tokio::join!(
        with(("x-message-ttl", 10_000.into())),
        with(("x-max-length", 25.into()))
    );
}

/// The test meets the provider once when it is called, and again before it answers.
static PROVIDER: LazyLock<Barrier> = LazyLock::new(|| Barrier::new(2));

async fn transfer() -> Result<(), Failed> {
    PROVIDER.wait().await;
    PROVIDER.wait().await;
    Ok(())
}

#[idempotent(key = "id", consumer = "transfers", retain = "forever")]
async fn pay_out(
    tx: &mut PgConnection,
    MessageId(id): MessageId,
    #[effect(via = Provider::once(), call = transfer())] _transfer: (),
) -> anyhow::Result<()> {
    sqlx::query("INSERT INTO effects (id) VALUES ($1)")
        .bind(id)
        .execute(tx)
        .await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p13_a_replica_keeps_its_messages_while_only_it_knows_the_outcome_of_a_call() {
    let world = World::new(Kind::Rabbit).await;
    idem::Outbox::new(&world.pool).migrate().await.unwrap();
    let queue = world.setup.queue().single_active_consumer();
    let service = service_on(&world, &world.setup.database).await;
    let service = service.broker(queue, Id::Event).on("payout", pay_out);
    let monitor = service.monitor();
    let outage = async {
        until("the start", async || monitor.health().is_healthy()).await;
        report_another_worker(&world).await;
        let event = idem::Event::new("payout", &()).topic(world.setup.destination());
        world.store([event.key("seller")]).await;
        flush(&world, world.setup.relay(&world.pool)).await;

        PROVIDER.wait().await;
        world.to_database.down();
        PROVIDER.wait().await;
        assert_no_handover(&world).await;
        world.to_database.up();
        until("the payout", async || world.effects().await.len() == 1).await;
    };
    Box::pin(service.run_until(outage)).await.unwrap();
}

/// Between the outages, the replica can report, but a lock keeps it from committing any message.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p15_a_database_that_flaps_costs_one_handover_until_the_replica_has_committed_again() {
    let world = World::new(Kind::Rabbit).await;
    let reader = start_reader(&world).await;
    let mut lock = world.pool.begin().await.unwrap();
    lock.execute("LOCK TABLE effects IN SHARE MODE").await.unwrap();
    publish(&world, KEYS..EVENTS / 2).await;

    let standby = Standby::subscribe(&world).await;
    world.to_database.down();
    standby.leave_after_a_message().await;
    until("the return", async || world.rabbit().count("").await == (0, 1)).await;
    world.to_database.up();
    sleep(2 * LEASE).await;
    world.to_database.down();
    assert_no_handover(&world).await;

    lock.commit().await.unwrap();
    world.to_database.up();
    until("the commits", async || world.effects().await.len() == EVENTS / 2).await;
    sleep(LEASE).await;
    let standby = Standby::subscribe(&world).await;
    world.to_database.down();
    publish(&world, EVENTS / 2..EVENTS).await;
    standby.leave_after_a_message().await;
    world.to_database.up();
    until_all_have_taken_effect(&world).await;
    reader.stop().await;
}
