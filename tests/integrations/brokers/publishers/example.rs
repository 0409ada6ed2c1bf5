//! The example `outbox`, killed at random while a provider sends it payments.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use idem_consume_tests::Kind;
use idem_tests::examples::Process;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::block_in_place;
use tokio::time::sleep;

use crate::stage::{Rabbit, World, until};

pub(crate) async fn sums_are_equal(mut command: Command) {
    let world = World::new(Kind::Kafka).await;
    let _queues = Rabbit::new(&world.setup.name).await;
    let address = format!("127.0.0.1:{}", idem_tests::own::free_port());
    command
        .env("DATABASE_URL", &world.database.url)
        .env("AMQP_URL", Rabbit::url())
        .env("KAFKA_SERVERS", &world.setup.broker)
        .env("TOPIC", &world.setup.name)
        .env("LISTEN", &address);
    let mut start = || {
        let mut process = Process::start(&mut command, "outbox");
        block_in_place(|| _ = process.wait_for("the server", |line| line.starts_with("listening")));
        process
    };
    let sums = async || {
        let answer = request(&address, "GET /sums", "").await.unwrap_or_default();
        let sums: serde_json::Value = serde_json::from_str(&answer).unwrap_or_default();
        ["booked", "rabbitmq", "kafka"].map(|model| sums[model].as_i64().unwrap_or(0))
    };

    let mut process = start();
    let is_over = AtomicBool::new(false);
    let killing = async {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..3 {
            let [_, rabbitmq, kafka] = sums().await;
            until("both consumers", async || {
                let [_, more_of_rabbitmq, more_of_kafka] = sums().await;
                more_of_rabbitmq > rabbitmq && more_of_kafka > kafka
            })
            .await;
            sleep(Duration::from_millis(random.u64(..200))).await;
            process.kill();
            process = start();
        }
        is_over.store(true, Relaxed);
    };
    let ((), paid) = tokio::join!(killing, pay(&address, &is_over));

    until("the read models", async || sums().await.iter().all(|sum| *sum >= paid)).await;
    until("an empty outbox", async || {
        let is_empty = sqlx::query_scalar("SELECT NOT EXISTS (SELECT FROM outbox)");
        is_empty.fetch_one(&world.pool).await.unwrap()
    })
    .await;
    assert_eq!(sums().await, [paid; 3]);
    process.signal("INT");
    block_in_place(|| process.wait());
}

/// Repeats each payment until it is accepted, and then once more. Returns their sum.
async fn pay(address: &str, is_over: &AtomicBool) -> i64 {
    let mut number = 0;
    let mut sum = 0;
    while !is_over.load(Relaxed) {
        number += 1;
        let target = format!("POST /payments/pay-{number}");
        let body = format!(r#"{{"account": "a{}", "amount": {number}}}"#, number % 7);
        for _ in 0..2 {
            until("a 200", async || request(address, &target, &body).await.is_some()).await;
        }
        sum += number;
        sleep(Duration::from_millis(80)).await;
    }
    sum
}

/// The body of a response with status 200.
async fn request(address: &str, target: &str, body: &str) -> Option<String> {
    let mut stream = TcpStream::connect(address).await.ok()?;
    let length = body.len();
    let request =
        format!("{target} HTTP/1.0\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).await.ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await.ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    if head.starts_with("HTTP/1.0 200") {
        Some(body.to_owned())
    } else {
        None
    }
}
