//! The loop that the guide recommends to those who use rdkafka themselves.

#[path = "../../../../examples/recipes/kafka_loop.rs"]
mod kafka_loop;

use std::cell::Cell;

use idem::error::Marked;
use idem::idempotent;
use idem_consume_tests::Kind;
use rdkafka::consumer::{Consumer as _, StreamConsumer};
use rdkafka::{Message as _, Offset, TopicPartitionList};
use sqlx::PgConnection;

use crate::stage::{Sent, World, until};

#[idempotent(key = "id", consumer = "own-loop", retain = "forever")]
async fn book(tx: &mut PgConnection, id: &str, is_down: bool) -> anyhow::Result<()> {
    sqlx::query("INSERT INTO effects (id) VALUES ($1)")
        .bind(id)
        .execute(tx)
        .await?;
    match id {
        "flaky" if is_down => Err(Marked::transient("not now").into()),
        "bad" => anyhow::bail!("never"),
        _ => Ok(()),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p3_the_guides_loop_commits_no_offset_past_a_failed_record_and_keeps_a_rejected_one() {
    let world = World::new(Kind::Kafka).await;
    let kafka = world.kafka();
    let topic = &world.setup.name;
    let dead = format!("{topic}.dead");
    kafka.declare(topic, &[]).await;
    kafka.declare(&dead, &[]).await;
    let record = |id: &str| Sent {
        id: None,
        payload: id.into(),
        key: 0,
    };
    kafka
        .publish(&["first", "flaky", "bad", "first", "last"].map(record))
        .await;

    let is_down = Cell::new(true);
    let calls = Cell::new(0);
    let handle = async |payload: &[u8]| {
        calls.set(calls.get() + 1);
        book(&world.pool, str::from_utf8(payload)?, is_down.get())
            .await
            .map(drop)
    };
    let story = async {
        until("a commit beside the retries", async || {
            calls.get() > 3 && kafka.offsets().await[0].0 > 0
        })
        .await;
        assert_eq!(kafka.offsets().await[0], (1, 5));
        is_down.set(false);
        until("the last offset", async || kafka.backlog().await == 0).await;
    };
    let mut config = kafka.config.clone();
    config
        .set("session.timeout.ms", "6000")
        .set("auto.commit.interval.ms", "100");
    tokio::select! {
        ended = Box::pin(kafka_loop::consume(&config, topic, handle)) => panic!("{ended:?}"),
        () = story => {}
    }
    assert_eq!(world.effects().await, ["first", "flaky", "last"]);

    let reader: StreamConsumer = config.set("group.id", "reader").create().unwrap();
    let mut partitions = TopicPartitionList::new();
    partitions.add_partition_range(&dead, 0, 3);
    partitions.set_all_offsets(Offset::Offset(0)).unwrap();
    reader.assign(&partitions).unwrap();
    assert_eq!(reader.recv().await.unwrap().payload(), Some(&b"bad"[..]));
}
