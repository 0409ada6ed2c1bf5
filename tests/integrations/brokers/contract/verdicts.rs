//! Each verdict reaches the broker.

use std::collections::BTreeSet;
use std::time::Duration;

use idem::Policy;
use idem_consume::Message;
use idem_consume_tests::{ATTEMPTS, Act, DELAY, Kind, bill};

use crate::stage::{Sent, Worker, World, ids, many, sent, setting, until};

pub(crate) async fn p2_a_message_is_processed_once_and_its_duplicate_acknowledged(world: World) {
    let mut worker = world.worker().await;
    let messages = many("m", 100, Act::Pay);
    world.publish(&messages).await;
    world.publish(&messages).await;
    worker.until_said("done ", 200).await;
    world.finish(&mut worker, &messages, 0).await;
}

pub(crate) async fn p4_a_message_that_fails_transiently_is_redelivered_after_its_retry_delay(world: World) {
    let mut worker = world.worker().await;
    let messages = [sent("flaky", Act::Flaky)];
    world.publish(&messages).await;
    world.finish(&mut worker, &messages, 0).await;
    let starts = worker.starts();
    assert_eq!((starts[1].count, starts[2].count), (2, 3), "{starts:?}");
    for pair in starts[..3].windows(2) {
        assert!(pair[1].millis - pair[0].millis >= DELAY.as_millis(), "{starts:?}");
    }
}

pub(crate) async fn p15_a_message_that_cannot_succeed_is_dead_lettered_in_the_database_and_the_broker(
    mut world: World,
) {
    world.setup.copies_letters = true;
    let bad = [
        (sent("poison", Act::Poison), "never"),
        (sent("refused", Act::Refuse), "refused"),
        (
            Sent {
                id: None,
                ..sent("", Act::Pay)
            },
            "has no id",
        ),
        (
            Sent {
                // SQS only carries text.
                payload: if world.setup.kind == Kind::Sqs {
                    "é{".into()
                } else {
                    b"\0\xff{".to_vec()
                },
                ..sent("garbled", Act::Pay)
            },
            "cannot be decoded",
        ),
    ];
    let mut worker = world.worker().await;
    let good = many("m", 8, Act::Pay);
    world.publish(&bad.clone().map(|(message, _)| message)).await;
    world.publish(&good).await;
    world.finish(&mut worker, &good, bad.len()).await;
    let letters = world.letters().await;
    let copies = world.copies().await;
    for (message, reason) in bad {
        let letter = letters
            .iter()
            .find(|stored| stored.received.payload() == message.payload)
            .unwrap();
        assert!(letter.letter.error.contains(reason), "{letter:?}");
        assert_eq!(letter.letter.consumer, "billing");
        assert!(
            copies
                .iter()
                .any(|(payload, why)| *payload == message.payload && !why.is_empty()),
            "{copies:?}"
        );
    }
    let poison = letters.iter().find(|stored| stored.letter.error == "never").unwrap();
    assert_eq!(poison.letter.attempts, ATTEMPTS);
}

pub(crate) async fn p15_only_the_message_that_crashes_its_process_is_dead_lettered(world: World) {
    let world = world.hasty();
    world.declare().await;
    let neighbours = many("m", 24, Act::Pay);
    world.publish(&neighbours[..12]).await;
    world.publish(&[sent("killer", Act::Abort)]).await;
    world.publish(&neighbours[12..]).await;
    let mut crashes = 0;
    let mut worker = loop {
        let worker = Worker::start(&world.setup);
        until("a crash or a letter", async || {
            worker.has_ended() || !world.letters().await.is_empty()
        })
        .await;
        if !worker.has_ended() {
            break worker;
        }
        crashes += 1;
        assert!(crashes <= ATTEMPTS + 2, "it is never given up");
    };
    world.finish(&mut worker, &neighbours, 1).await;
    let letter = &world.letters().await[0].letter;
    assert_eq!((letter.key.as_deref(), letter.attempts), (Some("killer"), ATTEMPTS));
}

/// `IDEM_OUTAGE` is its length in seconds.
pub(crate) async fn p15_a_database_outage_does_not_dead_letter_any_message(mut world: World) {
    // RabbitMQ would give up a message that is returned twice.
    (
        world.setup.delivery_limit,
        world.setup.copies_letters,
        world.setup.window,
    ) = (1, true, 2);
    // A poll must not be overdue just because the machine is busy. The outage still lasts for two sessions.
    if world.setup.kind == Kind::Kafka {
        world.setup.session = Duration::from_secs(5);
    }
    let mut worker = world.worker().await;
    let mut messages = vec![sent("running", Act::WaitInside)];
    world.publish(&messages).await;
    worker.until_said("inside ", 1).await;
    world.to_database.down();
    worker.tell("go").await;
    messages.extend(many("m", 40, Act::Pay));
    world
        .publish(&[Sent {
            id: None,
            key: 1,
            ..sent("", Act::Pay)
        }])
        .await;
    world.publish(&messages[1..]).await;
    worker.until_health("healthy: false").await;
    tokio::time::sleep(Duration::from_secs(setting(
        "IDEM_OUTAGE",
        2 * world.setup.session.as_secs(),
    )))
    .await;
    worker.until_said("failed running", ATTEMPTS as usize + 1).await;
    let received: BTreeSet<_> = worker.starts().into_iter().map(|start| start.id).collect();
    assert!(
        received.len() <= if world.setup.kind == Kind::Kafka { 8 } else { 2 },
        "{received:?}"
    );
    assert!(
        worker.starts().iter().all(|start| start.count <= 2),
        "{:?}",
        worker.starts()
    );
    assert!(world.letters().await.is_empty());

    world.to_database.up();
    world.until_counts(messages.len(), 1).await;
    worker.until_health("healthy: true").await;
    assert!(
        !worker
            .said("health ")
            .iter()
            .any(|health| health.contains("PollExceeded"))
    );
    world.finish(&mut worker, &messages, 1).await;
    let copies = world.copies().await;
    assert!(
        copies.iter().all(|(_, reason)| reason.contains("has no id")),
        "{copies:?}"
    );
}

/// Only for brokers that can deliver a message later.
pub(crate) async fn p16_poison_messages_that_fill_the_prefetch_do_not_block_new_messages(mut world: World) {
    world.setup.window = 4;
    world.declare().await;
    let good = many("m", 5, Act::Pay);
    world.publish(&many("poison", 6, Act::Poison)).await;
    world.publish(&good).await;
    let policy = Policy::new().backoff(Duration::from_secs(1), Duration::from_secs(2));
    let handler = async |message: Message<_>| bill(message.source(), message.id(), message.json()?).await;
    let consumer = world.setup.consumer().policy(&policy);
    let stop = world.until_counts(good.len(), 0);
    consumer.run(&world.pool, stop, handler).await.unwrap();
    assert_eq!(world.effects().await, ids(&good));
}
