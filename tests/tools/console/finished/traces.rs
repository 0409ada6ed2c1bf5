//! One timeline has the finished, waiting and dead messages of an ordering key.

use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, SystemTime};

use idem::effects::{EffectKey, Failed};
use idem::prelude::*;
use idem_console::Console;
use idem_tests::consuming::until;

use super::Db;
use super::repairs::{cancel_deadline, set_deadline, wait_for_due_messages};
use super::shop::{DAY, PROVIDER, Release, Shop, book, has, note, ship};
use crate::http::Site;

#[tokio::test]
async fn p16_both_tools_show_what_has_happened_to_an_order() {
    let shop = Shop::new().await;
    shop.run(shop.service(), async || {
        shop.finish("paid", ["4711/paid", "4712/paid"], "<b>Elm St").await;
        shop.finish("paid", ["4711/moved"], "nowhere").await;
    })
    .await;
    shop.send("stocked", ["4711/stocked"], "").await;
    let tomorrow = SystemTime::now() + Duration::from_hours(24);
    let timer = Event::new("timeout", &()).key("4711").not_before(tomorrow);
    let mut tx = idem::begin(&shop.pool).await.unwrap();
    Inbox::new(&shop.pool, "shop")
        .send(&mut tx, "deadline", timer)
        .await
        .unwrap();
    tx.commit().await.unwrap();

    let trace = shop.json("trace 4711").await;
    let steps = trace["steps"].as_array().unwrap().iter();
    let steps = steps.filter(|step| step["kind"] != "first_failure");
    let steps = steps.map(|step| format!("{} {} {}", step["message"], step["kind"], step["handler"]).replace('"', ""));
    let mut steps: Vec<String> = steps.collect();
    // The steps of one message may be in the same millisecond.
    steps[1..3].sort();
    steps[4..6].sort();
    let expected = [
        "4711/paid sent null",
        "4711/paid processed books",
        "4711/paid processed shipping",
        "4711/moved sent null",
        "4711/moved letter shipping",
        "4711/moved processed books",
        "4711/stocked waiting null",
        "deadline waiting null",
    ];
    assert_eq!(steps, expected);
    has(
        &shop.idem("trace 4711/paid").await.stdout,
        &["paid was sent to shop", "processed paid"],
    );
    shop.idem("trace 47").await.fails(1, &["nothing was found"]);

    let page = shop.console().await.get("/message?id=4711").await;
    page.has(
        200,
        &[
            "&lt;b&gt;Elm St",
            "dead letter #1",
            "4711/stocked",
            "deadline",
            "Rerun…",
        ],
    );
    assert!(!page.body.contains("4712"), "{page:?}");

    let hidden = Site::of(Console::new(&shop.pool).hide_data()).await;
    let page = hidden.get("/message?id=4711").await;
    for data in ["Elm St", "4711/"] {
        assert!(!page.has(200, &["processed"]).body.contains(data), "{page:?}");
    }
}

/// Returns the kinds of a trace's steps, without the first failures, whose number depends on the clock's resolution.
async fn kinds(shop: &Shop, key: &str) -> Vec<String> {
    let trace = shop.json(&format!("trace {key}")).await;
    let steps = trace["steps"].as_array().unwrap().iter();
    let kinds = steps.map(|step| step["kind"].as_str().unwrap().to_owned());
    kinds.filter(|kind| kind != "first_failure").collect()
}

/// Asserts that the console's timeline has these texts in this order.
async fn console_shows(shop: &Shop, key: &str, texts: &[&str]) {
    let page = shop.console().await.get(&format!("/message?id={key}")).await;
    let mut rest = page.body.as_str();
    for text in texts {
        let found = rest.split_once(text);
        (_, rest) = found.unwrap_or_else(|| panic!("{text:?} is not at its place in {page:?}"));
    }
}

#[tokio::test]
async fn p16_a_delayed_message_was_sent_before_an_operator_ran_it_early() {
    let shop = Shop::new().await;
    shop.run(shop.keeping().on("paid", book), async || {
        let mut tx = idem::begin(&shop.pool).await.unwrap();
        let delayed = Event::new("paid", &()).key("7").delay(DAY);
        let inbox = Inbox::new(&shop.pool, "shop");
        inbox.send(&mut tx, "later", delayed).await.unwrap();
        tx.commit().await.unwrap();
        shop.now().await;
        shop.idem("inbox run --state delayed --yes").await.done();
        shop.drain().await;
    })
    .await;
    assert_eq!(kinds(&shop, "7").await[0], "sent");
    console_shows(&shop, "7", &["was sent to", "wait in the inbox"]).await;
}

#[tokio::test]
async fn p16_a_corrected_letter_is_no_second_send_and_keeps_its_failure_beside_another_letter() {
    let shop = Shop::new().await;
    let service = shop.keeping().on("paid", ship);
    shop.run(service.replay_every(Duration::from_millis(100)), async || {
        for id in ["7/corrected", "7/dead"] {
            shop.finish("paid", [id], "nowhere").await;
            shop.now().await;
        }
        let letters = idem::DeadLetters::new(&shop.pool);
        assert!(letters.replay_corrected(1, br#""Oak St""#).await.unwrap());
        until("the replay", async || shop.count("idem_dead_letters").await == 1).await;
    })
    .await;
    let mut kinds = kinds(&shop, "7").await;
    kinds.retain(|kind| kind != "change");
    assert_eq!(kinds, ["sent", "dead", "sent", "letter", "processed"]);
    console_shows(
        &shop,
        "7",
        &[" dead-lettered <", "dead letter #2", " processed <", "Oak St"],
    )
    .await;
}

#[tokio::test]
async fn p16_a_cancelled_message_and_each_run_of_a_rerun_are_shown() {
    let shop = Shop::new().await;
    let service = shop.keeping().on("placed", set_deadline).on("paid", cancel_deadline);
    shop.run(service.on("expired", book), async || {
        for kind in ["placed", "paid"] {
            shop.send(kind, [format!("7/{kind}")], "7").await;
            wait_for_due_messages(&shop).await;
        }
        for _ in 0..2 {
            let rerun = format!("rerun deadlines --since 1h --until {} --yes", shop.now().await);
            shop.idem(&rerun).await.done();
            wait_for_due_messages(&shop).await;
        }
    })
    .await;
    let runs = kinds(&shop, "7/placed").await;
    assert_eq!(
        runs,
        ["sent", "processed", "change", "processed", "change", "processed"]
    );
    assert_eq!(kinds(&shop, "expire-7").await, ["cancelled"]);
    console_shows(&shop, "7", &["was cancelled by", "7/paid"]).await;
}

#[allow(clippy::unused_async, reason = "it stands in for a client that waits")]
async fn charge_card(_: &EffectKey, card: &str) -> Result<u8, Failed> {
    match card {
        "stolen" => Err(Failed::declined("the card is blocked")),
        _ => Ok(1),
    }
}

#[idempotent(key = "id", consumer = "cards", retain = "30d", redelivery = "1d")]
async fn charge(
    tx: &mut Tx<Db>,
    id: MessageId,
    Json(card): Json<String>,
    #[effect(via = PROVIDER, request = card, call = charge_card(key, request))] charge: u8,
) -> anyhow::Result<()> {
    note(tx, format!("charged {charge}")).await
}

#[tokio::test]
async fn p16_an_undone_call_keeps_its_own_time() {
    let shop = Shop::new().await;
    let first_call = async || {
        let trace = shop.json("trace m-1").await;
        let mut steps = trace["steps"].as_array().unwrap().iter();
        steps.find(|step| step["kind"] == "effect").unwrap()["at"].clone()
    };
    shop.run(shop.keeping().on("paid", charge), async || {
        shop.finish("paid", ["m-1"], "visa").await;
        let original = first_call().await;
        let period = format!("--since 1h --until {} --yes", shop.now().await);
        shop.idem("pause --handler cards").await.done();
        shop.idem(&format!("rerun cards {period}")).await.done();
        let settle = format!("effects settle --undone --handler cards --effect charge {period}");
        shop.idem(&settle).await.done();
        shop.idem("resume --handler cards").await.done();
        shop.drain().await;
        assert_eq!(first_call().await, original);
    })
    .await;
    let mut kinds = kinds(&shop, "m-1").await;
    kinds.dedup();
    assert_eq!(kinds, ["sent", "effect", "processed", "change", "effect", "processed"]);
}

#[tokio::test]
async fn p16_a_declined_call_does_not_read_as_applied_once_its_message_is_processed() {
    let shop = Shop::new().await;
    shop.run(shop.keeping().on("paid", charge), async || {
        shop.send("paid", ["m-1"], "stolen").await;
        let declined = "idem_effects WHERE state = 'declined'";
        until("the decline", async || shop.count(declined).await > 0).await;
    })
    .await;
    // A handler that takes the failure as a value commits its claim like this.
    shop.execute("DELETE FROM processed_messages").await;
    shop.execute("INSERT INTO processed_messages (consumer, message_id) VALUES ('cards', 'm-1')")
        .await;

    let trace = shop.json("trace m-1").await.to_string();
    assert!(!trace.contains("(applied)"), "{trace}");
    let page = shop.console().await.get("/message?id=m-1").await;
    assert!(!page.body.contains(">applied<"), "{page:?}");
}

#[idempotent(key = "id", consumer = "announcer", retain = "forever")]
async fn announce(tx: &mut Tx<Db>, id: MessageId) -> anyhow::Result<()> {
    tx.publish(Event::new("announced", &()))?;
    Ok(())
}

/// Keeps its message from being finished for as long as the release is bad.
#[idempotent(key = "id", consumer = "latecomer", retain = "forever")]
async fn linger(
    tx: &mut Tx<Db>,
    id: MessageId,
    State(release): State<Release>,
    #[effect(via = PROVIDER, call = while_bad(&release, key))] waited: u8,
) -> anyhow::Result<()> {
    note(tx, format!("waited {waited}")).await
}

async fn while_bad(release: &Release, key: &EffectKey) -> Result<u8, Failed> {
    while release.is_bad.load(SeqCst) {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    release.call("wait", key).await
}

#[tokio::test]
async fn p16_an_event_follows_the_handler_that_published_it_and_an_ignored_one_says_so() {
    let shop = Shop::new().await;
    shop.release.is_bad.store(true, SeqCst);
    let service = shop.keeping().on("paid", announce).on("paid", linger);
    shop.run(service.ignore("announced"), async || {
        shop.send("paid", ["7/paid"], "").await;
        let event = "idem_inbox WHERE topic = 'announced'";
        until("the event", async || shop.count(event).await == 1).await;
        shop.now().await;
        shop.release.is_bad.store(false, SeqCst);
        shop.drain().await;
    })
    .await;

    let trace = shop.idem("trace 7").await.done();
    let published = trace.find("announcer").unwrap();
    assert!(published < trace.find("announced was sent").unwrap(), "{trace}");
    has(&trace, &["announced was ignored"]);
    console_shows(&shop, "7", &["announcer", "announced", "was ignored"]).await;
}

#[tokio::test]
async fn p16_a_trace_finds_a_delayed_message_by_its_key_among_thousands_of_newer_ones() {
    let shop = Shop::new().await;
    shop.run(shop.service(), async || {}).await;
    let timer = |number: u32| {
        let event = Event::new("timeout", &()).key(format!("order-{number}"));
        (format!("timer-{number}"), event.delay(DAY))
    };
    let inbox = Inbox::new(&shop.pool, "shop");
    let mut tx = idem::begin(&shop.pool).await.unwrap();
    inbox.send_all(&mut tx, (0..=10_000).map(timer)).await.unwrap();
    tx.commit().await.unwrap();

    has(&shop.idem("trace order-0").await.done(), &["timer-0", "(delayed)"]);
    console_shows(&shop, "order-0", &["timer-0"]).await;
}
