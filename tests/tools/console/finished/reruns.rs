//! After a bad release, one handler runs its messages again: each once, and in their order.

use std::sync::atomic::Ordering::SeqCst;

use idem::Pruner;
use idem::operator::{Actions, Change as _, Rerun};
use idem::prelude::*;
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id, Order};
use idem_tests::consuming::until;
use serde_json::json;

use super::Db;
use super::shop::{PROVIDER, Release, Shop, book, has, note, ship};

#[tokio::test]
async fn p13_a_rerun_repeats_a_periods_messages_for_one_handler_once_and_in_order() {
    let shop = Shop::new().await;
    let ids: Vec<String> = (0..30)
        .map(|number| format!("{}/{}", number % 3, 99 - number))
        .collect();
    shop.run(shop.service(), async || {
        shop.finish("paid", ["0/before"], "Elm St").await;
        shop.release.is_bad.store(true, SeqCst);
        let since = shop.now().await;
        shop.finish("paid", &ids, "Elm St").await;
        shop.finish("paid", ["0/dead"], "nowhere").await;
        let until = shop.now().await;
        shop.release.is_bad.store(false, SeqCst);
        shop.finish("paid", ["0/after"], "Elm St").await;

        let rerun = format!("rerun shipping --since {since} --until {until}");
        shop.idem(&rerun).await.fails(2, &["--yes"]);
        let plan = shop.idem(&format!("{rerun} --dry-run")).await.done();
        let surprises = [
            "30 messages",
            "happens twice",
            "already run",
            "keeps its result",
            "skip them",
            "1 claim of dead",
        ];
        has(&plan, &surprises);
        assert!(!plan.contains("oldest kept"), "{plan}");

        assert_eq!(shop.json(&format!("{rerun} --yes")).await["queued"], 30);
        assert_eq!(shop.json(&format!("{rerun} --yes")).await["queued"], 0);
        shop.drain().await;
        assert_eq!(shop.json(&format!("{rerun} --yes")).await["queued"], 0);

        // A period that ends now has the rerun's own claims.
        let again = shop
            .idem("rerun shipping --since 1h --until now --dry-run")
            .await
            .done();
        has(
            &again,
            &[
                "2 messages to rerun",
                "30 messages from an earlier rerun",
                "oldest kept",
            ],
        );
    })
    .await;

    assert_eq!(shop.applied("book").await.len(), 33);
    assert_eq!(shop.applied("ship").await.len(), 32);
    for key in ["1/", "2/"] {
        let own = ids.iter().filter(|id| id.starts_with(key));
        let expected: Vec<String> = own.map(|id| format!("ship {id} Elm St")).collect();
        assert_eq!(shop.applied(&format!("ship {key}")).await, expected);
    }
}

#[tokio::test]
async fn p13_the_consoles_button_reruns_one_message_once_however_often_it_is_confirmed() {
    let shop = Shop::new().await;
    let console = shop.console().await;
    shop.run(shop.keeping().on("paid", book), async || {
        shop.finish("paid", ["paid-1", "paid-2"], "").await;
        shop.now().await;
        let timeline = console.get("/message?id=paid-1").await;
        let question = console.get(&timeline.link("Rerun…")).await;
        let form = question.has(200, &["Rerun 1 message?", "happens twice"]).form();
        let queued = console.post("/message/rerun", &form).await;
        console
            .get(queued.header("location"))
            .await
            .has(200, &["Queued 1 message again"]);
        console
            .post("/message/rerun", &form)
            .await
            .has(409, &["already been rerun"]);
        shop.drain().await;
        console
            .post("/message/rerun", &form)
            .await
            .has(409, &["already been rerun"]);

        // Back loads the question again.
        shop.now().await;
        let again = console.get(&timeline.link("Rerun…")).await;
        again.has(409, &["already been rerun", " UTC"]);
    })
    .await;
    assert_eq!(shop.applied("book paid-1").await.len(), 2);
    assert_eq!(shop.applied("book paid-2").await.len(), 1);
}

#[tokio::test]
async fn p13_a_rerun_that_is_cut_off_or_races_with_another_queues_each_message_once() {
    let shop = Shop::new().await;
    let ids = (0..900).map(|number| format!("paid-{number}"));
    shop.run(shop.keeping().on("paid", book), async || {
        shop.finish("paid", ids, "").await;
    })
    .await;
    shop.now().await;
    let actions = Actions::new(&shop.pool, "tests");
    let rerun = Rerun::period("books", std::time::UNIX_EPOCH..std::time::SystemTime::now());
    let plan = actions.plan_rerun(&rerun).await.unwrap();

    let (has_stepped, stepped) = tokio::sync::oneshot::channel::<()>();
    let mut has_stepped = Some(has_stepped);
    let mut progress = |_: &[_]| drop(has_stepped.take());
    tokio::select! {
        biased;
        _ = stepped => {}
        _ = plan.apply(&actions, &mut progress) => panic!("it took only one step"),
    }
    assert_eq!(
        shop.count("idem_inbox").await + shop.count("processed_messages").await,
        900
    );

    let apply = async || plan.apply(&actions, &mut |_| {}).await.unwrap();
    tokio::join!(apply(), apply());
    assert_eq!(shop.count("idem_inbox").await, 900);
    assert_eq!(shop.count("processed_messages").await, 0);
}

#[tokio::test]
async fn p13_a_rerun_uses_the_corrected_payload_of_a_replayed_letter() {
    let shop = Shop::new().await;
    let service = shop.service().replay_every(std::time::Duration::from_millis(100));
    shop.run(service, async || {
        shop.finish("paid", ["7/paid"], "nowhere").await;
        let letters = idem::DeadLetters::new(&shop.pool);
        assert!(letters.replay_corrected(1, br#""Oak St""#).await.unwrap());
        until("the replay", async || shop.count("idem_dead_letters").await == 0).await;
        shop.finish("paid", ["7/paid"], "nowhere").await;
        shop.now().await;
        shop.idem("rerun shipping --since 1h --until now --yes").await.done();
        shop.drain().await;
    })
    .await;
    assert_eq!(shop.applied("ship").await, ["ship 7/paid Oak St"; 2]);
}

#[idempotent(key = "id", business_key = "invoice", consumer = "invoices", retain = "forever")]
async fn invoice(tx: &mut Tx<Db>, MessageId(id): MessageId, Json(invoice): Json<String>) -> anyhow::Result<()> {
    note(tx, format!("invoice {invoice} from {id}")).await
}

#[tokio::test]
async fn p13_messages_with_a_business_key_are_only_rerun_on_request_and_their_duplicates_never() {
    let shop = Shop::new().await;
    shop.run(shop.keeping().on("paid", invoice), async || {
        shop.finish("paid", ["7/second", "7/first"], "inv-7").await;
        shop.now().await;
        let rerun = "rerun invoices --since 1h --until now --yes";
        shop.idem(rerun)
            .await
            .fails(1, &["1 message with a business key", "--business"]);
        assert_eq!(
            shop.json(&format!("{rerun} --business")).await["messages"],
            json!(["7/second"])
        );
        shop.drain().await;
    })
    .await;
    assert_eq!(shop.applied("").await, ["invoice inv-7 from 7/second"; 2]);
}

#[idempotent(key = "seat", consumer = "seats", retain = "forever")]
async fn reserve(tx: &mut Tx<Db>, MessageId(id): MessageId, Json(seat): Json<String>) -> anyhow::Result<()> {
    note(tx, format!("{seat} for {id}")).await
}

#[tokio::test]
async fn p13_a_duplicate_is_not_rerun_in_place_of_a_message_that_was_not_kept() {
    let shop = Shop::new().await;
    shop.run(shop.keeping().on("paid", reserve), async || {
        shop.finish("paid", ["bob"], "seat-7").await;
        shop.execute("DELETE FROM idem_finished").await;
        shop.finish("paid", ["alice"], "seat-7").await;
        shop.now().await;
        let rerun = shop.idem("rerun seats --since 1h --until now --yes").await;
        shop.drain().await;
        assert_eq!(shop.applied("").await, ["seat-7 for bob"]);
        rerun.fails(1, &["1 claim", "not kept"]);
    })
    .await;
}

#[idempotent(key = "id", consumer = "totals", coalesce, retain = "forever")]
async fn add_up(tx: &mut Tx<Db>, MessageId(id): MessageId) -> anyhow::Result<()> {
    note(tx, format!("add {id}")).await
}

#[idempotent(each = "MessageId(id) in ids", key = "id", consumer = "batches", retain = "forever")]
async fn store_all(tx: &mut Tx<Db>, ids: Vec<MessageId>) -> anyhow::Result<()> {
    for MessageId(id) in ids {
        note(tx, format!("store {id}")).await?;
    }
    Ok(())
}

#[tokio::test]
async fn p13_messages_that_shared_a_transaction_are_rerun_in_their_order() {
    for (handler, verb) in [("totals", "add"), ("batches", "store")] {
        let shop = Shop::new().await;
        let broker = InMemory::new();
        let ids: Vec<String> = (0..40).rev().map(|number| format!("m-{number}")).collect();
        for id in &ids {
            broker.publish_to("paid", id, &[("event-key", b"7")], "{}");
        }
        let consumer = Consumer::new("orders", broker, Id::Producer).order(Order::EventKey);
        let consumer = consumer.wait_in_inbox(idem_consume::inbox::Waiting::new());
        let routes = if handler == "totals" {
            consumer.on("paid", add_up)
        } else {
            consumer.on("paid", store_all)
        };
        shop.run(shop.keeping().on("shipped", ship).consume(routes), async || {
            until("the messages", async || shop.count("idem_finished").await == 80).await;
            shop.now().await;
            shop.idem(&format!("rerun {handler} --since 1h --until now --yes"))
                .await
                .done();
            shop.drain().await;
        })
        .await;
        let once: Vec<String> = ids.iter().map(|id| format!("{verb} {id}")).collect();
        assert_eq!(shop.applied("").await, [&once[..], &once].concat());
    }
}

#[idempotent(key = "id", consumer = "cheap", redelivery = "1h", retain = "2d")]
async fn charge_cheaply(
    tx: &mut Tx<Db>,
    MessageId(id): MessageId,
    State(release): State<Release>,
    #[effect(via = PROVIDER, call = release.call("charge", key), no_ledger)] charge: u8,
) -> anyhow::Result<()> {
    note(tx, format!("cheap {id} {charge}")).await
}

#[idempotent(key = "name", version = "i64::try_from(name.len()).unwrap()", consumer = "views")]
async fn view(tx: &mut Tx<Db>, Json(name): Json<String>) -> anyhow::Result<()> {
    note(tx, format!("view {name}")).await
}

#[tokio::test]
async fn p13_a_rerun_leaves_out_or_refuses_what_it_cannot_repeat_safely() {
    let shop = Shop::new().await;
    let broker = InMemory::new();
    broker.publish_to("paid", "direct", &[], "{}");
    let without_inbox = Consumer::new("orders", broker, Id::Producer)
        .order(Order::Key)
        .wait_at_broker()
        .on("paid", book);
    let service = shop
        .keeping()
        .on("paid", book)
        .on("paid", charge_cheaply)
        .on("paid", view);
    shop.run(service.consume(without_inbox), async || {
        shop.finish("paid", ["kept", "pruned"], "ann").await;
        until("the broker's message", async || {
            shop.count("idem_finished WHERE message_id = 'direct'").await == 2
        })
        .await;
    })
    .await;
    shop.execute(
        "UPDATE processed_messages SET message_id = 'older' WHERE consumer = 'books' AND message_id = 'pruned'",
    )
    .await;
    shop.now().await;

    let rerun = |handler| format!("rerun {handler} --since 1h --until now --yes");
    shop.idem(&rerun("cheap")).await.fails(1, &["`no_ledger`"]);
    shop.idem(&rerun("views")).await.fails(1, &["`version`"]);
    let answer = shop.json(&rerun("books")).await;
    assert_eq!(answer["messages"], json!(["kept"]));
    for reason in ["not_kept", "without_claim", "without_inbox"] {
        assert_eq!(answer["left_out"][reason], 1, "{answer}");
    }
    assert_eq!(shop.count("processed_messages WHERE consumer = 'books'").await, 2);
}

#[idempotent(key = "order", consumer = "parcels", retain = "30d", redelivery = "1d")]
async fn send_parcel(
    tx: &mut Tx<Db>,
    Json(order): Json<String>,
    State(release): State<Release>,
    #[effect(via = PROVIDER, call = release.call("charge", key))] charge: u8,
    #[effect(via = PROVIDER, call = release.call("label", key))] label: u8,
) -> anyhow::Result<()> {
    note(tx, format!("parcel {order} {charge} {label}")).await
}

#[tokio::test]
async fn p13_pause_rerun_settle_and_resume_calls_only_the_named_effect_again() {
    let shop = Shop::new().await;
    let calls = |name: &str| {
        let calls = shop.release.calls.lock().unwrap();
        calls
            .iter()
            .filter(|call| call.0 == name)
            .map(|call| call.1.clone())
            .collect::<Vec<_>>()
    };
    shop.run(shop.keeping().on("paid", send_parcel), async || {
        shop.finish("paid", ["m-0"], "earlier").await;
        let since = shop.now().await;
        shop.finish("paid", ["m-1"], "order-1").await;
        let period = format!("--since {since} --until {}", shop.now().await);
        // The pruner marks the effects as applied.
        Pruner::new(&shop.pool).run_once().await.unwrap();

        let settle = format!("effects settle --undone --handler parcels --effect label {period}");
        shop.idem(&format!("{settle} --yes"))
            .await
            .fails(1, &["`idem pause --handler parcels`"]);
        shop.idem("pause --handler parcels").await.done();
        has(
            &shop.idem(&format!("{settle} --yes")).await.stdout,
            &["no call was settled", "`idem rerun`"],
        );
        shop.idem(&format!("rerun parcels {period} --yes")).await.done();
        let concerns = idem_console::concerns(&shop.pool).await;
        assert!(
            concerns.iter().all(|concern| concern.kind != "stranded_effects"),
            "{concerns:?}"
        );

        let misspelled = shop.idem(&format!("{} --yes", settle.replace("label", "lable"))).await;
        misspelled.fails(1, &["no calls of an effect named `lable`"]);
        let plan = shop.idem(&format!("{settle} --dry-run")).await.done();
        has(&plan, &[&calls("label")[1], "called again", "1 call would be settled"]);
        shop.idem(&format!("{settle} --yes")).await.done();
        shop.idem("resume --handler parcels").await.done();
        shop.drain().await;
    })
    .await;

    assert_eq!(shop.applied("parcel order-1").await.len(), 2);
    assert_eq!(calls("charge").len(), 2);
    let labels = calls("label");
    assert_eq!(labels.len(), 3);
    assert_ne!(labels[1], labels[2]);
}

#[tokio::test]
async fn p13_settling_a_period_as_undone_names_the_calls_that_it_cannot_undo_yet() {
    let shop = Shop::new().await;
    shop.run(shop.keeping().on("paid", send_parcel), async || {
        shop.finish("paid", ["m-1"], "order-1").await;
        let until = shop.now().await;
        shop.finish("paid", ["m-2"], "order-2").await;
        shop.finish("paid", ["m-3"], "order-3").await;
        shop.idem("pause --handler parcels").await.done();
        shop.idem(&format!("rerun parcels --since 1h --until {until} --yes"))
            .await
            .done();
        // The third message is now as it would be just after its call, if its body had failed.
        shop.execute("DELETE FROM processed_messages WHERE message_id = 'order-3'")
            .await;
        shop.execute("UPDATE idem_effects SET ends_at = ends_at + 3600000 WHERE message_id = 'order-3'")
            .await;

        let settle = "effects settle --undone --handler parcels --effect label --since 1h --until now --yes";
        let settled = shop.idem(settle).await;
        has(
            &settled.stdout,
            &["settled 1 call", "`idem rerun`", "has only just ended"],
        );
        assert_eq!(settled.code, 1);
    })
    .await;
}
