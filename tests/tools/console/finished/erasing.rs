//! `idem erase` finds a kept message's data under whichever key it is stored.

use std::time::SystemTime;

use idem::prelude::*;
use idem_consume::testing::InMemory;
use idem_tests::consuming::until;
use serde_json::json;

use super::Db;
use super::shop::{DAY, PROVIDER, Release, Shop, book, note, ship};

const PAYLOADS: &str = "idem_finished WHERE length(payload) > 0";

#[tokio::test]
async fn erasing_an_ordering_key_or_an_id_clears_its_kept_messages() {
    let shop = Shop::new().await;
    let ids = ["7/paid", "7/again", "8/paid", "9/paid"];
    shop.run(shop.service(), async || shop.finish("paid", ids, "Elm St").await)
        .await;

    let erased = shop.json("erase 7 8/paid other --yes").await;
    assert_eq!(erased["erased"]["finished message"], 3);
    assert_eq!(erased["unmatched"], serde_json::json!(["other"]));
    assert_eq!(
        shop.count("idem_finished WHERE length(payload) > 0 OR length(headers) > 0")
            .await,
        1
    );
    let rerun = shop.json("rerun shipping --since 1h --until now --dry-run").await;
    assert_eq!(rerun["messages"], serde_json::json!(["9/paid"]));
}

#[idempotent(key = "name", consumer = "labels", retain = "forever")]
async fn print_label(
    tx: &mut Tx<Db>,
    Json(name): Json<String>,
    State(release): State<Release>,
    #[effect(via = PROVIDER, call = release.call("label", key))] label: u8,
) -> anyhow::Result<()> {
    note(tx, format!("label {name} {label}")).await
}

#[idempotent(key = "name", consumer = "refunds", retain = "forever")]
async fn refund(
    tx: &mut Tx<Db>,
    Json(name): Json<String>,
    State(release): State<Release>,
    #[effect(via = PROVIDER, call = release.call("refund", key))] refund: u8,
) -> anyhow::Result<()> {
    note(tx, format!("refund {name} {refund}")).await
}

#[tokio::test]
async fn erasing_an_ordering_key_clears_only_the_effects_of_its_own_messages() {
    let shop = Shop::new().await;
    let service = shop.keeping().on("paid", print_label).on("returned", refund);
    shop.run(service, async || {
        shop.finish("paid", ["7/paid"], "a").await;
        shop.finish("paid", ["8/paid"], "b").await;
        // Another handler has the same key for another order.
        shop.finish("returned", ["9/returned"], "a").await;
    })
    .await;

    let erased = shop.json("erase 7 --yes").await;
    assert_eq!(erased["erased"], json!({ "effect": 1, "finished message": 1 }));
    let cleared = "idem_effects WHERE result IS NULL AND consumer = 'labels' AND message_id = 'a'";
    assert_eq!(shop.count(cleared).await, 1);
}

#[tokio::test]
async fn erasing_a_duplicate_leaves_the_data_of_the_message_that_was_processed() {
    let shop = Shop::new().await;
    shop.run(shop.keeping().on("paid", print_label), async || {
        shop.finish("paid", ["bob"], "gift").await;
        shop.finish("paid", ["alice", "carol"], "gift").await;
    })
    .await;

    let erased = shop.json("erase alice --yes").await;
    assert_eq!(erased["erased"], json!({ "finished message": 1 }));
    shop.execute("DELETE FROM idem_finished WHERE message_id = 'bob' OR outcome = 'processed'")
        .await;
    let erased = shop.json("erase carol --yes").await;
    assert_eq!(erased["erased"], json!({ "finished message": 1 }));
}

#[tokio::test]
async fn an_ordering_key_is_not_erased_while_it_has_a_dead_letter_or_a_timer() {
    let shop = Shop::new().await;
    shop.run(shop.service(), async || {
        shop.finish("paid", ["7/paid"], "nowhere").await;
        shop.finish("paid", ["9/paid", "10/paid"], "Elm St").await;
    })
    .await;
    let timer = Event::new("timeout", &()).key("8").not_before(SystemTime::now() + DAY);
    let mut tx = idem::begin(&shop.pool).await.unwrap();
    let inbox = Inbox::new(&shop.pool, "shop");
    inbox.send(&mut tx, "deadline", timer).await.unwrap();
    tx.commit().await.unwrap();

    let refused = shop.idem("erase 7 --yes").await;
    refused.fails(1, &["unfinished", "dead letter 1 of `shipping`"]);
    let refused = shop.idem("erase 8 --yes").await;
    refused.fails(1, &["unfinished", "of the inbox"]);
    assert_eq!(shop.count(PAYLOADS).await, 3);
    shop.idem("erase 9 --yes").await.done();
    assert_eq!(shop.count(PAYLOADS).await, 2);
}

#[idempotent(key = "id", consumer = "orders", retain = "forever")]
async fn place(tx: &mut Tx<Db>, MessageId(id): MessageId, Json(address): Json<String>) -> anyhow::Result<()> {
    tx.publish(Event::new("placed", &address).key("warehouse"))?;
    note(tx, format!("place {id}")).await
}

#[tokio::test]
async fn erasing_a_message_clears_the_kept_events_that_it_has_caused() {
    let shop = Shop::new().await;
    let service = shop.keeping().on("paid", place).on("placed", book).on("placed", ship);
    let publisher = Inbox::new(&shop.pool, "shop").topics_or(&["placed"], InMemory::new());
    shop.run(service.publish_to(publisher), async || {
        shop.send("paid", ["m-1", "m-10", "7/paid"], "Elm St").await;
        until("the events", async || shop.count(PAYLOADS).await == 6).await;
        shop.drain().await;
        until("an empty outbox", async || shop.count("outbox").await == 0).await;
    })
    .await;

    let erased = shop.json("erase m-1 7 --yes").await;
    assert_eq!(erased["erased"]["finished message"], 4);
    assert_eq!(shop.count(&format!("{PAYLOADS} AND message_type = 'placed'")).await, 1);
}

#[tokio::test]
async fn erasing_a_message_clears_the_effects_of_the_events_that_it_has_caused() {
    let shop = Shop::new().await;
    shop.run(shop.keeping().on("paid", place).on("placed", print_label), async || {
        shop.send("paid", ["m-1"], "Elm St").await;
        shop.send("paid", ["m-2"], "Oak St").await;
        until("the events", async || shop.count(PAYLOADS).await == 4).await;
        shop.drain().await;
        until("an empty outbox", async || shop.count("outbox").await == 0).await;
    })
    .await;

    let erased = shop.json("erase m-1 --yes").await;
    assert_eq!(erased["erased"], json!({ "effect": 1, "finished message": 2 }));
    let kept = "idem_effects WHERE result IS NOT NULL AND message_id = 'Oak St'";
    assert_eq!(shop.count(kept).await, 1);
}

#[idempotent(key = "address", consumer = "addresses", retain = "forever")]
async fn check_address(tx: &mut Tx<Db>, Json(address): Json<String>) -> anyhow::Result<()> {
    tx.publish(Event::new("placed", &address))?;
    Ok(())
}

#[tokio::test]
async fn erasing_a_message_from_a_broker_clears_the_events_that_name_its_handlers_key_as_their_cause() {
    let shop = Shop::new().await;
    let broker = InMemory::new();
    let service = shop.keeping().on("paid", check_address).on("placed", book);
    let service = service.broker(broker.clone(), Id::Producer).waive("in-memory");
    shop.run(service, async || {
        broker.publish_to("paid", "m-1", &[], r#""Elm St""#);
        broker.publish_to("paid", "m-2", &[], r#""Oak St""#);
        until("the events", async || shop.count(PAYLOADS).await == 4).await;
        shop.drain().await;
        until("an empty outbox", async || shop.count("outbox").await == 0).await;
    })
    .await;

    let erased = shop.json("erase m-1 --yes").await;
    assert_eq!(erased["erased"]["finished message"], 2);
    assert_eq!(shop.count(&format!("{PAYLOADS} AND message_type = 'placed'")).await, 1);
}

#[idempotent(key = "id", consumer = "forwards", retain = "forever")]
async fn forward(tx: &mut Tx<Db>, id: MessageId) -> anyhow::Result<()> {
    tx.publish(Event::new("forwarded", &()).key("somebody-else"))?;
    Ok(())
}

#[tokio::test]
async fn erasing_a_message_leaves_its_events_events_and_those_of_a_message_whose_id_is_its_handlers_key() {
    let shop = Shop::new().await;
    let service = shop.keeping().on("checked", check_address).on("placed", forward);
    shop.run(service.on("other", forward).ignore("forwarded"), async || {
        shop.send("checked", ["alice"], "42").await;
        shop.send("other", ["42"], "").await;
        until("the events", async || shop.count(PAYLOADS).await == 5).await;
        shop.drain().await;
        until("an empty outbox", async || shop.count("outbox").await == 0).await;
    })
    .await;

    let erased = shop.json("erase alice --yes").await;
    assert_eq!(erased["erased"], json!({ "finished message": 2 }));
}

#[tokio::test]
async fn an_ordering_key_with_over_a_thousand_messages_is_erased() {
    let shop = Shop::new().await;
    let ids = (0..1100).map(|number| format!("7/{number}"));
    shop.run(shop.service().ignore("viewed"), async || {
        shop.finish("viewed", ids, "Elm St").await;
    })
    .await;

    let erased = shop.json("erase 7 --yes").await;
    assert_eq!(erased["erased"], json!({ "finished message": 1100 }));
}
