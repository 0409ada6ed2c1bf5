//! The bound in bytes.

use std::time::Duration;

use idem_consume_tests::{Act, Kind};

use crate::stage::{MockKafka, World, many, setting, until};

const RECORD: usize = 100_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn buffered_records_of_all_partitions_together_stay_within_max_bytes() {
    let kafka = MockKafka::new(1, 32).await;
    for number in 0..96 {
        kafka.send(number % 32, &format!("slow{number}"), RECORD).await;
    }
    let consumer = MockKafka::consumer(kafka.topic()).max_bytes(16 * RECORD);
    let running = kafka.run(consumer).await;
    until("some records", async || running.seen().len() >= 8).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(running.seen().len() <= 16, "{:?}", running.health());
    running.go.cancel();
    kafka.until_committed(&[3; 32]).await;
    assert_eq!(running.seen().len(), 96);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stuck_partitions_do_not_use_up_another_partitions_share_of_max_bytes() {
    let kafka = MockKafka::new(1, 4).await;
    let consumer = MockKafka::consumer(kafka.topic()).max_bytes(24 * RECORD);
    let running = kafka.run(consumer).await;
    for partition in 1..4 {
        for number in 0..30 {
            kafka
                .send(partition, &format!("slow{partition}-{number}"), RECORD)
                .await;
        }
        running.until_seen(&format!("slow{partition}-0")).await;
    }
    for number in 0..5 {
        kafka.send(0, &format!("m{number}"), RECORD).await;
    }
    kafka.until_committed(&[5]).await;
    assert!(running.health().unsettled <= 24, "{:?}", running.health());
    running.finish("slow3-29").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_larger_than_max_bytes_is_still_delivered() {
    let kafka = MockKafka::new(1, 2).await;
    for number in 0..4 {
        kafka.send(number % 2, &format!("m{number}"), RECORD).await;
    }
    let running = kafka.run(MockKafka::consumer(kafka.topic()).max_bytes(1)).await;
    kafka.until_committed(&[2, 2]).await;
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement"]
async fn measures_the_peak_memory_with_a_backlog_of_large_records() {
    let mut world = World::new(Kind::Kafka).await;
    world.setup.window = 256;
    world.setup.session = Duration::from_secs(20);
    world.declare().await;
    let count = usize::try_from(setting("IDEM_MESSAGES", 2000)).unwrap();
    for messages in many("m", count, Act::WaitBefore).chunks(40) {
        let mut messages = messages.to_vec();
        for message in &mut messages {
            message.payload.resize(1_000_000, b' ');
        }
        world.publish(&messages).await;
    }
    let mut worker = world.worker().await;
    worker.until_said("start ", 1).await;
    tokio::time::sleep(Duration::from_secs(20)).await;
    println!("stuck: {} kB", worker.status("VmHWM"));
    worker.tell("go").await;
    world.until_counts(count, 0).await;
    println!("peak: {} kB", worker.status("VmHWM"));
    assert!(worker.status("VmHWM") < 300_000);
}
