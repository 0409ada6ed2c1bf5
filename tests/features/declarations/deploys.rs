//! One build replaces another. Each test counts the work first, so that it shows the damage if a refusal is missing.

use std::time::Duration;

use idem::Pruner;
use idem::declarations::Records;
use idem::replicas::Address;
use idem::retention::Windows;
use idem_tests::consuming::until;

use crate::assert_has;
use crate::shop::{AFTER, BEFORE, Shop};

const DAY: Duration = Duration::from_hours(24);

/// Starts a new replica beside two old ones, and sends 60 orders, each once. Returns what the new one has said.
async fn rolling_deploy(shop: &Shop) -> String {
    let _old = [shop.start(BEFORE), shop.start(BEFORE)];
    shop.deliver(0..30).await;
    let new = shop.try_start(AFTER);
    shop.deliver(30..60).await;
    new.said
}

/// Replaces the old build, or goes back to it if the new one is refused, and delivers 20 orders again.
async fn deploy_and_redeliver(shop: &Shop) -> String {
    let old = shop.start(BEFORE);
    shop.deliver(0..20).await;
    old.stop();
    let new = shop.try_start(AFTER);
    let _old = new.is_refused().then(|| shop.start(BEFORE));
    shop.deliver(0..20).await;
    new.said
}

/// Deploys while one order is charged, but not processed. The consumer has no claim at that time.
async fn deploy_with_an_unfinished_call(routes: &str) -> String {
    let shop = Shop::new(routes).await;
    let old = shop.start(BEFORE);
    shop.leave_unfinished(0..1).await;
    old.stop();
    shop.end_outage().await;
    let new = shop.try_start(AFTER);
    let _old = new.is_refused().then(|| shop.start(BEFORE));
    shop.settle().await;
    shop.assert_once("charge", 1).await;
    shop.assert_once("pay", 1).await;
    new.said
}

/// Otherwise mails would be sent twice.
#[tokio::test(flavor = "multi_thread")]
async fn p21_splitting_a_handler_in_two_is_refused_at_startup() {
    let shop = Shop::new("split").await;
    let said = rolling_deploy(&shop).await;
    shop.assert_once("mail", 60).await;
    assert_has(
        &said,
        &[
            "refused",
            "`receipt` is new, and the body of `book`",
            "publish an event",
        ],
    );
}

/// Otherwise cards would be charged twice.
#[tokio::test(flavor = "multi_thread")]
async fn p21_moving_an_external_call_into_a_new_handler_is_refused_at_startup() {
    let shop = Shop::new("split-effect").await;
    let said = rolling_deploy(&shop).await;
    shop.assert_once("charge", 60).await;
    assert_has(&said, &["refused", "`card` is new, and the body of `bill`"]);
}

/// Otherwise orders would be shipped twice.
#[tokio::test(flavor = "multi_thread")]
async fn p21_merging_two_handlers_is_refused_at_startup() {
    let shop = Shop::new("merge").await;
    let said = rolling_deploy(&shop).await;
    shop.assert_once("ship", 60).await;
    assert_has(&said, &["refused", "`ship` has gone, and the body of `reserve`"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_renaming_a_handlers_function_and_consumer_is_refused_at_startup() {
    let shop = Shop::new("rename").await;
    let said = rolling_deploy(&shop).await;
    shop.assert_once("invoice", 60).await;
    assert_has(
        &said,
        &[
            "refused",
            "`invoices` is new, and `invoice` no longer",
            "give it the old `consumer`",
        ],
    );
}

/// Otherwise redeliveries would be processed again.
#[tokio::test(flavor = "multi_thread")]
async fn p21_changing_a_handlers_consumer_name_is_refused_at_startup() {
    let shop = Shop::new("consumer").await;
    let said = deploy_and_redeliver(&shop).await;
    shop.assert_once("audit", 20).await;
    assert_has(&said, &["refused", "`audit-log` is new"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_changing_the_key_is_refused_with_an_error_that_shows_both_declarations() {
    let shop = Shop::new("key").await;
    let said = deploy_and_redeliver(&shop).await;
    shop.assert_once("credit", 20).await;
    assert_has(
        &said,
        &[
            "refused",
            "credit(key = Json.id)",
            "credit(key = Json.number)",
            "rollback",
        ],
    );
}

/// Otherwise redeliveries would be processed again.
#[tokio::test(flavor = "multi_thread")]
async fn p21_changing_the_message_id_source_is_refused_at_startup() {
    let shop = Shop::new("id").await;
    let said = deploy_and_redeliver(&shop).await;
    shop.assert_once("count", 20).await;
    assert_has(&said, &["refused", "another `Id`", "id event", "id field:/number"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_changing_the_key_is_refused_while_an_external_call_is_unfinished() {
    let said = deploy_with_an_unfinished_call("effect-key").await;
    assert_has(&said, &["refused", "another `key`", "with unsettled effects"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_changing_the_provider_is_refused_while_an_external_call_is_unfinished() {
    let said = deploy_with_an_unfinished_call("provider").await;
    assert_has(&said, &["refused", "via STRIPE keyed(1d)", "via ADYEN keyed(1d)"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_renaming_an_external_call_marked_no_ledger_is_refused_at_startup() {
    let said = deploy_with_an_unfinished_call("effect-name").await;
    assert_has(
        &said,
        &["refused", "the effect `payment` in place of `charge`", "name = "],
    );
}

/// Processes 20 orders under `retain = "90d"`, and makes 10 of them 40 days old, and 5 of those 100 days old.
async fn shop_with_old_claims() -> Shop {
    let shop = Shop::new("retain").await;
    let old = shop.start(BEFORE);
    shop.deliver(0..20).await;
    old.stop();
    shop.execute(
        "UPDATE processed_messages SET processed_at = now() - interval '40 days' WHERE message_id::int < 10; \
         UPDATE processed_messages SET processed_at = now() - interval '100 days' WHERE message_id::int < 5",
    )
    .await;
    shop
}

const CLAIMS: &str = "SELECT count(*) FROM processed_messages";

#[tokio::test(flavor = "multi_thread")]
async fn p21_a_shortened_retention_window_is_not_used_for_pruning_until_it_is_accepted() {
    let mut shop = shop_with_old_claims().await;
    let canary = shop.start(AFTER);
    // The oldest claims show that the pruner has run.
    until("the pruner", async || shop.number(CLAIMS).await < 20).await;
    shop.deliver(5..20).await;
    shop.assert_once("archive", 20).await;
    assert_has(
        &canary.said,
        &["shortens `retain` from 90d to 9d", "the old window stays in force"],
    );

    shop.set("ACCEPT", &canary.change());
    canary.stop();
    let _accepted = shop.start(AFTER);
    until("the shorter window", async || shop.number(CLAIMS).await == 10).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_a_pruners_default_retention_window_does_not_override_a_handlers_longer_window() {
    let shop = shop_with_old_claims().await;
    let windows = Windows::new().default_window(30 * DAY);
    let pruned = Pruner::new(&shop.pool).windows(windows).run_once().await.unwrap();
    assert_eq!(pruned.claims, 5);
}

/// The new name then inherits the pause.
#[tokio::test(flavor = "multi_thread")]
async fn p21_renaming_a_paused_consumer_is_refused_until_the_change_is_accepted() {
    let mut shop = Shop::new("mail").await;
    shop.start(BEFORE).stop();
    let address = Address::new("production", "orders", "idem_inbox orders");
    shop.actions().pause(&address, None, "wrong prices").await.unwrap();
    let new = shop.set("CONSUMER", "purchases").try_start(AFTER);
    assert_has(&new.said, &["refused", "that pause would stop holding"]);

    let _new = shop.set("ACCEPT", &new.change()).start(AFTER);
    let pauses = "SELECT count(*) FROM idem_pauses WHERE consumer = 'purchases' AND reason = 'wrong prices'";
    assert_eq!(shop.number(pauses).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_renaming_a_consumer_or_queue_is_refused_while_messages_wait_in_the_inbox() {
    let mut shop = Shop::new("mail").await;
    let old = shop.start(BEFORE);
    shop.leave_unfinished(0..3).await;
    old.stop();
    shop.end_outage().await;
    for (consumer, queue, build) in [
        ("purchases", "orders", AFTER),
        ("orders", "purchases", BEFORE),
        ("purchases", "purchases", BEFORE),
    ] {
        let new = shop.set("CONSUMER", consumer).set("QUEUE", queue).try_start(build);
        assert_has(&new.said, &["refused", "it has messages in the inbox"]);
    }
    let old = shop.set("CONSUMER", "orders").set("QUEUE", "orders").start(BEFORE);
    shop.settle().await;
    old.stop();
    shop.assert_once("mail", 3).await;
    shop.set("CONSUMER", "purchases").start(AFTER);
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_harmless_changes_deploy_without_warnings() {
    let shop = Shop::new("harmless").await;
    let old = shop.start(BEFORE);
    shop.deliver(0..20).await;
    let new = shop.start(AFTER);
    for word in [
        "[declaration]",
        "[changes]",
        "[owner]",
        "[replicas]",
        "[renamed-consumer]",
    ] {
        assert!(!new.said.contains(word), "{}", new.said);
    }
    old.stop();
    shop.deliver(0..40).await;
    shop.assert_once("label", 40).await;
    shop.assert_once("stock", 40).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_adding_a_handler_is_allowed_with_one_warning_that_it_may_repeat_existing_work() {
    let shop = Shop::new("addition").await;
    let said = rolling_deploy(&shop).await;
    shop.assert_once("mail", 60).await;
    shop.assert_once("track", 30).await;
    assert_eq!(said.matches("[declaration]").count(), 1, "{said}");
    assert_has(&said, &["ready", "publish an event"]);
}

/// All work is done once, also in a rolling deploy.
#[tokio::test(flavor = "multi_thread")]
async fn p21_a_handler_can_be_split_safely_by_publishing_an_event_to_the_new_handler() {
    let mut shop = Shop::new("safe-split").await;
    shop.set("PUBLISH_TO", "orders");
    let old = [shop.start(BEFORE), shop.start(BEFORE)];
    shop.deliver(0..20).await;
    let new = shop.start(AFTER);
    assert!(!new.said.contains("[declaration]"), "{}", new.said);
    shop.deliver(10..60).await;
    for process in old {
        process.stop();
    }
    shop.deliver(0..80).await;
    shop.assert_once("confirm", 80).await;
    shop.assert_once("notify", 80).await;
}

/// Rolling back to the earlier build is allowed too.
#[tokio::test(flavor = "multi_thread")]
async fn p21_an_unsafe_change_starts_without_a_rebuild_once_an_operator_accepts_it() {
    let mut shop = Shop::new("key").await;
    let old = shop.start(BEFORE);
    shop.deliver(0..1).await;
    old.stop();

    let revision = "SELECT max(revision) FROM idem_declarations";
    let before = shop.number(revision).await;
    let checked = shop.set("MODE", "check").try_start(AFTER);
    assert_has(&checked.said, &["refused", "would fail to start"]);
    assert_eq!(shop.number(revision).await, before);

    shop.actions().accept(&[checked.change()]).await.unwrap();
    shop.set("MODE", "").start(AFTER).stop();
    assert_has(&shop.start(BEFORE).said, &["returns to an earlier declaration"]);
    let change = Records::read(&shop.pool).await.unwrap().changes.remove(0);
    assert_eq!(change.accepted_by.as_deref(), Some("a test"));
    assert_has(&change.description, &["another `key`"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_two_processes_that_run_different_handlers_of_one_binary_restart_without_warnings() {
    let mut shop = Shop::new("mail").await;
    let mail = shop.set("PROGRAM", "mail").start(AFTER);
    shop.deliver(0..5).await;
    let track = shop.set("PROGRAM", "track").set("ROUTES", "track").start(AFTER);
    shop.deliver(5..10).await;
    mail.stop();
    track.stop();
    for role in ["mail", "track"] {
        let again = shop.set("PROGRAM", role).set("ROUTES", role).start(AFTER);
        assert!(!again.said.contains("[declaration]"), "{}", again.said);
        again.stop();
    }
    shop.assert_once("mail", 10).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_a_rewrite_of_the_only_handler_needs_one_acceptance_which_also_covers_its_rollback() {
    let mut shop = Shop::new("rename").await;
    let old = shop.start(BEFORE);
    shop.deliver(0..1).await;
    let refused = shop.try_start(AFTER);
    assert_has(&refused.said, &["`invoices` is new", "look like two roles"]);
    assert!(!refused.change().contains(' '), "{}", refused.said);

    let _new = shop.set("ACCEPT", &refused.change()).start(AFTER);
    old.stop();
    shop.actions().dismiss_processes(None).await.unwrap();
    shop.set("ACCEPT", "").start(BEFORE);
}
