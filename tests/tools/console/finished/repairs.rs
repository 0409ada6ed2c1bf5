//! A rerun never makes things worse: it repeats no wrong payload, no correct work and no cancelled deadline.

use std::sync::atomic::Ordering::SeqCst;

use idem::effects::{EffectKey, Failed};
use idem::prelude::*;
use idem_tests::consuming::until;
use serde_json::json;

use super::Db;
use super::shop::{DAY, PROVIDER, Release, Shop, book, has, note, ship};

#[idempotent(key = "id", consumer = "billing", retain = "forever")]
async fn invoice(tx: &mut Tx<Db>, id: MessageId, State(release): State<Release>) -> anyhow::Result<()> {
    let cents = if release.is_bad.load(SeqCst) { 1000 } else { 10 };
    tx.publish(Event::new("invoiced", &cents))?;
    Ok(())
}

#[allow(clippy::unused_async, reason = "it stands in for a client that waits")]
async fn charge_card(release: &Release, _: &EffectKey, cents: u32) -> Result<u32, Failed> {
    release.calls.lock().unwrap().push(("charge", cents.to_string()));
    Ok(cents)
}

#[idempotent(key = "id", consumer = "charges", retain = "30d", redelivery = "1d")]
async fn charge(
    tx: &mut Tx<Db>,
    id: MessageId,
    Json(cents): Json<u32>,
    State(release): State<Release>,
    #[effect(via = PROVIDER, request = cents, call = charge_card(&release, key, *request))] charge: u32,
) -> anyhow::Result<()> {
    note(tx, format!("charged {charge}")).await
}

/// Waits until every event has been sent and processed.
async fn settle(shop: &Shop) {
    let rows = "(SELECT 1 AS one FROM outbox UNION ALL SELECT 1 FROM idem_inbox) AS waiting";
    until("an empty outbox and inbox", async || shop.count(rows).await == 0).await;
}

/// Bills two customers a hundred times too much, deploys the fix, and returns the options for that period.
async fn overcharge(shop: &Shop) -> String {
    shop.release.is_bad.store(true, SeqCst);
    let since = shop.now().await;
    shop.send("used", ["ann/march", "bob/march"], "").await;
    settle(shop).await;
    shop.release.is_bad.store(false, SeqCst);
    format!("--since {since} --until {}", shop.now().await)
}

fn charged(shop: &Shop) -> Vec<String> {
    let calls = shop.release.calls.lock().unwrap();
    calls.iter().map(|(_, cents)| cents.clone()).collect()
}

#[tokio::test]
async fn p13_the_guides_repair_of_a_chain_charges_the_corrected_amounts() {
    const PERIOD: &str = "--since 2026-11-30T09:15 --until 2026-11-30T10:40";
    let guide = include_str!("../../../../guide/src/repairs.md");
    let (_, section) = guide.split_once("## A handler published wrong events").unwrap();
    let commands = section.split("```").nth(1).unwrap().lines();
    let commands = commands.filter_map(|line| line.split("  #").next()?.trim().strip_prefix("idem "));

    let shop = Shop::new().await;
    shop.run(shop.keeping().on("used", invoice).on("invoiced", charge), async || {
        let period = overcharge(&shop).await;
        for command in commands {
            if command.ends_with(" status") {
                settle(&shop).await;
            }
            shop.idem(&command.replace(PERIOD, &format!("{period} --yes")))
                .await
                .done();
        }
        settle(&shop).await;
    })
    .await;
    assert_eq!(charged(&shop), ["1000", "1000", "10", "10"]);
}

#[tokio::test]
async fn p13_a_rerun_refuses_a_message_whose_corrected_payload_was_skipped_or_still_waits() {
    let shop = Shop::new().await;
    shop.run(shop.keeping().on("used", invoice).on("invoiced", charge), async || {
        let period = overcharge(&shop).await;
        let rerun = format!("rerun charges {period} --yes");
        let too_early = shop.idem(&format!("{rerun} --payload latest")).await;

        shop.idem("pause --handler charges").await.done();
        // After a lease, a process either knows of the pause, or starts no call.
        tokio::time::sleep(idem::internal::LEASE).await;
        shop.idem(&format!("rerun billing {period} --yes")).await.done();
        let copies = "idem_inbox WHERE handler = 'charges'";
        until("the corrected events", async || shop.count(copies).await == 2).await;
        shop.idem(&rerun).await.fails(1, &["still waits in the inbox"]);

        shop.idem("resume --handler charges").await.done();
        settle(&shop).await;
        let refused = shop.idem(&rerun).await;
        refused.fails(1, &["2 messages", "different payloads", "--payload latest"]);
        too_early.fails(1, &["no other payload"]);
    })
    .await;
    assert_eq!(shop.applied("").await, ["charged 1000"; 2]);
}

/// An order and its amount.
type Order = (String, u32);

#[idempotent(key = "id", business_key = "order.0", consumer = "payouts", retain = "forever")]
async fn pay_out(tx: &mut Tx<Db>, id: MessageId, Json(order): Json<Order>) -> anyhow::Result<()> {
    note(tx, format!("pay {} {}", order.0, order.1)).await
}

async fn send_order(shop: &Shop, id: &str, cents: u32) {
    let mut tx = idem::begin(&shop.pool).await.unwrap();
    let order = Event::new("sold", &("order-7", cents));
    Inbox::new(&shop.pool, "shop").send(&mut tx, id, order).await.unwrap();
    tx.commit().await.unwrap();
    shop.drain().await;
    shop.now().await;
}

#[tokio::test]
async fn p13_the_operator_picks_the_first_or_the_latest_payload_of_a_claim_even_under_other_ids() {
    for (payload, paid) in [("first", "pay order-7 1000"), ("latest", "pay order-7 10")] {
        let shop = Shop::new().await;
        shop.run(shop.keeping().on("sold", pay_out), async || {
            send_order(&shop, "wrong", 1000).await;
            let rerun = format!("rerun payouts --since 1h --until {} --business --yes", shop.now().await);
            send_order(&shop, "corrected", 10).await;
            // A redelivery does not make the first payload the latest.
            send_order(&shop, "wrong", 1000).await;

            shop.idem(&rerun)
                .await
                .fails(1, &["different payloads", "`wrong` (again as `corrected`)"]);
            let rerun = format!("{rerun} --payload {payload}");
            assert_eq!(shop.json(&rerun).await["queued"], 1);
            shop.drain().await;
            assert_eq!(shop.json(&rerun).await["queued"], 0);
            send_order(&shop, "wrong", 1000).await;
            send_order(&shop, "corrected", 10).await;
        })
        .await;
        assert_eq!(shop.applied("").await, ["pay order-7 1000", paid]);
    }
}

#[tokio::test]
async fn p13_the_console_asks_which_payload_to_rerun() {
    let shop = Shop::new().await;
    let console = shop.console().await;
    shop.run(shop.keeping().on("sold", pay_out), async || {
        send_order(&shop, "wrong", 1000).await;
        send_order(&shop, "corrected", 10).await;
        let timeline = console.get("/message?id=wrong").await;
        let choice = console.get(&timeline.link("Rerun…")).await;
        let latest = choice.has(200, &["different payloads"]).link("The latest payload");
        let form = console.get(&latest).await.form();
        console.post("/message/rerun", &form).await.has(303, &[]);
        shop.drain().await;
        console.get(&latest).await.has(409, &["already been rerun"]);
    })
    .await;
    assert_eq!(shop.applied("").await, ["pay order-7 1000", "pay order-7 10"]);
}

/// Has the version `good` ship `m-1` and `m-2`, and the version `bad` do nothing for `m-3` and `m-4`.
async fn shop_after_a_rolling_deploy() -> Shop {
    let shop = Shop::new().await;
    for (version, ids) in [("good", ["m-1", "m-2"]), ("bad", ["m-3", "m-4"])] {
        shop.release.is_bad.store(version == "bad", SeqCst);
        let service = shop.keeping().on("paid", ship).version(version);
        shop.run(service, async || shop.finish("paid", ids, "Elm St").await)
            .await;
    }
    shop.release.is_bad.store(false, SeqCst);
    shop
}

async fn release_of(shop: &Shop, id: &str) -> String {
    let trace = shop.json(&format!("trace {id}")).await;
    let mut steps = trace["steps"].as_array().unwrap().iter();
    let release = steps.find_map(|step| step["release"].as_str());
    release.unwrap_or_else(|| panic!("{trace}")).to_owned()
}

#[tokio::test]
async fn p13_a_period_with_several_releases_is_only_rerun_for_those_that_are_picked() {
    let shop = shop_after_a_rolling_deploy().await;
    let rerun = format!("rerun shipping --since 1h --until {} --yes", shop.now().await);
    shop.idem(&rerun)
        .await
        .fails(1, &["`bad+", "`good+", "2 messages", "--release"]);

    let bad = release_of(&shop, "m-3").await;
    shop.console().await.get("/message?id=m-3").await.has(200, &[&bad]);
    shop.idem(&format!("{rerun} --release bad")).await.fails(1, &[&bad]);
    shop.run(shop.keeping().on("paid", ship).version("fixed"), async || {
        let answer = shop.json(&format!("{rerun} --release {bad}")).await;
        assert_eq!(answer["left_out"]["other_releases"], 2);
        shop.drain().await;
    })
    .await;
    assert_eq!(shop.applied("").await.len(), 4);

    // The good release's messages are all that is left of the period.
    shop.idem(&rerun).await.fails(1, &["`bad+", "`good+"]);
    assert_eq!(shop.json(&format!("{rerun} --release {bad}")).await["queued"], 0);
    assert_eq!(shop.json(&format!("{rerun} --all-releases")).await["queued"], 2);
}

#[tokio::test]
async fn p17_the_calls_that_were_kept_without_a_release_count_as_one_unknown_release() {
    let shop = shop_after_a_rolling_deploy().await;
    let forget = "UPDATE idem_finished SET source = NULL WHERE outcome = 'processed'";
    shop.execute(&format!("{forget} AND message_id IN ('m-3', 'm-4')"))
        .await;
    let rerun = format!("rerun shipping --since 1h --until {} --dry-run", shop.now().await);
    shop.idem(&rerun).await.fails(1, &["`unknown`", "`good+"]);
    let unknown = shop.json(&format!("{rerun} --release unknown")).await;
    assert_eq!(unknown["messages"].as_array().unwrap().len(), 2);

    shop.execute(forget).await;
    assert_eq!(shop.json(&rerun).await["messages"].as_array().unwrap().len(), 4);
}

#[tokio::test]
async fn p13_single_messages_are_rerun_by_their_ids_once() {
    let shop = shop_after_a_rolling_deploy().await;
    shop.now().await;
    shop.run(shop.keeping().on("paid", ship), async || {
        let rerun = "rerun shipping --id m-2 --id m-3 --id m-9 --yes";
        let answer = shop.json(rerun).await;
        assert_eq!(answer["messages"], json!(["m-2", "m-3"]));
        assert_eq!(answer["left_out"]["not_kept"], 1);
        shop.drain().await;
        shop.now().await;
        assert_eq!(shop.json(rerun).await["queued"], 0);
    })
    .await;
    assert_eq!(shop.applied("").await.len(), 4);
}

#[tokio::test]
async fn p2_the_messages_of_a_rerun_that_is_dropped_are_duplicates_again() {
    let shop = Shop::new().await;
    let service = || shop.keeping().on("paid", book).on("sold", pay_out);
    let send = async || {
        shop.finish("paid", ["7/paid"], "").await;
        send_order(&shop, "sale", 10).await;
    };
    shop.run(service(), send).await;
    let period = format!("--since 1h --until {} --business --yes", shop.now().await);
    for handler in ["books", "payouts"] {
        shop.idem(&format!("rerun {handler} {period}")).await.done();
    }
    assert_eq!(shop.count("processed_messages").await, 0);

    shop.idem("inbox drop --handler books --yes").await.done();
    let console = shop.console().await;
    let form = console.get("/inbox/drop?handler=payouts").await.form();
    console.post("/inbox/drop", &form).await.has(303, &[]);
    assert_eq!(shop.count("processed_messages").await, 3);
    shop.run(service(), send).await;
    assert_eq!(shop.applied("").await, ["book 7/paid", "pay order-7 10"]);

    // The drop has taken the rerun back, so it can be made again.
    assert_eq!(shop.json(&format!("rerun books {period}")).await["queued"], 1);
}

fn deadline(order: &str) -> Event {
    Event::new("expired", &order).key(order).delay(DAY)
}

#[idempotent(key = "id", consumer = "deadlines", retain = "forever")]
pub(super) async fn set_deadline(
    tx: &mut Tx<Db>,
    id: MessageId,
    Json(order): Json<String>,
    State(release): State<Release>,
    inbox: Inbox<Db>,
) -> anyhow::Result<()> {
    if !release.is_bad.load(SeqCst) {
        inbox.send(tx, &format!("expire-{order}"), deadline(&order)).await?;
    }
    Ok(())
}

#[idempotent(key = "id", consumer = "extensions", retain = "forever")]
async fn extend_deadline(
    tx: &mut Tx<Db>,
    id: MessageId,
    Json(order): Json<String>,
    inbox: Inbox<Db>,
) -> anyhow::Result<()> {
    inbox.cancel(tx, &format!("expire-{order}")).await?;
    inbox
        .send_all(tx, [(format!("expire-{order}"), deadline(&order))])
        .await?;
    Ok(())
}

#[idempotent(key = "id", consumer = "payments", retain = "forever")]
pub(super) async fn cancel_deadline(
    tx: &mut Tx<Db>,
    id: MessageId,
    Json(order): Json<String>,
    State(release): State<Release>,
    inbox: Inbox<Db>,
) -> anyhow::Result<()> {
    if !release.is_bad.load(SeqCst) {
        inbox.cancel(tx, &format!("expire-{order}")).await?;
    }
    Ok(())
}

/// Waits until the inbox has only delayed messages.
pub(super) async fn wait_for_due_messages(shop: &Shop) {
    let due = "idem_inbox WHERE state <> 'delayed'";
    until("the due messages", async || shop.count(due).await == 0).await;
    shop.now().await;
}

#[tokio::test]
async fn p19_a_rerun_does_not_send_a_deadline_that_another_message_has_since_cancelled() {
    let shop = Shop::new().await;
    let service = shop
        .keeping()
        .on("placed", set_deadline)
        .on("extended", extend_deadline);
    let service = service.on("paid", cancel_deadline).on("expired", book);
    // Each order has its messages, and whether it ends with a deadline. A bad release does nothing for a type after `missed `.
    let orders = [
        ("paid", &["placed", "paid"][..], 0),
        ("missed-and-paid", &["missed placed", "paid"], 0),
        ("extended-and-paid", &["extended", "paid"], 0),
        ("missed", &["missed placed"], 1),
        ("paid-and-missed", &["paid", "missed placed"], 1),
        ("placed-again", &["placed", "missed paid", "missed placed"], 1),
        ("extended-twice", &["extended", "extended"], 1),
    ];
    shop.run(service, async || {
        for (order, kinds, _) in orders {
            for (number, &kind) in kinds.iter().enumerate() {
                shop.release.is_bad.store(kind.starts_with("missed "), SeqCst);
                let kind = kind.trim_start_matches("missed ");
                shop.send(kind, [format!("{order}/{number}")], order).await;
                wait_for_due_messages(&shop).await;
            }
        }
        shop.release.is_bad.store(false, SeqCst);
        for handler in ["payments", "deadlines", "extensions"] {
            let rerun = format!("rerun {handler} --since 1h --until now --yes");
            has(&shop.idem(&rerun).await.done(), &["queued"]);
            wait_for_due_messages(&shop).await;
        }
        for (order, _, deadlines) in orders {
            let waiting = format!("idem_inbox WHERE message_id = 'expire-{order}'");
            assert_eq!(shop.count(&waiting).await, deadlines, "{order}");
        }

        // A new message's deadline is always sent.
        shop.send("placed", ["paid/again"], "paid").await;
        wait_for_due_messages(&shop).await;
        assert_eq!(shop.count("idem_inbox WHERE message_id = 'expire-paid'").await, 1);
    })
    .await;
}

#[tokio::test]
async fn p19_a_rerun_does_not_cancel_an_id_that_a_later_message_has_cancelled() {
    let shop = Shop::new().await;
    let service = shop.keeping().on("placed", set_deadline).on("paid", cancel_deadline);
    shop.run(service.on("expired", book), async || {
        for (number, kind) in ["paid", "placed", "paid", "placed"].into_iter().enumerate() {
            shop.send(kind, [format!("order/{number}")], "order").await;
            wait_for_due_messages(&shop).await;
            let kept = format!("idem_finished WHERE message_id = 'order/{number}' AND outcome = ''");
            until("the kept message", async || shop.count(&kept).await == 1).await;
            shop.now().await;
        }
        for (handler, id) in [("payments", "order/0"), ("deadlines", "order/1")] {
            assert_eq!(
                shop.json(&format!("rerun {handler} --id {id} --yes")).await["queued"],
                1
            );
            wait_for_due_messages(&shop).await;
            assert_eq!(shop.count("idem_inbox WHERE message_id = 'expire-order'").await, 1);
        }
    })
    .await;
}

/// The guide's recipe: a payment that overtakes its order is retried. So it is kept first, although it runs last.
#[idempotent(key = "id", consumer = "early-payments", retain = "forever")]
async fn cancel_deadline_of_known_order(
    tx: &mut Tx<Db>,
    id: MessageId,
    State(release): State<Release>,
    inbox: Inbox<Db>,
) -> anyhow::Result<()> {
    let order = "SELECT 1 FROM processed_messages WHERE consumer = 'extensions'";
    sqlx::query(order).fetch_one(&mut *tx).await?;
    if !release.is_bad.load(SeqCst) {
        inbox.cancel(tx, "expire-order").await?;
    }
    Ok(())
}

#[tokio::test]
async fn p19_a_rerun_cancels_the_deadline_of_an_order_that_its_message_had_overtaken() {
    let shop = Shop::new().await;
    let service = shop.keeping().on("placed", extend_deadline);
    let service = service.on("paid", cancel_deadline_of_known_order);
    shop.run(service.on("expired", book), async || {
        shop.release.is_bad.store(true, SeqCst);
        shop.send("paid", ["payment"], "order").await;
        let kept = "idem_finished WHERE message_id = 'payment'";
        until("the waiting payment", async || shop.count(kept).await > 0).await;
        shop.now().await;
        shop.send("placed", ["placement"], "order").await;
        let deadline = "idem_inbox WHERE message_id = 'expire-order'";
        until("the deadline", async || shop.count(deadline).await == 1).await;
        let call = "idem_finished WHERE handler = 'early-payments' AND outcome = 'processed'";
        until("the kept call", async || shop.count(call).await == 1).await;
        shop.now().await;

        shop.release.is_bad.store(false, SeqCst);
        assert_eq!(shop.json("rerun early-payments --id payment --yes").await["queued"], 1);
        wait_for_due_messages(&shop).await;
        assert_eq!(shop.count(deadline).await, 0);
    })
    .await;
}

#[idempotent(key = "id", consumer = "shipments", retain = "forever")]
async fn ship_if_in_time(
    tx: &mut Tx<Db>,
    id: MessageId,
    Json(order): Json<String>,
    inbox: Inbox<Db>,
) -> anyhow::Result<()> {
    let was_in_time = inbox.cancel(tx, &format!("expire-{order}")).await?;
    note(tx, format!("{order} {was_in_time}")).await
}

#[tokio::test]
async fn p19_a_cancellation_that_has_stopped_a_reruns_deadline_is_in_time_in_its_own_rerun() {
    let shop = Shop::new().await;
    let service = shop.keeping().on("placed", set_deadline).on("paid", ship_if_in_time);
    shop.run(service.on("expired", book), async || {
        shop.release.is_bad.store(true, SeqCst);
        for kind in ["placed", "paid"] {
            shop.send(kind, [kind], "order").await;
            wait_for_due_messages(&shop).await;
        }
        let calls = "idem_finished WHERE outcome = 'processed'";
        until("the kept calls", async || shop.count(calls).await == 2).await;
        shop.release.is_bad.store(false, SeqCst);
        for rerun in ["rerun deadlines --id placed --yes", "rerun shipments --id paid --yes"] {
            assert_eq!(shop.json(rerun).await["queued"], 1);
            wait_for_due_messages(&shop).await;
        }
        assert_eq!(shop.count("idem_inbox").await, 0);
    })
    .await;
    assert_eq!(shop.applied("").await, ["order false", "order true"]);
}

#[tokio::test]
async fn p19_a_cancellation_that_came_after_its_deadline_stays_too_late_in_a_rerun() {
    let shop = Shop::new().await;
    let service = shop.keeping().on("placed", set_deadline).on("paid", ship_if_in_time);
    shop.run(service.on("expired", book), async || {
        shop.send("placed", ["placed"], "order").await;
        wait_for_due_messages(&shop).await;
        shop.execute("UPDATE idem_inbox SET due_at = 1").await;
        shop.drain().await;
        shop.send("paid", ["paid"], "order").await;
        let calls = "idem_finished WHERE outcome = 'processed'";
        until("the kept calls", async || shop.count(calls).await == 3).await;
        shop.now().await;
        for rerun in ["rerun deadlines --id placed --yes", "rerun shipments --id paid --yes"] {
            assert_eq!(shop.json(rerun).await["queued"], 1);
            wait_for_due_messages(&shop).await;
        }
    })
    .await;
    assert_eq!(shop.applied("order").await, ["order false"; 2]);
}

#[tokio::test]
async fn p13_the_good_release_of_an_earlier_rerun_is_not_taken_for_the_only_one() {
    let shop = shop_after_a_rolling_deploy().await;
    let since = shop.now().await;
    for (version, id) in [("worse", "m-3"), ("fixed", "m-4")] {
        shop.run(shop.keeping().on("paid", ship).version(version), async || {
            shop.idem(&format!("rerun shipping --id {id} --yes")).await.done();
            shop.drain().await;
        })
        .await;
    }

    let rerun = format!("rerun shipping --since {since} --until {} --yes", shop.now().await);
    let worse = release_of(&shop, "m-3").await.replace("bad", "worse");
    assert_eq!(shop.json(&format!("{rerun} --release {worse}")).await["queued"], 1);
    shop.idem(&rerun).await.fails(1, &["`worse+", "`fixed+"]);
}
