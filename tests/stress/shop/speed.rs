//! Measures one handler under a `Service` against the same under `Consumer::run`, on the broker in memory.
//!
//! ```sh
//! ./test.sh cargo test --release -p idem-shop-tests -- speed --ignored --nocapture
//! ```

use std::time::Instant;

use idem_consume::service::{Json, MessageId};
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id, Message, Service};
use idem_tests::consuming::{database, until};
use sqlx::{PgConnection, PgPool, Postgres};

const ROUNDS: usize = 15;
const MESSAGES: usize = 2000;

#[idem::idempotent(key = "id", consumer = "speed", attempts = 5, retain = "forever")]
async fn book(tx: &mut PgConnection, MessageId(id): MessageId, Json(text): Json<String>) -> sqlx::Result<()> {
    sqlx::query("INSERT INTO effects (id) VALUES ($1)")
        .bind(text)
        .execute(tx)
        .await
        .map(drop)
}

/// The seconds that a backlog takes, once the consumer has started.
async fn turn(pool: &PgPool, round: usize, is_service: bool) -> f64 {
    let broker = InMemory::new();
    let mut seconds = 0.0;
    let consumer = Consumer::new("speed", broker.clone(), Id::Producer);
    let control = consumer.control();
    let backlog = async {
        until("the start", async || control.health().is_connected).await;
        let start = Instant::now();
        for number in 0..MESSAGES {
            broker.publish_to("booked", &format!("{round}-{is_service}-{number}"), &[], "\"text\"");
        }
        broker.settled().await;
        seconds = start.elapsed().as_secs_f64();
    };
    let ran = if is_service {
        let service = Service::new(pool, "speed").consume(consumer.on("booked", book));
        service.waive("durability").run_until(backlog).await
    } else {
        let closure = async |message: Message<Postgres>| {
            book(message.source(), MessageId(message.id().into()), Json(message.json()?)).await
        };
        consumer.run(pool, backlog, closure).await
    };
    ran.unwrap();
    seconds
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement"]
async fn measures_the_rate_of_a_service_against_a_plain_consumer() {
    let (_database, pool) = database().await;
    let mut ratios = Vec::new();
    for round in 0..ROUNDS {
        let service_is_first = round % 2 == 0;
        let first = turn(&pool, round, service_is_first).await;
        let second = turn(&pool, round, !service_is_first).await;
        ratios.push(if service_is_first {
            second / first
        } else {
            first / second
        });
    }
    assert_eq!(idem_tests::consuming::effects(&pool).await.len(), 2 * ROUNDS * MESSAGES);
    ratios.sort_by(f64::total_cmp);
    let median = ratios[ROUNDS / 2];
    let least = ratios[0];
    let most = ratios[ROUNDS - 1];
    println!("the service runs at {median:.2} ({least:.2} to {most:.2}) times the consumer's rate");
}
