//! Many messages, under every harm but the broker's death. `IDEM_MESSAGES` and `IDEM_SEED` choose another run.

use std::time::{Duration, Instant};

use idem_consume_tests::{Act, Kind};

use crate::stage::{Worker, World, many, sent, setting};

const WORKERS: usize = 2;
const HARMS: [&str; 6] = ["kill", "cut the broker", "stop", "cut the database", "pause", "outage"];

pub(crate) async fn no_message_is_lost_doubled_or_stuck_under_injected_faults(world: World) {
    let world = world.crowded();
    let count = usize::try_from(setting("IDEM_MESSAGES", 1500)).unwrap();
    let mut random = fastrand::Rng::with_seed(setting("IDEM_SEED", 1));
    let mut messages = many("m", count, Act::Pay);
    let mut bad = Vec::new();
    for _ in 0..=count / 2000 {
        messages[random.usize(..count)].payload = sent("", Act::Stumble).payload;
        bad.push(sent(&format!("bad{}", bad.len()), Act::Refuse));
    }
    let stumbling = messages
        .iter()
        .filter(|message| message.payload == sent("", Act::Stumble).payload)
        .count();
    world.declare().await;
    world.publish(&bad).await;
    world.publish(&messages).await;

    let start = Instant::now();
    let faults = HARMS.len().max(count / 2000);
    let mut workers: Vec<_> = (0..WORKERS).map(|_| Worker::start(&world.setup)).collect();
    let mut gone = Vec::new();
    for (fault, harm) in HARMS.iter().cycle().take(faults).enumerate() {
        let due = count * (fault + 1) / (faults + 2);
        world.until_counts(due, 0).await;
        // A cut during a consumer's first connection would end it.
        for worker in &workers {
            worker.until_health("is_connected: true").await;
        }
        let victim = &mut workers[random.usize(..WORKERS)];
        match *harm {
            "kill" => victim.kill().await,
            "stop" => victim.stop().await,
            "cut the broker" => world.to_broker.up(),
            "cut the database" => world.to_database.up(),
            "pause" => {
                victim.tell("pause").await;
                victim.until_health("is_connected: false").await;
                victim.tell("resume").await;
            }
            _ => {
                world.to_database.down();
                tokio::time::sleep(Duration::from_millis(random.u64(500..3000))).await;
                world.to_database.up();
            }
        }
        if victim.has_ended() {
            gone.push(std::mem::replace(victim, Worker::start(&world.setup)));
        }
    }
    world.until_counts(count, bad.len()).await;
    let applied = Instant::now();
    workers[1].stop().await;
    world.finish(&mut workers[0], &messages, bad.len()).await;

    let calls: usize = workers.iter().chain(&gone).map(|worker| worker.starts().len()).sum();
    let again = (calls - count - bad.len()).saturating_sub(stumbling);
    let windows = if world.setup.kind == Kind::Kafka { 4 } else { WORKERS };
    let in_flight = windows * usize::from(world.setup.window);
    println!(
        "{count} messages, {faults} faults, {again} further calls (bound {}), applied in {:.0?}, no lag {:.1?} later",
        faults * in_flight,
        applied - start,
        applied.elapsed()
    );
    assert!(again <= faults * in_flight);
}
