//! `idem erase` finds a kept message's data under whichever key it is stored.

use std::time::SystemTime;

use idem::error::Marked;
use idem::prelude::*;
use idem_consume::testing::InMemory;
use idem_tests::consuming::until;
use serde_json::json;

use super::Db;
use super::shop::{DAY, PROVIDER, Release, Shop, book, has, note, ship};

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
    shop.run(service.on("other", forward).on("forwarded", book), async || {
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

/// A product, its version and its stock, which must not be negative.
type Stock = (String, i64, i64);

#[idempotent(key = "stock.0", version = "stock.1", consumer = "stock")]
async fn count_stock(tx: &mut Tx<Db>, Json(stock): Json<Stock>) -> anyhow::Result<()> {
    if stock.2 < 0 {
        return Err(Marked::permanent("there is not enough").into());
    }
    tx.publish(Event::new("placed", &stock))?;
    Ok(())
}

#[tokio::test]
async fn erasing_a_message_leaves_the_dead_letter_of_another_with_the_same_handlers_key() {
    let shop = Shop::new().await;
    let broker = InMemory::new();
    let service = shop.keeping().on("counted", count_stock).on("placed", book);
    let service = service.broker(broker.clone(), Id::Producer);
    shop.run(service, async || {
        broker.publish_to("counted", "ann", &[], r#"["tea", 1, 5]"#);
        until("the event", async || shop.count(PAYLOADS).await == 2).await;
        broker.publish_to("counted", "bob", &[], r#"["tea", 2, -1]"#);
        until("the dead letter", async || shop.count(PAYLOADS).await == 3).await;
        until("an empty outbox", async || shop.count("outbox").await == 0).await;
    })
    .await;

    let refused = shop.idem("erase bob --yes").await;
    refused.fails(1, &["unfinished", "dead letter 1 of `stock`"]);
    shop.idem("erase ann --dry-run").await.done();
    shop.execute("UPDATE idem_dead_letters SET state = 'archived'").await;
    shop.idem("erase ann --yes").await.done();
    assert_eq!(shop.count("idem_dead_letters").await, 1);
    let erased = shop.json("erase bob --yes").await;
    assert_eq!(erased["erased"]["archived letter"], 1);
}

#[tokio::test]
async fn erasing_a_message_leaves_the_events_of_messages_that_share_its_handlers_key_but_were_not_kept() {
    let shop = Shop::new().await;
    let broker = InMemory::new();
    let service = shop.keeping().on("counted", count_stock).on("paid", check_address);
    let service = service.on("placed", book).broker(broker.clone(), Id::Producer);
    shop.run(service, async || {
        // These direct calls publish events whose causes are `tea` and `1001`.
        let counted = count_stock(&shop.pool, Json(("tea".to_owned(), 1, 5))).await;
        let placed = place(&shop.pool, MessageId("1001".to_owned()), Json(String::new())).await;
        assert!(counted.unwrap().is_processed() && placed.unwrap().is_processed());
        broker.publish_to("counted", "m-1", &[], r#"["tea", 2, 4]"#);
        broker.publish_to("paid", "m-2", &[], r#""1001""#);
        until("the events", async || shop.count(PAYLOADS).await == 6).await;
        shop.drain().await;
        until("an empty outbox", async || shop.count("outbox").await == 0).await;
    })
    .await;

    let erased = shop.json("erase m-1 m-2 --yes").await;
    assert_eq!(erased["erased"], json!({ "finished message": 2 }));
}

#[tokio::test]
async fn the_events_of_messages_are_found_whatever_the_lengths_and_characters_of_their_ids() {
    let shop = Shop::new().await;
    let service = shop.keeping().on("paid", place).on("placed", book);
    let publisher = Inbox::new(&shop.pool, "shop").topics_or(&["placed"], InMemory::new());
    let relay = idem::Outbox::new(&shop.pool).relay(publisher).keep_sent(DAY);
    shop.run(service.relay(relay), async || {
        shop.send("paid", ["7/a", "7/Köln", "7/\"a\"", "7/A", "77/a", "8/Köln"], "Elm St")
            .await;
        until("the events", async || shop.count(PAYLOADS).await == 12).await;
        shop.drain().await;
        until("an empty outbox", async || shop.count("outbox").await == 0).await;
    })
    .await;

    let erased = shop.json("erase 7 --yes").await;
    assert_eq!(erased["erased"], json!({ "finished message": 8, "sent event": 4 }));
}

#[tokio::test]
async fn an_ordering_key_with_over_a_thousand_messages_is_erased() {
    let shop = Shop::new().await;
    let ids = (0..1100).map(|number| format!("7/{number}"));
    shop.run(shop.service().on("viewed", book), async || {
        shop.finish("viewed", ids, "Elm St").await;
    })
    .await;

    let erased = shop.json("erase 7 --yes").await;
    assert_eq!(erased["erased"], json!({ "finished message": 1100 }));
}

#[tokio::test]
async fn both_tools_find_an_ordering_key_that_has_a_bar_or_a_backslash() {
    let shop = Shop::new().await;
    let ids = ["auth0|5f7c/paid", r"CORP\ann/paid", "auth0|6a8d/paid"];
    shop.run(shop.keeping().on("paid", print_label), async || {
        for (number, id) in ids.into_iter().enumerate() {
            shop.finish("paid", [id], &format!("label-{number}")).await;
        }
    })
    .await;

    for key in ["auth0|5f7c", r"CORP\ann"] {
        let trace = shop.json(&format!("trace {key}")).await;
        assert_eq!(trace["finished"][0]["id"], format!("{key}/paid"), "{trace}");
        let erased = shop.json(&format!("erase {key} --yes")).await;
        assert_eq!(erased["erased"], json!({ "effect": 1, "finished message": 1 }));
        has(&shop.idem(&format!("history {key}")).await.done(), &["erased"]);
    }

    let console = shop.console().await;
    let timeline = console.get("/message?id=auth0%7C6a8d").await;
    let question = console.get(&timeline.has(200, &["label-2"]).link("Erase data…")).await;
    console.post("/message/erase", &question.form()).await.has(303, &[]);
    assert_eq!(shop.count(PAYLOADS).await, 0);
}

/// The customer `ann` has the order `8`, and another customer's ordering key is `8`.
async fn shop_with_two_eights() -> Shop {
    let shop = Shop::new().await;
    shop.run(shop.keeping().on("paid", print_label), async || {
        shop.finish("paid", ["ann/paid"], "8").await;
        shop.finish("paid", ["8/paid"], "31").await;
        shop.finish("paid", ["8/again"], "32").await;
    })
    .await;
    shop
}

#[tokio::test]
async fn a_key_that_matches_several_ordering_keys_is_only_erased_for_those_that_are_picked() {
    const ORDER: &str = "idem_effects WHERE result IS NOT NULL AND message_id = '8'";
    for (flags, messages, orders_left) in [
        ("--ordering-key ann", 1, 0),
        ("--ordering-key 8", 2, 1),
        ("--all-matches", 3, 0),
    ] {
        let shop = shop_with_two_eights().await;
        let ways = [
            "a handler's key of 1 message with the ordering key `ann`",
            "the ordering key of 2 messages",
            "--ordering-key",
        ];
        shop.idem("erase 8 --yes").await.fails(1, &ways);
        shop.idem("erase 8 --ordering-key bob --yes").await.fails(1, &ways);
        assert_eq!(shop.count(PAYLOADS).await, 3);

        let erased = shop.json(&format!("erase 8 {flags} --yes")).await;
        assert_eq!(
            erased["erased"],
            json!({ "effect": messages, "finished message": messages })
        );
        assert_eq!(shop.count(ORDER).await, orders_left);
    }
}

#[tokio::test]
async fn a_claim_whose_message_has_expired_is_not_taken_for_an_equal_ordering_key() {
    let shop = shop_with_two_eights().await;
    shop.execute("DELETE FROM idem_finished WHERE message_id IN ('ann/paid', '8')")
        .await;
    shop.idem("erase 8 --yes")
        .await
        .fails(1, &["whose message is not kept"]);
    let erased = shop.json("erase 8 --no-ordering-key --yes").await;
    assert_eq!(erased["erased"], json!({ "effect": 1 }));
}

#[tokio::test]
async fn the_console_asks_whose_data_to_erase_if_a_key_matches_several_ordering_keys() {
    let shop = shop_with_two_eights().await;
    let console = shop.console().await;
    console.post("/message/erase", "id=8").await.has(409, &[]);
    let choice = console.get("/message/erase?id=8").await;
    choice.has(
        200,
        &[
            "name=\"ordering_key\" value=\"ann\"",
            "name=\"ordering_key\" value=\"8\"",
        ],
    );

    let question = console.get("/message/erase?id=8&ordering_key=ann").await;
    let form = question.has(200, &["1 effect, 1 finished message"]).form();
    console.post("/message/erase", &form).await.has(303, &[]);
    assert_eq!(shop.count(PAYLOADS).await, 2);
}

#[tokio::test]
async fn an_ignored_message_is_kept_without_its_payload_and_headers() {
    let shop = Shop::new().await;
    shop.run(shop.service().ignore("updated"), async || {
        shop.finish("updated", ["m-1"], "Elm St").await;
    })
    .await;
    assert_eq!(shop.count("idem_finished").await, 1);
    let with_data = "idem_finished WHERE length(payload) > 0 OR length(headers) > 0";
    assert_eq!(shop.count(with_data).await, 0);

    // A later version has a route for it.
    shop.run(shop.service().on("updated", book), async || {
        shop.finish("updated", ["m-1"], "Elm St").await;
    })
    .await;
    assert_eq!(shop.count(with_data).await, 1);
}

#[idempotent(key = "id", consumer = "planner", retain = "forever")]
async fn plan_jobs(
    tx: &mut Tx<Db>,
    MessageId(id): MessageId,
    Json(address): Json<String>,
    inbox: Inbox<Db>,
) -> anyhow::Result<()> {
    inbox.send(tx, "job-now", Event::new("job", &address)).await?;
    inbox
        .send(tx, "job-later", Event::new("job", &address).delay(DAY))
        .await?;
    note(tx, format!("plan {id}")).await
}

#[tokio::test]
async fn erasing_a_message_clears_its_finished_jobs_and_names_what_is_left() {
    let shop = Shop::new().await;
    let service = shop.keeping().on("paid", plan_jobs).on("job", place).on("placed", book);
    shop.run(service, async || {
        shop.send("paid", ["m-1"], "Elm St").await;
        until("the job's event", async || shop.count(PAYLOADS).await == 3).await;
        until("an empty outbox", async || shop.count("outbox").await == 0).await;
        until("only the later job", async || shop.count("idem_inbox").await == 1).await;
    })
    .await;
    let event = shop.json("trace warehouse").await["finished"][0]["id"].clone();
    let event = event.as_str().unwrap();

    let question = shop.console().await.get("/message/erase?id=m-1").await;
    question.has(200, &[event, "job-later"]);
    has(&shop.idem("erase m-1 --dry-run").await.done(), &[event, "job-later"]);
    let erased = shop.json("erase m-1 --yes").await;
    assert_eq!(erased["erased"], json!({ "finished message": 2 }));
    assert_eq!(erased["left"], json!([event, "job-later"]));

    shop.idem(&format!("erase {event} --yes")).await.done();
    assert_eq!(shop.count(PAYLOADS).await, 0);
}

#[idempotent(key = "name", consumer = "mailer", retain = "forever")]
async fn plan_mail(tx: &mut Tx<Db>, Json(name): Json<String>, inbox: Inbox<Db>) -> anyhow::Result<()> {
    let mail = Event::new("mail", &name);
    Ok(inbox.send(tx, &format!("mail-{name}"), mail).await?)
}

#[tokio::test]
async fn the_jobs_of_an_id_that_another_customers_message_shares_are_only_named() {
    let shop = Shop::new().await;
    let service = shop.keeping().on("joined.*", plan_mail).on("mail", book);
    shop.run(service, async || {
        for name in ["cat", "dan"] {
            let mut tx = idem::begin(&shop.pool).await.unwrap();
            let event = Event::new(format!("joined.{name}"), &name).key(format!("customer-{name}"));
            Inbox::new(&shop.pool, "shop").send(&mut tx, "7", event).await.unwrap();
            tx.commit().await.unwrap();
            shop.drain().await;
        }
    })
    .await;

    let erased = shop.json("erase customer-cat --yes").await;
    assert_eq!(erased["erased"], json!({ "finished message": 1 }));
    assert_eq!(erased["left"], json!(["mail-cat", "mail-dan"]));
}

#[tokio::test]
async fn the_jobs_of_an_id_that_is_shared_under_the_same_ordering_key_are_erased() {
    let shop = Shop::new().await;
    let service = shop.keeping().on("joined", plan_mail).on("counted", book);
    shop.run(service.on("mail", book), async || {
        for kind in ["joined", "counted"] {
            let mut tx = idem::begin(&shop.pool).await.unwrap();
            let event = Event::new(kind, &"cat");
            Inbox::new(&shop.pool, "shop").send(&mut tx, "7", event).await.unwrap();
            tx.commit().await.unwrap();
            shop.drain().await;
        }
    })
    .await;

    let erased = shop.json("erase cat --yes").await;
    assert_eq!(erased["erased"], json!({ "finished message": 2 }));
    assert_eq!(erased["left"], json!([]));
}
