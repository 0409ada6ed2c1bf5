//! A loop of your own on Kafka, with rdkafka. The suite `consumers` runs it.
//!
//! A committed offset covers all earlier records of its partition. So the loop never goes past a record until that has
//! been processed, or is safely in the topic of dead letters.

use std::time::Duration;

use idem::error::Marked;
use rdkafka::consumer::{Consumer as _, StreamConsumer};
use rdkafka::message::{BorrowedHeaders, BorrowedMessage};
use rdkafka::producer::{FutureProducer, FutureRecord};
use rdkafka::{ClientConfig, Message as _};

/// How often a record may fail with an unknown error. What it needs may still arrive on another topic.
const ATTEMPTS: u32 = 5;

/// Calls `handle` for each record of the topic. If this returns an error, start it again: nothing is lost.
pub(crate) async fn consume(
    config: &ClientConfig,
    topic: &str,
    handle: impl AsyncFn(&[u8]) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let producer: FutureProducer = config.create()?;
    let consumer: StreamConsumer = config
        .clone()
        .set("group.id", "billing")
        .set("auto.offset.reset", "earliest")
        // By default, an offset is committed in the background once its record has been received.
        .set("enable.auto.offset.store", "false")
        .create()?;
    consumer.subscribe(&[topic])?;

    loop {
        let record = consumer.recv().await?;
        let mut failures = 0;
        while let Err(error) = handle(record.payload().unwrap_or_default()).await {
            eprintln!("a record has failed: {error:#}");
            if !idem::is_transient(&*error) {
                failures += 1;
                let is_marked_permanent = error.is::<Marked>();
                if is_marked_permanent || failures == ATTEMPTS {
                    dead_letter(&producer, &record).await?;
                    break;
                }
            }
            // If this goes on beyond `max.poll.interval.ms`, another consumer gets the record too. Only one applies it.
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        consumer.store_offset_from_message(&record)?;
    }
}

/// Copies the record to the topic `TOPIC.dead`, and waits until the broker has it.
async fn dead_letter(producer: &FutureProducer, record: &BorrowedMessage<'_>) -> anyhow::Result<()> {
    let topic = format!("{}.dead", record.topic());
    let mut copy = FutureRecord::to(&topic);
    copy.key = record.key();
    copy.payload = record.payload();
    copy.headers = record.headers().map(BorrowedHeaders::detach);
    let sent = producer.send(copy, Duration::from_secs(30)).await;
    sent.map_err(|(error, _)| error)?;
    Ok(())
}
