//! How many messages run at once, in which order, and at what cost.

use std::time::Duration;

use idem::Received;
use idem_consume_tests::{Act, bill};
use idem_tests::{Proxy, Wire};

use crate::stage::{Sent, World, effects, ids, many, sent};

pub(crate) async fn a_consumer_runs_32_concurrent_deliveries_on_a_pool_of_8_connections(mut world: World) {
    (world.setup.limit, world.setup.pool) = (32, 8);
    let mut worker = world.worker().await;
    let messages = many("m", 64, Act::WaitBefore);
    world.publish(&messages).await;
    worker.until_health("unsettled: 64,").await;
    worker.until_said("start ", 32).await;
    assert_eq!(worker.starts().len(), 32);
    worker.tell("go").await;
    world.finish(&mut worker, &messages, 0).await;
}

pub(crate) async fn messages_with_one_key_run_in_order_without_blocking_other_keys(mut world: World) {
    (world.setup.is_ordered, world.setup.window) = (true, 100);
    let mut worker = world.worker().await;
    let mut messages = many("m", 80, Act::Pay);
    messages[0].payload = sent("", Act::WaitInside).payload;
    for flaky in [9, 20] {
        messages[flaky].payload = sent("", Act::Flaky).payload;
    }
    world.publish(&messages).await;
    world.until_counts(70, 0).await;
    worker.tell("go").await;
    world.finish(&mut worker, &messages, 0).await;
    let happened = effects(&world.pool).await;
    for key in 0..8 {
        let of_key = happened.iter().filter(|id| id[1..].parse::<u8>().unwrap() % 8 == key);
        assert!(of_key.is_sorted(), "{key}: {happened:?}");
    }
}

pub(crate) async fn bad_messages_in_a_batch_are_dead_lettered_and_the_others_succeed(mut world: World) {
    (world.setup.batch, world.setup.limit) = (Some(10), 1);
    let mut worker = world.worker().await;
    let mut good = vec![sent("first", Act::WaitInside)];
    world.publish(&good).await;
    worker.until_said("inside ", 1).await;
    good.extend(many("m", 30, Act::Pay));
    good.push(sent("flaky", Act::Flaky));
    let garbled = Sent {
        payload: b"{".to_vec(),
        ..sent("garbled", Act::Pay)
    };
    world.publish(&[sent("refused", Act::Refuse), garbled]).await;
    world.publish(&good).await;
    worker.until_health("unsettled: 35,").await;
    worker.tell("go").await;
    world.finish(&mut worker, &good, 2).await;
    let sizes = worker
        .said("batch ")
        .into_iter()
        .map(|size| size.parse::<usize>().unwrap());
    assert_eq!(sizes.max(), Some(10));
}

/// The pool's own round trip after a delivery may fall on either side of a count, so this counts many deliveries.
pub(crate) async fn the_consumer_loop_adds_no_database_round_trips_to_a_successful_delivery(mut world: World) {
    const COUNTED: usize = 12;
    let proxy = Proxy::start(Wire::Postgres, &world.database.url, Duration::ZERO).await;
    let url = proxy.url(&world.database.url);
    let pool = world.database.options(1).connect(&url).await.unwrap();
    let mut expected = 0;
    for (prefix, count) in [("warm", 1), ("direct", COUNTED)] {
        for id in ids(&many(prefix, count, Act::Pay)) {
            assert!(
                bill(Received::new("").on(&pool), &id, Act::Pay)
                    .await
                    .unwrap()
                    .is_processed()
            );
        }
        expected = proxy.take().0;
    }

    // On Kafka, the first records fill the windows of those that count as redelivered.
    (
        world.setup.database,
        world.setup.pool,
        world.setup.limit,
        world.setup.window,
    ) = (url, 1, 1, 2);
    let mut worker = world.worker().await;
    world.publish(&many("first", 12, Act::Pay)).await;
    worker.until_said("done ", 12).await;
    drop(proxy.take());
    world.publish(&many("m", COUNTED, Act::Pay)).await;
    worker.until_said("done ", 12 + COUNTED).await;
    worker.stop().await;
    let (trips, statements) = proxy.take();
    assert!(
        trips.abs_diff(expected) < COUNTED / 2,
        "{trips}, not {expected}: {statements:?}"
    );
}
