//! The examples with `idem-consume`, run as a user would.

use std::process::Command;

use idem_consume_tests::Kind;
use idem_tests::examples::{Process, build, watch_the_shop};
use tokio::task::block_in_place;

use crate::stage::World;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_rabbitmq_example_books_each_payment_once() {
    books_once("consume_rabbitmq", Kind::Rabbit, ["AMQP_URL", "QUEUE"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_kafka_example_books_each_payment_once() {
    books_once("consume_kafka", Kind::Kafka, ["KAFKA_SERVERS", "TOPIC"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_nats_example_books_each_payment_once() {
    books_once("consume_nats", Kind::Nats, ["NATS_URL", "STREAM"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_redis_example_books_each_payment_once() {
    books_once("consume_redis", Kind::Redis, ["REDIS_URL", "STREAM"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sqs_example_books_each_payment_once() {
    books_once("consume_sqs", Kind::Sqs, ["SQS_ENDPOINT", "QUEUE"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p14_the_outbox_example_loses_and_duplicates_no_event_when_its_processes_are_killed() {
    crate::publishers::example::sums_are_equal(Command::new(build("outbox"))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_shop_example_works_on_nats() {
    shop(Kind::Nats).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_shop_example_works_on_rabbitmq() {
    shop(Kind::Rabbit).await;
}

/// The service finds no stream or queue, so it has to declare one before it can ask the doctor.
async fn shop(kind: Kind) {
    let mut command = Command::new(build("shop"));
    let world = World::new(kind).await;
    command
        .env("BROKER_URL", &world.setup.broker)
        .env("STREAM", &world.setup.name)
        .env("DATABASE_URL", &world.database.url)
        .env("ADMIN", "127.0.0.1:0");
    block_in_place(|| watch_the_shop(&mut Process::start(&mut command, "shop")));
    let letters = world.letters().await;
    assert!(
        letters.len() == 1 && letters[0].letter.consumer == "orders",
        "{letters:?}"
    );
}

async fn books_once(example: &str, kind: Kind, [broker, name]: [&str; 2]) {
    let mut command = Command::new(build(example));
    let world = World::new(kind).await;
    command
        .env(broker, &world.setup.broker)
        .env(name, &world.setup.name)
        .env("DATABASE_URL", &world.database.url);
    let lines = block_in_place(|| {
        let mut process = Process::start(&mut command, example);
        for _ in 0..3 {
            process.wait_for("a payment", |line| line.starts_with("pay-"));
        }
        process.signal("INT");
        process.wait()
    });
    assert!(lines.iter().any(|line| line == "pay-1: Ok(Duplicate)"), "{lines:?}");
    let balance: i64 = sqlx::query_scalar("SELECT amount FROM balances")
        .fetch_one(&world.pool)
        .await
        .unwrap();
    assert_eq!(balance, 100);
    assert_eq!(world.letters().await[0].letter.error, "there is no account `nobody`");
}
