//! A handler is added while the broker still has messages that the old version has finished, or belongs to another program.

use std::time::Duration;

use idem::idempotent;
use idem_consume::inbox::Waiting;
use idem_consume::service::{MessageId, State};
use idem_consume::{Consumer, Id, Order, Service};
use idem_consume_tests::{Act, Kind};
use sqlx::{PgConnection, PgPool, Postgres};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::kafka::in_one_partition;
use crate::stage::{Sent, World, effects, ids, sent, until};

#[derive(Clone, Copy, PartialEq)]
enum Version {
    Old,
    New,
    /// Another program with the new version's routes.
    Job,
}

async fn log(tx: &mut PgConnection, effect: String) -> sqlx::Result<()> {
    sqlx::query("INSERT INTO effects (id) VALUES ($1)")
        .bind(effect)
        .execute(tx)
        .await?;
    Ok(())
}

#[idempotent(key = "id", consumer = "existing", attempts = 50, retain = "forever")]
async fn existing(tx: &mut PgConnection, MessageId(id): MessageId, State(version): State<Version>) -> sqlx::Result<()> {
    if id == "slow" && version == Version::Old {
        std::future::pending::<()>().await;
    }
    log(tx, format!("existing {id}")).await
}

#[idempotent(key = "id", consumer = "added", attempts = 50, retain = "forever")]
async fn added(tx: &mut PgConnection, MessageId(id): MessageId) -> sqlx::Result<()> {
    log(tx, format!("added {id}")).await
}

struct Deployment {
    world: World,
    pool: PgPool,
}

struct Replica {
    stop: CancellationToken,
    task: JoinHandle<Result<(), idem_consume::Error>>,
}

impl Replica {
    async fn stop(self) {
        self.stop.cancel();
        self.task.await.unwrap().unwrap();
    }
}

impl Deployment {
    async fn new(kind: Kind) -> Self {
        let world = World::new(kind).await;
        world.declare().await;
        let pool = world.database.pool(16).await;
        Self { world, pool }
    }

    fn consumer(&self) -> Consumer {
        let setup = &self.world.setup;
        let consumer = match setup.kind {
            Kind::Kafka => Consumer::new("orders", setup.topic(), Id::Header("id")),
            Kind::Nats => Consumer::new("orders", setup.nats(), Id::Header("id")),
            _ => Consumer::new("orders", setup.queue(), Id::Producer),
        };
        let consumer = consumer.order(Order::Key).wait_in_inbox(Waiting::new());
        consumer.grace(Duration::from_secs(1))
    }

    async fn start(&self, version: Version, consumer: Consumer) -> Replica {
        let mut routes = consumer.on("#", existing);
        if version != Version::Old {
            routes = routes.on("#", added);
        }
        let tenant = idem::Tenant::new(&self.world.setup.name).unwrap();
        let service: Service<Postgres, Version> = Service::new(&self.pool, "consumers").state(version);
        // Other tests in this process have databases without a tenant.
        let service = service
            .program(if version == Version::Job { "job" } else { "shop" })
            // Both versions contain the handler `added`.
            .accept("added:c0f2235821bb")
            .tenant(&tenant)
            .waive("durability")
            .waive("order")
            .waive("tenants")
            .consume(routes);
        let monitor = service.monitor();
        let stop = CancellationToken::new();
        let task = tokio::spawn(service.run_until(stop.clone().cancelled_owned()));
        until("the start", async || {
            monitor.health().is_healthy() || task.is_finished()
        })
        .await;
        assert!(!task.is_finished(), "{:?}", task.await);
        Replica { stop, task }
    }

    /// Makes the new routes known, without taking a message or causing a rebalance.
    async fn announce_new_version(&self) {
        let consumer = self.consumer();
        consumer.control().pause();
        self.start(Version::New, consumer).await.stop().await;
    }

    /// The numbered messages that the handler has applied, in that order.
    async fn applied_by(&self, handler: &str) -> Vec<String> {
        let effects = effects(&self.world.pool).await;
        let ids = effects.iter().filter_map(|effect| effect.strip_prefix(handler));
        ids.map(|id| id.trim().to_owned()).filter(|id| id != "slow").collect()
    }

    async fn until_applied(&self, handler: &str, count: usize) {
        until(handler, async || self.applied_by(handler).await.len() >= count).await;
    }

    async fn finish(&self, old: Replica, messages: &[Sent]) {
        self.until_applied("existing", messages.len()).await;
        old.stop().await;
        let new = self.start(Version::New, self.consumer()).await;
        self.until_applied("added", messages.len()).await;
        new.stop().await;
        assert_eq!(self.applied_by("existing").await, ids(messages));
        assert_eq!(self.applied_by("added").await, ids(messages));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p19_a_newly_deployed_handler_gets_records_in_order_despite_a_lagging_offset_commit() {
    let deployment = Deployment::new(Kind::Kafka).await;
    let messages = in_one_partition(36);
    // Its key differs, but its partition does not.
    let slow = Sent {
        key: 4,
        ..sent("slow", Act::Pay)
    };
    let old = deployment.start(Version::Old, deployment.consumer()).await;
    deployment.world.publish(&[slow]).await;
    deployment.world.publish(&messages[..20]).await;
    deployment.until_applied("existing", 20).await;
    deployment.announce_new_version().await;
    deployment.world.publish(&messages[20..]).await;
    deployment.finish(old, &messages).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p19_a_newly_deployed_handler_gets_messages_in_order_despite_lost_rabbitmq_acks() {
    const BASIC_ACK: &[u8] = b"\x00\x00\x00\x0d\x00\x3c\x00\x50";
    let deployment = Deployment::new(Kind::Rabbit).await;
    let world = &deployment.world;
    let messages = in_one_partition(36);
    let old = deployment.start(Version::Old, deployment.consumer()).await;
    let held = world.to_broker.hold(BASIC_ACK);
    world.publish(&messages[..20]).await;
    let _release = held.await.unwrap();
    deployment.until_applied("existing", 20).await;
    deployment.announce_new_version().await;
    world.publish(&messages[20..]).await;
    deployment.until_applied("existing", 21).await;
    // A hand-over that is under way gets the time to finish, since only that could break the order.
    tokio::time::sleep(Duration::from_millis(500)).await;
    world.to_broker.up();
    deployment.finish(old, &messages).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p20_on_nats_a_job_with_the_services_handler_and_one_more_gets_the_messages_of_its_absence() {
    let deployment = Deployment::new(Kind::Nats).await;
    let messages = in_one_partition(20);
    deployment.start(Version::Job, deployment.consumer()).await.stop().await;
    let an_hour_passes = "UPDATE idem_processes SET started_at = started_at - 3600000, seen_at = seen_at - 3600000";
    sqlx::query(an_hour_passes).execute(&deployment.pool).await.unwrap();

    let service = deployment.start(Version::Old, deployment.consumer()).await;
    deployment.world.publish(&messages).await;
    deployment.until_applied("existing", messages.len()).await;
    service.stop().await;
    let job = deployment.start(Version::Job, deployment.consumer()).await;
    deployment.until_applied("added", messages.len()).await;
    job.stop().await;
    assert_eq!(deployment.applied_by("existing").await, ids(&messages));
    assert_eq!(deployment.applied_by("added").await, ids(&messages));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p18_a_router_that_copies_its_dead_letters_has_to_say_where_its_messages_wait() {
    let Deployment { world, pool } = Deployment::new(Kind::Rabbit).await;
    let consumer = || Consumer::new("orders", world.setup.queue().copy_dead_letters(), Id::Producer);
    let check = |consumer: Consumer| {
        Service::new(&pool, "consumers")
            .consume(consumer.on("#", added))
            .check_declarations()
    };
    let error = check(consumer()).await.unwrap_err().to_string();
    assert!(error.contains("`.wait_at_broker()`"), "{error}");
    check(consumer().wait_at_broker()).await.unwrap();
    check(consumer().wait_in_inbox(Waiting::new())).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p21_the_check_before_a_deploy_refuses_an_order_that_the_queue_cannot_keep_and_the_old_waiver() {
    let Deployment { world, pool } = Deployment::new(Kind::Rabbit).await;
    let service = || {
        Service::new(&pool, "consumers")
            .broker(world.setup.queue(), Id::Event)
            .on("#", added)
    };
    let error = service().check_declarations().await.unwrap_err().to_string();
    assert!(error.contains("single active consumer"), "{error}");
    let waiving = service().waive("order").waive("wait-in-inbox");
    let error = waiving.check_declarations().await.unwrap_err().to_string();
    assert!(error.contains("`.wait_at_broker()`"), "{error}");
    service().waive("order").check_declarations().await.unwrap();

    let router = Consumer::new("orders", world.setup.queue(), Id::Event).on("#", added);
    let checked = Service::new(&pool, "consumers").consume(router).check_declarations();
    let error = checked.await.unwrap_err().to_string();
    assert!(error.contains("single active consumer"), "{error}");
}
