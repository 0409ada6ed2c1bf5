//! Queues that vanish, refuse or fall silent, and messages that are odd.

use std::time::Duration;

use aws_sdk_sqs::primitives::Blob;
use aws_sdk_sqs::types::MessageAttributeValue;
use idem::doctor::Severity::{Error, Warning};
use idem_consume::Health;
use idem_consume_tests::{Act, Kind};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::sqs;
use crate::leases::assert_findings;
use crate::stage::{Broker, Running, Sqs, World, effects, ids, many, sent, setting, until};

#[derive(Clone, Copy)]
enum Mode {
    Open,
    Silent,
    /// Refuses this action.
    Denies(&'static str),
}

/// Puts a proxy in front of moto, which has no permissions.
async fn guard(world: &mut World) -> watch::Sender<Mode> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (mode, modes) = watch::channel(Mode::Open);
    world.setup.broker = format!("http://{}", listener.local_addr().unwrap());
    let server = world.to_broker.address.clone();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(carry(client, server.clone(), modes.clone()));
        }
    });
    mode
}

async fn carry(mut client: TcpStream, server: String, mode: watch::Receiver<Mode>) -> std::io::Result<()> {
    const DENIAL: &str = r#"{"__type":"com.amazon.coral.service#AccessDeniedException","message":"not authorized"}"#;
    let mut server = TcpStream::connect(server).await?;
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();
    let until_denied = async {
        loop {
            let mut bytes = Vec::with_capacity(1 << 16);
            if from_client.read_buf(&mut bytes).await? == 0 {
                return Err::<(), _>(std::io::Error::other("closed"));
            }
            let mode = *mode.borrow();
            match mode {
                Mode::Denies(action) if String::from_utf8_lossy(&bytes).contains(action) => return Ok(()),
                Mode::Silent => {}
                _ => to_server.write_all(&bytes).await?,
            }
        }
    };
    tokio::select! {
        denied = until_denied => denied?,
        copied = copy(&mut from_server, &mut to_client) => return copied.map(drop),
    }
    let head = format!(
        "HTTP/1.1 403 Forbidden\r\nconnection: close\r\ncontent-length: {}",
        DENIAL.len()
    );
    to_client
        .write_all(format!("{head}\r\n\r\n{DENIAL}").as_bytes())
        .await?;
    copy(&mut from_client, &mut tokio::io::sink()).await.map(drop)
}

async fn shows_and_ends(fault: Mode, reason: &str) {
    let mut world = World::new(Kind::Sqs).await.hasty();
    let mode = guard(&mut world).await;
    let running = Running::start(world.setup.consumer(), &world.pool).await;
    mode.send_replace(fault);
    world.publish(&[sent("first", Act::Pay)]).await;
    match fault {
        Mode::Silent => {
            // The loop notes that it is disconnected before it notes the error.
            let shows = |health: &Health| !health.is_healthy() && health.last_error.is_some();
            running.until("no health", shows).await;
        }
        _ => running.until_stalled(reason).await,
    }
    assert!(running.health().last_error.unwrap().contains(reason));
    mode.send_replace(Mode::Open);
    world.to_broker.up();
    world.publish(&[sent("later", Act::Pay)]).await;
    running.finish("later").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unresponsive_connection_makes_the_consumer_unhealthy() {
    shows_and_ends(Mode::Silent, "deadline has elapsed").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_denied_receive_makes_the_consumer_unhealthy() {
    shows_and_ends(Mode::Denies("ReceiveMessage"), "AccessDenied").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_denied_delete_makes_the_consumer_unhealthy() {
    shows_and_ends(Mode::Denies("DeleteMessage"), "AccessDenied").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_and_recreated_queue_is_reported_as_a_loss() {
    let world = World::new(Kind::Sqs).await.hasty();
    let running = Running::start(world.setup.consumer(), &world.pool).await;
    // A queue's time of creation is in seconds.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let delete = sqs(&world).client.delete_queue().queue_url(&world.setup.name);
    Box::pin(delete.send()).await.unwrap();
    running.until_lost("was deleted").await;
    world.publish(&[sent("later", Act::Pay)]).await;
    running.finish("later").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_checks_the_settings_of_a_queue_that_will_be_declared_without_creating_it() {
    let mut world = World::new(Kind::Sqs).await;
    world.setup.delivery_limit = 4;
    let expected = [(Error, "gives up after 4 redeliveries"), (Warning, "for 14d")];
    assert_findings(world.setup.sqs(), &expected).await;
    world.setup.declares = false;
    assert!(world.refusal().await.starts_with("cannot find the queue"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delayed_fifo_group_makes_only_the_consumer_that_holds_it_unhealthy() {
    let mut world = World::new(Kind::Sqs).await;
    world.setup.name.push_str(".fifo");
    world.broker = Broker::Sqs(Sqs::new(&world.setup.name));
    let consumer = |seconds| world.setup.consumer().stall_after(Duration::from_secs(seconds));
    let holder = Running::start(consumer(4), &world.pool).await;
    world.publish(&[sent("tomorrow", Act::Pay)]).await;
    holder.until_seen("tomorrow").await;
    let other = Running::start(consumer(2), &world.pool).await;
    world.publish(&[sent("later", Act::Pay)]).await;
    holder.until_stalled("other messages are waiting behind").await;
    let health = other.health();
    assert!(health.is_healthy() && health.last_error.is_none(), "{health:?}");
}

/// No visibility runs out during this test.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fifo_group_resumes_at_once_after_a_clean_restart() {
    let mut world = World::new(Kind::Sqs).await;
    world.setup.name.push_str(".fifo");
    world.broker = Broker::Sqs(Sqs::new(&world.setup.name));
    world.setup.session = Duration::from_hours(1);
    let mut first = world.worker().await;
    let messages = ["m0", "m1", "m2"].map(|id| sent(id, Act::WaitInside));
    world.publish(&messages).await;
    first.until_said("inside ", 1).await;
    first.tell("stop").await;
    first.stop().await;
    let mut second = world.worker().await;
    second.tell("go").await;
    world.until_counts(3, 0).await;
    assert_eq!(effects(&world.pool).await, ids(&messages));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_with_binary_attributes_is_dead_lettered_without_blocking_the_queue() {
    let world = World::new(Kind::Sqs).await.hasty();
    let running = Running::start(world.setup.consumer(), &world.pool).await;
    let binary = MessageAttributeValue::builder().data_type("Binary.guid");
    let binary = binary.binary_value(Blob::new([0xff, 0, 0xfe])).build().unwrap();
    let request = sqs(&world).client.send_message().queue_url(&world.setup.name);
    let request = request
        .message_body("\u{feff}\u{10ffff}")
        .message_attributes("id", binary.clone())
        .message_attributes("idem-headers", binary);
    Box::pin(request.send()).await.unwrap();
    world.publish(&[sent("later", Act::Pay)]).await;
    world.until_counts(0, 1).await;
    until("an empty queue", async || world.backlog().await == 0).await;
    running.finish("later").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement"]
async fn measures_the_peak_memory_with_a_backlog_of_large_messages() {
    let mut world = World::new(Kind::Sqs).await;
    (world.setup.window, world.setup.session) = (2000, Duration::from_mins(5));
    world.declare().await;
    let count = usize::try_from(setting("IDEM_MESSAGES", 2000)).unwrap();
    for mut message in many("m", count, Act::WaitBefore) {
        message.payload.resize(1_000_000, b' ');
        world.publish(&[message]).await;
    }
    let mut worker = world.worker().await;
    worker.until_said("start ", 1).await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    println!("stuck: {} kB", worker.status("VmHWM"));
    worker.tell("go").await;
    world.until_counts(count, 0).await;
    println!("peak: {} kB", worker.status("VmHWM"));
    assert!(worker.status("VmHWM") < 300_000);
}
