//! Under an order, successive messages of one key share groups and batches.

use idem_consume::Order;

use super::backlog::{BATCHED, GROUPED, batched, grouped};
use super::*;

fn ordered(test: &Test) -> Consumer {
    test.consumer().order(Order::Field("/key"))
}

async fn effects_of(test: &Test, key: &str) -> Vec<String> {
    let mut effects = test.effects().await;
    effects.retain(|id| id.starts_with(key));
    effects
}

#[tokio::test]
async fn messages_with_the_same_key_share_transactions_and_keep_their_order() {
    for way in [BATCHED, GROUPED] {
        let test = Test::new().await;
        let a = test.send_all("a", 50);
        let b = test.send_all("b", 50);
        test.settle_together(way(ordered(&test)), 100).await;
        assert_eq!((effects_of(&test, "a").await, effects_of(&test, "b").await), (a, b));
        assert!(test.transactions().await < 12);
    }
}

#[tokio::test]
async fn later_messages_of_a_key_do_not_overtake_one_that_is_retried() {
    for (way, has_inbox) in [(BATCHED, false), (GROUPED, false), (BATCHED, true), (GROUPED, true)] {
        let test = Test::new().await;
        test.script.fail("a10", Fault::Outage);
        let ids = test.send_all("a", 25);
        let consumer = if has_inbox {
            ordered(&test).wait_in_inbox(idem_consume::inbox::Waiting::new())
        } else {
            ordered(&test)
        };
        let running = test.start_together(way(consumer), 25).await;
        until("a retry", async || test.script.count("a10") > 2).await;
        assert_eq!(test.effects().await, ids[..10]);
        test.script.mend("a10");
        until("all effects", async || test.effects().await.len() >= 25).await;
        running.stop().await;
        assert_eq!((test.effects().await, test.letters().await), (ids, vec![]));
    }
}

#[tokio::test]
async fn p15_later_messages_of_a_key_continue_in_order_after_a_dead_letter() {
    for way in [BATCHED, GROUPED] {
        for fault in [Fault::Transient, Fault::Permanent, Fault::Panic] {
            let test = Test::with_panics().await;
            test.script.fail("a00", fault);
            test.script.fail("a10", fault);
            let ids = test.send_all("a", 60);
            test.settle_together(way(ordered(&test)), 60).await;
            assert_eq!(test.effects().await, [&ids[1..10], &ids[11..]].concat());
            assert_eq!(test.letters().await.len(), 2);
        }
    }
}

#[tokio::test]
async fn p16_a_message_that_hangs_behind_an_earlier_message_of_its_key_makes_the_service_unhealthy() {
    let test = Test::new().await;
    test.script.fail("a01", Fault::Hang);
    test.send_all("a", 2);
    let consumer = ordered(&test).stall_after(Duration::from_secs(1)).grace(Duration::ZERO);
    let running = test.start_together(BATCHED(consumer), 2).await;
    until("the follower's body", async || test.script.count("a01") == 1).await;
    until("the first message", async || test.effects().await == ["a00"]).await;

    // A long call alone is no stall, so let more messages wait for it.
    test.send_all("a", 3);
    running.until_health_says("is still in its handler").await;
    running.stop().await;
}

#[tokio::test]
async fn messages_of_one_key_keep_their_order_across_different_batching_handlers() {
    let test = Test::new().await;
    let ids: Vec<_> = (0..60).map(|number| format!("a{number:02}")).collect();
    for (id, kind) in ids
        .iter()
        .zip(["batched", "batched", "grouped", "grouped", "both"].iter().cycle())
    {
        test.send(kind, id, r#"{"key": "a"}"#);
    }
    let routes = ordered(&test).on("batched", batched).on("grouped", grouped);
    test.settle_together(routes.on("both", batched).on("both", grouped), 2)
        .await;
    let mut effects = test.effects().await;
    assert_eq!(effects.len(), 72);
    effects.dedup();
    assert_eq!(effects, ids);
}

#[tokio::test]
async fn p16_shutdown_during_shared_transactions_neither_loses_nor_reorders_messages() {
    for way in [BATCHED, GROUPED] {
        let test = Test::new().await;
        let ids = test.send_all("a", 90);
        test.start_together(way(ordered(&test)), 90).await.stop().await;
        test.settle(way(ordered(&test))).await;
        assert_eq!(test.effects().await, ids);
    }
}
