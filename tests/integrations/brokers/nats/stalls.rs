//! What would stop a consumer on NATS while its connection looks fine.

use std::time::Duration;

use idem::error::Marked;
use idem_consume::Message;
use idem_consume_tests::{Act, DELAY, Kind};
use idem_tests::Gateway;
use sqlx::Postgres;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::nats;
use crate::leases::faults::configure_nats;
use crate::stage::{Running, World, effects, ids, many, sent, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_an_unparsable_message_is_reported_and_does_not_block_other_messages() {
    unparsable(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_an_ordered_consumer_reports_an_unparsable_message_until_it_is_deleted() {
    unparsable(true).await;
}

async fn unparsable(is_ordered: bool) {
    let mut world = World::new(Kind::Nats).await.hasty();
    world.setup.is_ordered = is_ordered;
    world.declare().await;
    let messages: Vec<_> = (0..24).map(|n| sent(&format!("m{n:02}"), Act::Pay)).collect();
    world.publish(&messages[..12]).await;
    publish_raw(&world, "NATS/1.0\r\nTrace Id: 1\r\n\r\n").await;
    world.publish(&messages[12..]).await;
    let mut worker = world.worker().await;
    worker.until_health("cannot parse message 13 of the stream").await;
    assert!(worker.is_health("healthy: false") && worker.is_health("`Trace Id` is not a valid name"));
    if !is_ordered {
        world.until_counts(messages.len(), 0).await;
    }

    let stream = nats(&world).context.get_stream(&world.setup.name).await.unwrap();
    stream.delete_message(13).await.unwrap();
    worker.until_health("healthy: true").await;
    world.finish(&mut worker, &messages, 0).await;
    assert!(!is_ordered || effects(&world.pool).await == ids(&messages));
}

/// Three permissions are enough to consume.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_a_missing_nats_permission_is_reported_in_the_consumers_health() {
    let mut world = World::new(Kind::Nats).await;
    world.declare().await;
    let messages = many("m", 3, Act::Pay);
    world.publish(&messages).await;
    let configuration = "
        no_auth_user: admin
        authorization { timeout: 60, users: [
            { user: admin, password: a }
            { user: least, password: b, permissions: {
                publish: ['$JS.API.CONSUMER.INFO.>', '$JS.ACK.>', '$JS.API.CONSUMER.MSG.NEXT.>'] } }
            { user: less, password: c, permissions: {
                publish: ['$JS.API.CONSUMER.INFO.>', '$JS.ACK.>', '$JS.API.STREAM.INFO.>'] } }
        ] }";
    configure_nats(&mut world, configuration);
    let url = world.setup.broker.clone();
    (world.setup.declares, world.setup.broker) = (false, url.replace("//", "//less:c@"));
    let refused = world.worker().await;
    world.setup.broker = url.replace("//", "//least:b@");
    world.finish(&mut world.worker().await, &messages, 0).await;
    refused.until_health("allow the user to publish to").await;
}

/// The server does not understand the garbled request for a delay, so it keeps the message for all of `AckWait`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_an_overdue_redelivery_is_reported_as_a_stall_although_new_messages_flow() {
    let mut world = World::new(Kind::Nats).await;
    let network = Gateway::to(&world.setup.broker).await;
    network.replace("-NAK", "-NOP");
    (world.setup.session, world.setup.broker) = (Duration::from_hours(24), network.url);
    let consumer = world.setup.consumer().stall_after(Duration::from_secs(2));
    let control = consumer.control();
    let handler = async |message: Message<Postgres>| match message.id() {
        "late" if !message.is_redelivered() => Err(Marked::transient("not yet").retry_after(DELAY)),
        _ => Ok(()),
    };
    let steps = async {
        until("a connection", async || control.health().is_connected).await;
        world.publish(&[sent("late", Act::Pay)]).await;
        until("the stall", async || {
            world.publish(&[sent("new", Act::Pay)]).await;
            (control.health().stall).is_some_and(|stall| stall.reason.contains("message 1 of the stream"))
        })
        .await;
        give_back(&world, 1).await;
        until("health", async || {
            control.health().is_healthy() && world.backlog().await == 0
        })
        .await;
    };
    consumer.run(&world.pool, steps, handler).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_an_ordered_consumer_reports_a_stall_while_a_dead_process_holds_earlier_messages() {
    let mut world = World::new(Kind::Nats).await;
    (world.setup.session, world.setup.is_ordered) = (Duration::from_hours(24), true);

    // The first process has room for one message, so it leaves no pull request open when it dies. The server could
    // otherwise answer that request with `new`, before it notices that the connection has closed.
    let window = std::mem::replace(&mut world.setup.window, 1);
    let mut first = world.worker().await;
    world.setup.window = window;

    world.publish(&[sent("old", Act::WaitInside)]).await;
    first.until_said("inside ", 1).await;
    first.kill().await;
    world.publish(&[sent("new", Act::Pay)]).await;
    let second = Running::start(world.setup.consumer().stall_after(Duration::from_secs(2)), &world.pool).await;
    second
        .until_stalled("ordered delivery is waiting for pending messages")
        .await;
    give_back(&world, 1).await;
    second.until_seen("new").await;
    assert_eq!(second.seen(), ["old", "new"]);
    second.finish("new").await;
}

/// Has the server deliver the pending message with this sequence again.
async fn give_back(world: &World, sequence: u64) {
    let nats = nats(world);
    let name = &world.setup.name;
    let delivery = nats.info().await.delivered.consumer_sequence;
    let subject = format!("$JS.ACK.{name}.billing.1.{sequence}.{delivery}.0.0");
    nats.client.request(subject, "-NAK".into()).await.unwrap();
}

/// The client would refuse to send these headers.
async fn publish_raw(world: &World, headers: &str) {
    let address = nats(world).server.url().trim_start_matches("nats://");
    let size = headers.len();
    let mut server = BufReader::new(TcpStream::connect(address).await.unwrap());
    let subject = format!("{}.0", world.setup.name);
    let connect = r#"CONNECT {"headers":true,"verbose":false}"#;
    let commands = format!("{connect}\r\nSUB stored 1\r\nHPUB {subject} stored {size} {size}\r\n{headers}\r\n");
    server.write_all(commands.as_bytes()).await.unwrap();
    let mut lines = server.lines();
    while !lines.next_line().await.unwrap().unwrap().contains(r#""seq""#) {}
}
