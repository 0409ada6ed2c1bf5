//! The loop against one that is written by hand, in pairs whose order alternates. `main.rs` has the command.

use idem_consume_tests::{Act, Kind};

use crate::stage::{Broker, Worker, World, ids, many, setting};

pub(crate) async fn measures_the_rate_and_processor_time_against_a_hand_written_loop(world: World) {
    let kind = world.setup.kind;
    let mut unused = Some(world);
    let mut rates = Vec::new();
    let mut costs = Vec::new();
    for pair in 0..setting("IDEM_PAIRS", 1) {
        let mut runs = [(0.0, 0.0); 2];
        for is_by_hand in [pair % 2 == 1, pair % 2 == 0] {
            let world = match unused.take() {
                Some(world) => world,
                None => World::new(kind).await,
            };
            runs[usize::from(is_by_hand)] = measure(world, is_by_hand).await;
        }
        let [(rate, cost), (hand_rate, hand_cost)] = runs;
        println!("{kind:?}: {rate:.0}/s and {cost:.0} µs each; by hand {hand_rate:.0}/s and {hand_cost:.0} µs");
        rates.push(rate / hand_rate);
        costs.push(cost / hand_cost);
    }
    summarize(kind, "rate", rates);
    summarize(kind, "processor time", costs);
}

/// Works off a backlog. Returns the messages per second, and the process's microseconds of processor time for each.
async fn measure(mut world: World, is_by_hand: bool) -> (f64, f64) {
    let count = u32::try_from(setting("IDEM_MESSAGES", 100)).unwrap();
    let messages = many("m", count as usize, Act::Pay);
    world.setup.database.clone_from(&world.database.url);
    (world.setup.window, world.setup.is_by_hand) = (256, is_by_hand);
    if let Broker::Kafka(kafka) = &mut world.broker {
        // With a batch for each record, Tansu would set the pace.
        kafka.config.set("batch.num.messages", "500");
    }
    world.declare().await;
    world.publish(&messages).await;
    let worker = Worker::start(&world.setup);
    world.until_counts(messages.len(), 0).await;
    let cost = worker.processor_time().as_secs_f64() * 1e6 / f64::from(count);
    assert_eq!(world.effects().await, ids(&messages));
    worker.until_said("done ", messages.len()).await;
    let starts = worker.starts();
    let millis = u32::try_from(starts[messages.len() - 1].millis - starts[0].millis).unwrap();
    (f64::from(count) * 1e3 / f64::from(millis), cost)
}

fn summarize(kind: Kind, what: &str, mut ratios: Vec<f64>) {
    ratios.sort_by(f64::total_cmp);
    let last = ratios.len() - 1;
    let median = f64::midpoint(ratios[last / 2], ratios[last.div_ceil(2)]);
    println!(
        "{kind:?}: {what} {median:.3} of that by hand ({:.3} to {:.3})",
        ratios[0], ratios[last]
    );
}
