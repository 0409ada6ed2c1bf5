//! What a service keeps, and for how long.

use std::time::Duration;

use idem::Pruner;
use idem::operator::{Actions, CallOutcome};
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id};
use idem_tests::consuming::until;

use super::shop::{Shop, book, has, ship};

const MESSAGES: &str = "idem_finished WHERE outcome = ''";

#[tokio::test]
async fn p13_a_message_is_kept_once_with_each_handlers_outcome() {
    let shop = Shop::new().await;
    shop.run(shop.service(), async || {
        // The second handler finishes from a copy.
        shop.idem("pause --handler shipping").await.done();
        until("the pause", async || {
            shop.idem("status").await.stdout.contains("paused")
        })
        .await;
        shop.send("paid", ["7/paid"], "Elm St").await;
        until("the message", async || shop.count(MESSAGES).await == 1).await;
        shop.idem("resume --handler shipping").await.done();
        shop.drain().await;
        for _ in 0..2 {
            shop.finish("paid", ["7/paid"], "Elm St").await;
        }
    })
    .await;

    assert_eq!(shop.count("idem_finished WHERE length(payload) > 0").await, 1);
    let trace = Actions::new(&shop.pool, "").trace("7").await.unwrap();
    let [message] = &trace.finished[..] else {
        panic!("{trace:?}")
    };
    assert_eq!(
        (&*message.source, &*message.id, &*message.message_type),
        ("shop", "7/paid", "paid")
    );
    assert_eq!(message.payload_start, br#""Elm St""#);
    let mut calls: Vec<_> = message
        .calls
        .iter()
        .map(|call| (call.outcome, &*call.handler, call.keys.join(" ")))
        .collect();
    calls.sort();
    let expected = [CallOutcome::Processed, CallOutcome::Skipped]
        .map(|outcome| ["books", "shipping"].map(|handler| (outcome, handler, "7/paid".to_owned())));
    assert_eq!(calls, expected.concat());
}

#[tokio::test]
async fn p13_a_message_stays_in_the_inbox_and_the_service_is_unhealthy_until_it_can_be_kept() {
    let shop = Shop::new().await;
    let service = shop.service();
    let monitor = service.monitor();
    shop.run(service, async || {
        shop.execute("ALTER TABLE idem_finished RENAME TO away").await;
        shop.send("paid", ["7/paid"], "Elm St").await;
        until("the stall", async || !monitor.health().is_healthy()).await;
        assert_eq!(shop.count("idem_inbox").await, 1);
        shop.execute("ALTER TABLE away RENAME TO idem_finished").await;
        shop.drain().await;
    })
    .await;
    assert_eq!(shop.count(MESSAGES).await, 1);
    assert_eq!(shop.applied("").await, ["book 7/paid", "ship 7/paid Elm St"]);
}

#[tokio::test]
async fn p13_a_brokers_messages_are_kept_even_if_they_are_ignored_or_too_large() {
    let shop = Shop::new().await;
    let broker = InMemory::new();
    broker.publish_to("paid", "small", &[], "{}");
    broker.publish_to("paid", "large", &[], vec![b' '; 5 << 20]);
    broker.publish_to("viewed", "nul\0", &[], b"\xff\0");
    let routes = Consumer::new("orders", broker, Id::Producer)
        .on("paid", book)
        .ignore("viewed");
    shop.run(shop.keeping().on("shipped", ship).consume(routes), async || {
        until("the messages", async || shop.count(MESSAGES).await == 3).await;
    })
    .await;

    let rerun = shop.json("rerun books --since 1h --until now --dry-run").await;
    assert_eq!(rerun["messages"], serde_json::json!(["small"]));
    assert_eq!(rerun["left_out"]["not_kept"], 1);
}

#[tokio::test]
async fn p12_the_pruner_removes_each_message_after_the_time_for_which_it_was_kept() {
    let shop = Shop::new().await;
    let brief = shop.service().keep_finished(Duration::ZERO);
    shop.run(brief, async || {
        shop.finish("paid", ["1/paid", "2/paid"], "Elm St").await;
    })
    .await;
    shop.run(shop.service(), async || shop.finish("paid", ["3/paid"], "Elm St").await)
        .await;

    let pruned = Pruner::new(&shop.pool).chunk(1).run_once().await.unwrap();
    assert_eq!(pruned.finished, 2);
    assert_eq!(shop.count("idem_finished").await, 3);
    assert_eq!(shop.count("idem_finished WHERE message_id = '3/paid'").await, 3);
}

#[tokio::test]
async fn only_a_service_that_keeps_messages_creates_or_needs_the_table() {
    let shop = Shop::new().await;
    shop.run(shop.plain_service().on("paid", book).on("paid", ship), async || {
        shop.finish("paid", ["7/paid"], "Elm St").await;
    })
    .await;
    let rerun = shop.idem("rerun shipping --since 1h --until now --yes").await;
    rerun.fails(1, &["keeps no finished messages", "`keep_finished`"]);

    let refused = shop
        .service()
        .without_migrations()
        .run_until(std::future::pending::<()>());
    has(
        &format!("{:#}", anyhow::Error::new(Box::pin(refused).await.unwrap_err())),
        &["`idem migrate --finished`"],
    );
    shop.idem("migrate --finished").await.done();
    shop.run(shop.service().without_migrations(), async || {}).await;
    assert_eq!(shop.count("idem_finished").await, 0);
}
