//! The loop by itself, on the broker in memory.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]

mod custom;
mod ids;
mod payloads;
mod progress;
mod replays;

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use idem::error::Marked;
use idem::failures::Filter;
use idem::{DeadLetters, Outcome, Policy, idempotent};
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id, Limit, Message};
use idem_tests::Fixture;
use idem_tests::consuming::{database, effects, letters, until};
use serde::{Deserialize, Serialize};
use sqlx::{PgConnection, Postgres};
use tokio_util::sync::CancellationToken;

/// What [`bill`] declares.
const ATTEMPTS: u32 = 3;

/// A payload, which says what its message does.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
enum Act {
    Pay,
    Panic,
}

async fn perform(tx: &mut PgConnection, id: &str, act: Act) -> anyhow::Result<()> {
    let insert = sqlx::query("INSERT INTO effects (id) VALUES ($1)");
    insert.bind(id).execute(tx).await?;
    assert!(act != Act::Panic, "this message panics");
    Ok(())
}

#[idempotent(key = "id", consumer = "billing", attempts = 3, redelivery = "1d", retain = "30d")]
async fn bill(tx: &mut PgConnection, id: &str, act: Act) -> anyhow::Result<()> {
    perform(tx, id, act).await
}

#[idempotent(key = "message.0", consumer = "batches", each = "message in messages")]
async fn bill_all(tx: &mut PgConnection, messages: Vec<(String, Act)>) -> anyhow::Result<()> {
    for (id, act) in messages {
        perform(tx, &id, act).await?;
    }
    Ok(())
}

async fn handle(message: Message<Postgres>) -> anyhow::Result<Outcome<()>> {
    bill(message.source(), message.id(), message.json()?).await
}

fn consumer(broker: &InMemory, id: Id) -> Consumer {
    let policy = Policy::new()
        .attempts(3)
        .backoff(Duration::from_millis(10), Duration::from_millis(10));
    Consumer::new("billing", broker.clone(), id).policy(&policy)
}

async fn settled(broker: &InMemory) {
    tokio::time::timeout(Duration::from_mins(3), broker.settled())
        .await
        .unwrap();
}

#[tokio::test]
async fn a_message_with_a_missing_or_malformed_id_is_dead_lettered() {
    let (_database, pool) = database().await;
    let broker = InMemory::new();
    let seen = Arc::new(Mutex::new(Vec::new()));
    for id in [
        "\"a\"",
        "18446744073709551615",
        "18446744073709551616",
        "1.5",
        "null",
        "\"\"",
        "[1]",
        "?",
    ] {
        broker.publish("unused", format!("{{\"order\": {{\"id\": {id}}}}}"));
    }
    let run = async |id| {
        let seen = Arc::clone(&seen);
        let handler = move |message: Message<_>| {
            seen.lock().unwrap().push(message.id().to_owned());
            async { anyhow::Ok(()) }
        };
        consumer(&broker, id)
            .run(&pool, settled(&broker), handler)
            .await
            .unwrap();
    };
    run(Id::Field("/order/id")).await;
    broker.publish_with("unused", &[("id", b"first"), ("id", b"last")], "");
    broker.publish_with("unused", &[("id", b"\xff")], "");
    run(Id::Header("id")).await;
    assert_eq!(*seen.lock().unwrap(), ["a", "18446744073709551615", "last"]);
    assert_eq!(letters(&pool).await.len(), 7);
}

#[tokio::test]
async fn replay_through_message_of_letter_fails_for_a_dead_letter_without_a_message_id() {
    let (_database, pool) = database().await;
    let broker = InMemory::new();
    let table = DeadLetters::new(&pool);
    broker.publish("garbled", "{");
    broker.publish_with("", &[("idem-id", b"copied")], "\"Pay\"");
    consumer(&broker, Id::Producer)
        .run(&pool, settled(&broker), handle)
        .await
        .unwrap();
    for letter in table.list(&Filter::all(), 10).await.unwrap() {
        assert!(table.replay_corrected(letter.id, b"\"Pay\"").await.unwrap());
    }
    let worker = DeadLetters::worker(&pool).on("billing", async |letter| handle(Message::of_letter(&letter)?).await);
    let replays = worker.run_once().await.unwrap();
    assert_eq!((replays.done, replays.failed), (1, 1));
    assert_eq!(effects(&pool).await, ["garbled"]);
}

/// Here the handler has no `attempts` of its own.
#[tokio::test]
async fn p15_the_retry_policy_counts_failures_and_panics_but_not_outages() {
    let (_database, pool) = database().await;
    let broker = InMemory::new();
    let calls = Arc::new([const { AtomicUsize::new(0) }; 3]);
    for id in ["0", "1", "2"] {
        broker.publish(id, "");
    }
    let counted = Arc::clone(&calls);
    let handler = move |message: Message<_>| {
        let number: usize = message.id().parse().unwrap();
        let before = counted[number].fetch_add(1, SeqCst);
        assert_ne!(number, 0, "this message panics");
        async move {
            match (number, before) {
                (2, ..10) => Err(Marked::outage("away")),
                _ => Err::<(), _>(Marked::transient("never")),
            }
        }
    };
    consumer(&broker, Id::Producer)
        .run(&pool, settled(&broker), handler)
        .await
        .unwrap();
    assert_eq!(calls.each_ref().map(|calls| calls.load(SeqCst)), [3, 3, 13]);
    assert_eq!(letters(&pool).await.len(), 3);
}

/// The held message asks for the longest pause, which only a success can end sooner.
#[tokio::test]
async fn p16_a_new_message_is_tried_immediately_while_earlier_messages_wait_out_an_outage() {
    static CALLS: AtomicUsize = AtomicUsize::new(0);
    let (_database, pool) = database().await;
    let broker = InMemory::new();
    broker.publish("held", "");
    let handler = async |message: Message<Postgres>| {
        let pause = Duration::from_hours(CALLS.fetch_add(1, SeqCst) as u64);
        if message.id() == "new" {
            Ok(())
        } else {
            Err(Marked::outage("away").retry_after(pause))
        }
    };
    let stop = async {
        until("the second call", async || CALLS.load(SeqCst) == 2).await;
        tokio::time::pause();
        let published = tokio::time::Instant::now();
        broker.publish("new", "");
        until("the probe", async || CALLS.load(SeqCst) == 3).await;
        assert!(published.elapsed() < Duration::from_secs(1));
        tokio::time::resume();
    };
    consumer(&broker, Id::Producer).run(&pool, stop, handler).await.unwrap();
}

/// The messages share a key, so the good ones wait until every other one is a letter.
#[tokio::test]
async fn p16_ordered_messages_still_run_after_eighty_earlier_ones_panic() {
    static CALLS: AtomicUsize = AtomicUsize::new(0);
    let (_database, pool) = database().await;
    let broker = InMemory::new();
    (0..85).for_each(|number| broker.publish(&number.to_string(), number.to_string()));
    let handler = async |message: Message<Postgres>| {
        let calls = CALLS.fetch_add(1, SeqCst);
        assert!(message.json::<u32>()? >= 80, "this message panics, in call {calls}");
        anyhow::Ok(())
    };
    let stop = until("all calls", async || CALLS.load(SeqCst) >= 80 * 3 + 5);
    let consumer = consumer(&broker, Id::Producer).order(idem_consume::Order::Header("account"));
    consumer.run(&pool, stop, handler).await.unwrap();
    assert_eq!(letters(&pool).await.len(), 80);
    settled(&broker).await;
}

#[tokio::test]
async fn p15_a_panicking_message_is_dead_lettered_once_its_attempts_are_used_up() {
    let (_database, pool) = database().await;
    let broker = InMemory::new();
    broker.publish("panics", serde_json::to_vec(&Act::Panic).unwrap());
    let consumer = consumer(&broker, Id::Producer).policy(&Policy::new().immediate(10));
    consumer.run(&pool, settled(&broker), handle).await.unwrap();
    let letter = &letters(&pool).await[0].letter;
    assert_eq!((letter.key.as_deref(), letter.attempts), (Some("panics"), ATTEMPTS));
}

#[tokio::test]
async fn an_outage_of_one_consumer_does_not_use_up_a_concurrency_limit_shared_with_another() {
    static RUNNING: AtomicUsize = AtomicUsize::new(0);
    static MOST: AtomicUsize = AtomicUsize::new(0);
    let (_database, pool) = database().await;
    let brokers = [(); 3].map(|()| InMemory::new());
    let limit = Limit::new(3);
    for (broker, id) in brokers.iter().zip(["away", "a", "b"]) {
        (0..20).for_each(|_| broker.publish(id, ""));
    }
    let handler = async |message: Message<Postgres>| {
        MOST.fetch_max(RUNNING.fetch_add(1, SeqCst) + 1, SeqCst);
        while MOST.load(SeqCst) < 3 {
            tokio::task::yield_now().await;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
        RUNNING.fetch_sub(1, SeqCst);
        if message.id() == "away" {
            Err(Marked::outage("away").retry_after(Duration::from_hours(1)))
        } else {
            Ok(())
        }
    };
    let runs = brokers.iter().map(|broker| {
        let stop = async { tokio::join!(settled(&brokers[1]), settled(&brokers[2])) };
        consumer(broker, Id::Producer).limit(&limit).run(&pool, stop, handler)
    });
    futures_util::future::try_join_all(runs).await.unwrap();
    assert_eq!(MOST.load(SeqCst), 3);
}

#[tokio::test]
async fn startup_fails_with_advice_for_an_invalid_id_pointer_or_a_missing_table() {
    let database = Fixture::<Postgres>::new().await;
    let pool = database.pool(1).await;
    let broker = InMemory::new();
    for (consumer, remedy) in [
        (consumer(&broker, Id::Field("order.id")), "write `Field(\"/order/id\")`"),
        (consumer(&broker, Id::Producer), "migrate()"),
    ] {
        let error = consumer
            .run(&pool, std::future::pending::<()>(), handle)
            .await
            .unwrap_err();
        let error = format!("{:#}", anyhow::Error::new(error));
        assert!(error.contains(remedy), "{error}");
    }
    let findings = Consumer::new("biling", broker, Id::Producer).doctor().await.unwrap();
    assert_eq!(findings[0].check, "consumer");
}

#[tokio::test]
async fn a_version_that_arrives_early_does_not_block_its_predecessor() {
    #[idem::idempotent(key = "account", consumer = "versions", version = "version", gapless)]
    async fn apply(tx: &mut sqlx::PgConnection, account: &str, version: i64) -> anyhow::Result<()> {
        sqlx::query("INSERT INTO effects (id) VALUES ($1)")
            .bind(format!("{account}{version}"))
            .execute(tx)
            .await?;
        Ok(())
    }
    let (_database, pool) = database().await;
    let broker = InMemory::new();
    for version in ["1", "3", "2"] {
        broker.publish(version, version);
    }
    let consumer = consumer(&broker, Id::Producer).order(idem_consume::Order::Header("account"));
    let handler = async |message: Message<Postgres>| apply(message.source(), "a", message.json()?).await;
    consumer.run(&pool, settled(&broker), handler).await.unwrap();
    assert_eq!(effects(&pool).await, ["a1", "a2", "a3"]);
}

#[tokio::test]
async fn a_panic_in_a_batch_does_not_dead_letter_the_other_messages() {
    let (_database, pool) = database().await;
    let broker = InMemory::new();
    for (id, act) in [("a", "Pay"), ("b", "Panic"), ("c", "Pay")] {
        broker.publish(id, format!("\"{act}\""));
    }
    let source = pool.clone();
    let handler = move |messages: Vec<Message<Postgres>>| {
        let messages = messages
            .iter()
            .map(|message| (message.id().to_owned(), message.json().unwrap()));
        let source = source.clone();
        let messages = messages.collect();
        async move { bill_all(&source, messages).await }
    };
    let consumer = consumer(&broker, Id::Producer).policy(&Policy::new().attempts(1));
    consumer
        .run_batches(&pool, settled(&broker), 10, handler)
        .await
        .unwrap();
    assert_eq!((effects(&pool).await.len(), letters(&pool).await.len()), (2, 1));
}

/// No other batch starts until the consumer is resumed.
#[tokio::test]
async fn pausing_a_consumer_cancels_a_batch_that_outlasts_the_grace_period() {
    let (_database, pool) = database().await;
    let broker = InMemory::new();
    let calls = Arc::new(AtomicUsize::new(0));
    broker.publish("a", "");
    broker.publish("b", "");
    let dropped = CancellationToken::new();
    let source = pool.clone();
    let counted = Arc::clone(&calls);
    let hanging = dropped.clone();
    let handler = move |messages: Vec<Message<Postgres>>| {
        let hanging = (counted.fetch_add(1, SeqCst) == 0).then(|| hanging.clone().drop_guard());
        let source = source.clone();
        let id = messages[0].id().to_owned();
        async move {
            if let Some(_hanging) = hanging {
                std::future::pending::<()>().await;
            }
            bill_all(&source, vec![(id, Act::Pay)]).await
        }
    };
    let consumer = consumer(&broker, Id::Producer)
        .limit(&Limit::new(1))
        .grace(Duration::ZERO);
    let control = consumer.control();
    let steer = async {
        until("a batch", async || {
            calls.load(SeqCst) == 1 && control.health().unsettled == 2
        })
        .await;
        control.pause();
        until("the batch's end", async || {
            dropped.is_cancelled() && !control.health().is_connected
        })
        .await;
        assert_eq!((effects(&pool).await.len(), calls.load(SeqCst)), (0, 1));
        control.resume();
    };
    let ((), ran) = tokio::join!(steer, consumer.run_batches(&pool, settled(&broker), 1, handler));
    ran.unwrap();
    assert_eq!(effects(&pool).await, ["a", "b"]);
}

#[tokio::test]
async fn a_message_is_redelivered_after_a_panic_outside_its_handler() {
    let (_database, pool) = database().await;
    let broker = InMemory::new();
    broker.publish("", "");
    let policy = Policy::new().on_new_group(|_| panic!("in the hook"));
    let consumer = consumer(&broker, Id::Producer).policy(&policy);
    let control = consumer.control();
    consumer.run(&pool, settled(&broker), handle).await.unwrap();
    assert!(control.health().last_error.unwrap().contains("panicked"));
}
