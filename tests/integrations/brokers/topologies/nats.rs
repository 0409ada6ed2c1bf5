//! The service on a NATS cluster.

use std::time::Duration;

use async_nats::jetstream::{self, Context, stream};
use idem_consume::nats::Stream;
use idem_outbox::Nats;
use idem_tests::Fixture;
use idem_tests::consuming::{database, until};
use idem_tests::own::MessageServer;
use sqlx::{PgPool, Postgres};
use tokio::task::block_in_place;

use crate::trial::Trial;

const TOPIC: &str = "trial.events";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_the_service_keeps_working_when_the_leader_enters_lame_duck_mode() {
    let mut cluster = Cluster::start(3).await;
    let database = Fixture::<Postgres>::new().await;
    let (trial, pool) = cluster.trial(&database, 1).await;
    let leader = cluster.leader().await;
    strand_messages(&pool, &cluster.context().await, async || {
        cluster.nodes[leader].signal("USR2");
    })
    .await;
    trial.recovers("NATS's lame duck").await;
    block_in_place(|| cluster.nodes[leader].wait());
    trial.recovers("the lame duck's end").await;
    trial.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_the_service_recovers_after_the_stream_leader_is_killed() {
    killed_leader(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_two_service_replicas_recover_after_the_stream_leader_is_killed() {
    killed_leader(2).await;
}

async fn killed_leader(replicas: usize) {
    let mut cluster = Cluster::start(3).await;
    let database = Fixture::<Postgres>::new().await;
    let (trial, pool) = cluster.trial(&database, replicas).await;
    let leader = cluster.leader().await;
    let context = cluster.context().await;
    strand_messages(&pool, &context, async || {
        block_in_place(|| cluster.nodes[leader].kill());
    })
    .await;
    trial.recovers("the kill of NATS's leader").await;
    trial.finish().await;
}

/// The doctor reports an existing stream that has fewer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_declared_on_a_three_node_cluster_gets_three_replicas() {
    let cluster = Cluster::start(3).await;
    let (_database, pool) = database().await;
    let context = cluster.context().await;
    let stream = |name: &str| Stream::new(&cluster.urls, name, "trial").declare([format!("{name}.>")]);
    declare(stream("new").copy_dead_letters("dead"), &pool).await;
    assert_eq!(
        (replicas(&context, "new").await, replicas(&context, "new-dead").await),
        (3, 3)
    );
    assert_eq!(findings(stream("new")).await, [""; 0]);

    declare(stream("old").replicas(1), &pool).await;
    declare(stream("old"), &pool).await;
    assert_eq!(replicas(&context, "old").await, 1);
    let found = findings(stream("old")).await;
    assert!(
        matches!(&found[..], [finding] if finding.contains("has 1 of 3 replicas")),
        "{found:?}"
    );
    assert_eq!(findings(stream("old").replicas(1)).await, [""; 0]);
    let remedy = stream::Config {
        num_replicas: 3,
        ..context.get_stream("old").await.unwrap().cached_info().config.clone()
    };
    context.update_stream(remedy).await.unwrap();
    until("the remedy", async || {
        let found = Trial::<Postgres>::consumer(stream("old")).doctor().await;
        found.is_ok_and(|found| !found.iter().any(|finding| finding.check == "loss"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_declared_on_a_two_node_cluster_gets_one_replica() {
    let cluster = Cluster::start(2).await;
    let (_database, pool) = database().await;
    let stream = Stream::new(&cluster.urls, "trial", "trial").declare([TOPIC]);
    declare(stream, &pool).await;
    assert_eq!(replicas(&cluster.context().await, "trial").await, 1);
}

struct Cluster {
    nodes: Vec<MessageServer>,
    urls: String,
}

impl Cluster {
    /// Waits until each node can hold a replica.
    async fn start(size: usize) -> Self {
        let nodes = block_in_place(|| MessageServer::nats_cluster(size));
        let urls = nodes.iter().map(MessageServer::url).collect::<Vec<_>>().join(",");
        let cluster = Self { nodes, urls };
        let mut context = cluster.context().await;
        context.set_timeout(Duration::from_secs(1));
        let probe = stream::Config {
            name: "probe".to_owned(),
            num_replicas: size,
            ..stream::Config::default()
        };
        until("the cluster", async || {
            context.create_stream(probe.clone()).await.is_ok()
        })
        .await;
        cluster
    }

    async fn context(&self) -> Context {
        let urls: Vec<_> = self.nodes.iter().map(MessageServer::url).collect();
        jetstream::new(Box::pin(async_nats::connect(urls)).await.unwrap())
    }

    /// No `AckWait` runs out during the trial, so the service has to take its messages back by itself.
    async fn trial(&self, database: &Fixture<Postgres>, replicas: usize) -> (Trial<Postgres>, PgPool) {
        let direct = database.pool(4).await;
        let mut trial = Trial::new(&direct, TOPIC).await;
        for _ in 0..replicas {
            let stream = Stream::new(&self.urls, "trial", "trial").declare([TOPIC]);
            let stream = stream.ack_wait(Duration::from_hours(1));
            let pool = database.pool(16).await;
            trial.run(trial.service(&pool, stream, Nats::new(&self.urls))).await;
        }
        (trial, direct)
    }

    /// The index of the node that leads the durable consumer.
    async fn leader(&self) -> usize {
        let stream = self.context().await.get_stream_no_info("trial").await.unwrap();
        let cluster = stream.consumer_info("trial").await.unwrap().cluster.unwrap();
        cluster.leader.unwrap().trim_start_matches("node").parse().unwrap()
    }
}

/// Has the fault begin while the service holds messages, some of which wait behind others of their key.
async fn strand_messages(pool: &PgPool, context: &Context, fault: impl AsyncFnOnce()) {
    let mut lock = pool.begin().await.unwrap();
    sqlx::raw_sql("LOCK applied IN SHARE MODE")
        .execute(&mut *lock)
        .await
        .unwrap();
    let stream = context.get_stream_no_info("trial").await.unwrap();
    until("pending messages", async || {
        stream.consumer_info("trial").await.unwrap().num_ack_pending > 16
    })
    .await;
    fault().await;
    lock.rollback().await.unwrap();
}

/// Runs a consumer until it has connected.
async fn declare(stream: Stream, pool: &PgPool) {
    let consumer = Trial::<Postgres>::consumer(stream);
    let control = consumer.control();
    let connected = until("a connection", async || control.health().is_connected);
    consumer.run(pool, connected, async |_| anyhow::Ok(())).await.unwrap();
}

async fn replicas(context: &Context, name: &str) -> usize {
    context
        .get_stream(name)
        .await
        .unwrap()
        .cached_info()
        .config
        .num_replicas
}

async fn findings(stream: Stream) -> Vec<String> {
    let found = Trial::<Postgres>::consumer(stream).doctor().await.unwrap();
    found.iter().map(ToString::to_string).collect()
}
