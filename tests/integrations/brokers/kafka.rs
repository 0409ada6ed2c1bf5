//! Kafka's own traps.

mod bounds;
mod group;
mod losses;
mod oauth;
mod own_loop;
mod records;
mod setup;
mod stalls;
mod starting;

use std::time::Duration;

use idem::doctor::Severity;
use idem::failures::MAX_LETTER_BYTES;
use idem_consume::{Consumer, Id, Message};
use idem_consume_tests::{Act, Kind};
use rdkafka::producer::{FutureProducer, Producer as _};
use tokio::task::block_in_place;

use crate::stage::{Sent, World, many, sent, until};

pub(crate) fn in_one_partition(count: usize) -> Vec<Sent> {
    let messages = many("m", count, Act::Pay).into_iter();
    messages.map(|message| Sent { key: 0, ..message }).collect()
}

/// The other tests rely on this. Otherwise a busy machine would cause redeliveries that they do not expect.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_test_settings_let_a_consumer_freeze_for_five_seconds_without_a_redelivery() {
    let world = World::new(Kind::Kafka).await;
    let mut worker = world.worker().await;
    let messages = [sent("slow", Act::WaitInside)];
    world.publish(&messages).await;
    worker.until_said("inside ", 1).await;
    worker.freeze(Duration::from_secs(5)).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    worker.tell("go").await;
    world.finish(&mut worker, &messages, 0).await;
    assert_eq!(worker.starts().len(), 1);
}

/// Only a limited number of later records start meanwhile.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offsets_are_not_committed_past_a_slow_record() {
    let mut world = World::new(Kind::Kafka).await;
    world.setup.window = 10;
    let mut first = world.worker().await;
    let mut messages = in_one_partition(40);
    messages[15].payload = sent("", Act::WaitInside).payload;
    world.publish(&messages).await;
    until("a commit up to the head", async || {
        world.kafka().offsets().await[0].0 >= 15
    })
    .await;
    world.until_counts(24, 0).await;
    // Another partition goes on, and its commit shows that the first one has had its chance.
    messages.push(Sent {
        key: 1,
        ..sent("other", Act::Pay)
    });
    world.publish(&messages[40..]).await;
    until("another commit", async || world.kafka().offsets().await[1].0 == 1).await;
    first.kill().await;
    assert_eq!(
        (world.kafka().offsets().await[0].0, world.effects().await.len()),
        (15, 25)
    );

    let mut second = world.worker().await;
    second.tell("go").await;
    world.finish(&mut second, &messages, 0).await;
    let starts = second.starts();
    for (number, message) in messages.iter().enumerate().take(40).skip(15) {
        let start = starts
            .iter()
            .find(|start| Some(&start.id) == message.id.as_ref())
            .unwrap();
        assert_eq!(start.count == 2, number < 25, "{start:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offset_gaps_from_transaction_markers_do_not_stall_the_consumer() {
    let mut world = World::new(Kind::Kafka).await;
    world.setup.window = 4;
    world.declare().await;
    let messages = in_one_partition(16);
    let patience = Duration::from_mins(1);
    let producer: FutureProducer = world
        .kafka()
        .config
        .clone()
        .set("transactional.id", "holes")
        .create()
        .unwrap();
    block_in_place(|| producer.init_transactions(patience)).unwrap();
    for messages in messages[..15].chunks(3) {
        producer.begin_transaction().unwrap();
        world.kafka().publish_with(&producer, messages).await;
        block_in_place(|| producer.commit_transaction(patience)).unwrap();
    }
    world.publish(&messages[15..]).await;
    assert_eq!(world.kafka().offsets().await[0], (0, 21));
    world.finish(&mut world.worker().await, &messages, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_partition_resumes_after_a_rebalance() {
    let mut world = World::new(Kind::Kafka).await.crowded();
    world.setup.window = 1;
    let mut first = world.worker().await;
    let mut messages = in_one_partition(24);
    messages[0].payload = sent("", Act::WaitBefore).payload;
    for message in &mut messages[1..] {
        message.payload.resize(500_000, b' ');
    }
    world.publish(&messages).await;
    first.until_said("start ", 1).await;
    // A member that comes and goes takes the partition from the first one, and gives it back.
    let mut second = world.worker().await;
    until("a rebalance", async || first.starts().len() + second.starts().len() > 1).await;
    second.kill().await;
    first.tell("go").await;
    world.finish(&mut first, &messages, 0).await;
}

/// Either the table or the dead-letter topic has to accept it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_oversized_dead_letter_blocks_its_partition_until_it_can_be_stored() {
    let mut world = World::new(Kind::Kafka).await;
    world.setup.copies_letters = true;
    world.declare().await;
    let messages = [("large", 2000), ("huge", MAX_LETTER_BYTES + 1)].map(|(id, bytes)| Sent {
        payload: vec![b'x'; bytes],
        ..sent(id, Act::Pay)
    });
    world.publish(&messages).await;

    // The topic takes neither copy, and the table only the first letter.
    let topic = world.setup.topic().set("message.max.bytes", "1000");
    let consumer = Consumer::new("billing", topic, Id::Header("id"));
    let control = consumer.control();
    let stuck = until("the second letter to be held", async || {
        control.health().held == 1 && world.kafka().offsets().await[0].0 > 0
    });
    let handler = async |message: Message<_>| message.json::<()>();
    consumer.run(&world.pool, stuck, handler).await.unwrap();
    assert_eq!((world.backlog().await, world.letters().await.len()), (1, 1));

    // By its own default, the client would refuse this copy too.
    world.finish(&mut world.worker().await, &[], 1).await;
    let copies = world.copies().await;
    assert!(copies.iter().map(|(payload, _)| payload).eq([&messages[1].payload]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_reports_topic_retention_that_exceeds_the_handlers_redelivery_window() {
    let mut world = World::new(Kind::Kafka).await;
    let hour = "3600000";
    let day = "86400000";
    for (name, settings, expected) in [
        ("short", &[("retention.ms", hour), ("segment.ms", hour)][..], None),
        (
            "segments",
            &[("retention.ms", hour), ("segment.ms", day)],
            Some((Severity::Warning, "`redelivery = \"1d1h\"`")),
        ),
        (
            "long",
            &[("retention.ms", "2592000000")],
            Some((Severity::Error, "`redelivery = \"37d\"`")),
        ),
        (
            "endless",
            &[("retention.ms", "-1")],
            Some((Severity::Error, "`retain = \"forever\"`")),
        ),
        (
            "compacted",
            &[("retention.ms", hour), ("cleanup.policy", "compact")],
            Some((Severity::Error, "`retain = \"forever\"`")),
        ),
    ] {
        world.kafka().declare(name, settings).await;
        name.clone_into(&mut world.setup.name);
        let findings = world.setup.consumer().doctor().await.unwrap();
        assert_eq!(findings.len(), expected.iter().len(), "{name}: {findings:?}");
        for (finding, (severity, remedy)) in findings.iter().zip(expected) {
            assert!(
                finding.severity == severity && finding.remedy.contains(remedy),
                "{name}: {finding}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn startup_fails_if_the_topic_is_missing_and_not_declared() {
    let mut world = World::new(Kind::Kafka).await;
    world.setup.declares = false;
    assert!(world.refusal().await.starts_with("cannot find the topic"));
}
