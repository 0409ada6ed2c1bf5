//! What needs a node of its own. Starting one is expensive, so one test has it all.

use std::time::Duration;

use idem::Outbox;
use idem::outbox::{Filter, Outgoing, PublishError, Publisher as _};
use idem_consume::rabbitmq::Queue;
use idem_consume::{Consumer, Id};
use idem_consume_tests::{Act, Kind};
use idem_outbox::RabbitMq;
use idem_tests::own::RabbitMq as Node;
use lapin::uri::AMQPUri;
use tokio::task::block_in_place;
use tokio::time::timeout;

use super::Watched;
use crate::stage::{Broker, Line, Rabbit, Sent, World, many, until};

/// They also connect over TLS.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_clients_report_a_memory_alarm_and_a_deleted_user() {
    let node = block_in_place(Node::start);
    let mut world = World::new(Kind::Rabbit).await;
    world.broker = Broker::Rabbit(Rabbit::at(&node.url(), &world.setup.name).await);
    world.setup.broker = node.url();
    let outbox = Outbox::new(&world.pool);
    outbox.migrate().await.unwrap();
    let mut transaction = world.pool.begin().await.unwrap();
    let event = idem::Event::new("counted", &1).topic(&world.setup.name);
    idem::publish(&mut transaction, event).await.unwrap();
    transaction.commit().await.unwrap();
    let event = outbox.list(&Filter::all(), 1).await.unwrap().remove(0).event;

    tls(&node, &world, &event).await;
    alarm(&node, &world, &event).await;
}

/// The first server of each list is down.
async fn tls(node: &Node, world: &World, event: &Outgoing) {
    let [ca, certificate, key] = ["ca.pem", "client.pem", "client.key"].map(|name| node.pem(name));
    let url = node.tls_url();
    let line = Line::to(&node.tls_url()).await;
    line.down();
    let queue = || Queue::new(line.url(&url), &world.setup.name).or_server(&url).declare();
    let consumer = |queue: Queue| Consumer::new("billing", queue, Id::Producer);
    let trusting = queue().root_certificates(&ca);
    for lacking in [trusting.clone(), queue().client_certificate(&certificate, &key)] {
        consumer(lacking).doctor().await.unwrap_err();
    }
    let plain = RabbitMq::new(node.url(), "").root_certificates(&ca);
    assert!(plain.publish(event).await.unwrap_err().to_string().contains("amqps"));

    let publisher = RabbitMq::new(line.url(&url), "").or_server(&url);
    let publisher = publisher.root_certificates(&ca).client_certificate(&certificate, &key);
    let consumer = consumer(trusting.client_certificate(&certificate, &key));
    Watched::run(world, consumer, async |watched| {
        publisher.publish(event).await.unwrap();
        watched.until_handled(1).await;
    })
    .await;
}

/// The clients' ends of the connections to the plain listener.
fn sockets(node: &Node) -> Vec<String> {
    const ESTABLISHED: &str = "01";
    let server = format!(":{:04X}", node.url().parse::<AMQPUri>().unwrap().authority.port);
    let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
    let rows = table.lines().map(|row| row.split_whitespace().collect::<Vec<_>>());
    rows.filter(|row| row[2].ends_with(&server) && row[3] == ESTABLISHED)
        .map(|row| row[1].to_owned())
        .collect()
}

async fn alarm(node: &Node, world: &World, event: &Outgoing) {
    let control = |arguments: &[&str]| block_in_place(|| node.control(arguments));
    let failing = |prefix| {
        let fail = |sent| Sent {
            payload: b"once more".to_vec(),
            ..sent
        };
        many(prefix, 20, Act::Pay).into_iter().map(fail).collect::<Vec<_>>()
    };
    let publisher = world.setup.publisher();
    // The relay drops a call that takes too long.
    let publish = async || timeout(Duration::from_millis(500), publisher.publish(event)).await;
    let is_blocked = async || match publish().await {
        Ok(Err(PublishError::Unavailable(why))) => why.to_string().contains("memory"),
        _ => false,
    };
    Watched::run(world, world.setup.consumer(), async |watched| {
        let handled = |prefix| watched.ids().iter().filter(|id| id.starts_with(prefix)).count();
        watched.is_open.send_replace(false);
        world.publish(&failing("during")).await;
        control(&["set_vm_memory_high_watermark", "0"]);
        until("the publisher's alarm", is_blocked).await;
        watched.is_open.send_replace(true);
        watched.until_stalled("memory").await;
        until("the messages", async || handled("during") == 20).await;
        // The test's own, the consumer's two, and the publisher's.
        until("four connections", async || sockets(node).len() == 4).await;
        let before = sockets(node);
        for _ in 0..5 {
            assert!(is_blocked().await);
        }
        assert!(sockets(node).iter().all(|socket| before.contains(socket)));

        let abandoned = world.setup.publisher();
        abandoned.publish(event).await.unwrap_err();
        drop(abandoned);
        until("a blocked socket to close", async || sockets(node).len() == 4).await;

        control(&["set_vm_memory_high_watermark", "0.9"]);
        until("health", async || watched.control.health().is_healthy()).await;
        until("a confirm", async || publisher.publish(event).await.is_ok()).await;
        world.publish(&failing("after")).await;
        until("more messages", async || handled("after") == 20).await;

        control(&["delete_user", "guest"]);
        let is_refused = || {
            watched
                .control
                .health()
                .last_error
                .is_some_and(|error| error.contains("REFUSED"))
        };
        until("a refusal", async || is_refused()).await;
        assert!(!watched.control.health().is_healthy());
    })
    .await;
}
