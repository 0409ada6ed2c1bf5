//! A consumer that obeys the lines on its stdin, stops at their end, and reports what it does on stdout. With
//! `relay` as its second argument, it relays the outbox instead.

mod by_hand;

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use idem::Received;
use idem::failures::On;
use idem_consume::Message;
use idem_consume_tests::{Act, GO, Setup, bill, bill_all};
use sqlx::postgres::{PgPool, PgPoolOptions, Postgres};
use tokio::io::{AsyncBufReadExt as _, BufReader};

static START: LazyLock<Instant> = LazyLock::new(Instant::now);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    idem_consume_tests::skip_openssl_cleanup();
    let setup: Setup = serde_json::from_str(&std::env::args().nth(1).context("the settings")?)?;
    let pool = PgPoolOptions::new()
        .max_connections(setup.pool)
        .acquire_timeout(Duration::from_secs(2))
        .connect_lazy(&setup.database)?;
    if std::env::args().nth(2).is_some_and(|role| role == "relay") {
        return Ok(setup.relay(&pool).run(obey(|_| {})).await?);
    }
    if setup.is_by_hand {
        by_hand::run(&setup, &pool).await;
        return Ok(());
    }
    let consumer = setup.consumer();
    let control = consumer.control();
    let reported = consumer.control();
    tokio::spawn(report(move || {
        let health = reported.health();
        format!("healthy: {}, {health:?}", health.is_healthy())
    }));
    let stop = obey(|pauses| if pauses { control.pause() } else { control.resume() });
    if let Some(size) = setup.batch {
        let source = pool.clone();
        let handler = move |messages: Vec<Message<Postgres>>| {
            let messages = messages
                .iter()
                .map(|message| (message.id().to_owned(), Received::clone(message)));
            batch(source.clone(), messages.collect())
        };
        consumer.run_batches(&pool, stop, size, handler).await?;
    } else {
        let handler = async |message: Message<Postgres>| single(message.id(), &message, message.source()).await;
        consumer.run(&pool, stop, handler).await?;
    }
    // The process ends before the next report of its health, which would hide a shutdown that ran out of time.
    println!("last error {:?}", control.health().last_error);
    Ok(())
}

async fn single(id: &str, received: &Received, source: On<&PgPool>) -> anyhow::Result<idem::Outcome<()>> {
    let count = received.delivery_count();
    let millis = START.elapsed().as_millis();
    println!("start {id} {count} {millis}");
    let act = received.json()?;
    if act == Act::WaitBefore {
        GO.cancelled().await;
    }
    let outcome = bill(source, id, act)
        .await
        .inspect_err(|error| println!("failed {id} {error}"))?;
    println!("done {id} {outcome:?}");
    if act == Act::WaitAfter {
        GO.cancelled().await;
    }
    Ok(outcome)
}

async fn batch(pool: PgPool, messages: Vec<(String, Received)>) -> anyhow::Result<idem::BatchOutcome<()>> {
    println!("batch {}", messages.len());
    let decode = |(id, received): (String, Received)| anyhow::Ok((id, received.json()?));
    let messages = messages.into_iter().map(decode).collect::<Result<_, _>>()?;
    bill_all(&pool, messages).await
}

async fn obey(set_paused: impl Fn(bool)) {
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        match line.as_str() {
            "pause" => set_paused(true),
            "resume" => set_paused(false),
            "go" => GO.cancel(),
            _ => {
                // By then, the loop has seen the stop.
                tokio::spawn(async {
                    tokio::time::sleep(Duration::from_millis(500)).await;
                    GO.cancel();
                });
                return;
            }
        }
    }
}

async fn report(health: impl Fn() -> String) {
    let mut last = None;
    loop {
        let health = health();
        if last.as_ref() != Some(&health) {
            println!("health {health}");
        }
        last = Some(health);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
