//! A second program, or a copy of the database, meets the owner's handlers and outbox.

use idem::outbox::{Filter, State};
use idem::replicas::Address;
use idem::{Event, Outbox};
use idem_tests::consuming::until;

use crate::assert_has;
use crate::shop::{AFTER, BEFORE, Shop};

/// Starts a second service with its own queue and a handler `mail`, and gives both services orders with the same ids.
async fn second_mail_service(namespace: &str) -> String {
    let mut shop = Shop::new("mail").await;
    let _first = shop.start(BEFORE);
    shop.deliver(0..20).await;
    let second = shop.set("NAMESPACE", namespace).set("QUEUE", "leads");
    let second = second.try_start(AFTER);
    if !second.is_refused() {
        shop.deliver(0..20).await;
        assert_eq!(
            shop.number("SELECT count(*) FROM done").await,
            40,
            "mails that were sent"
        );
    }
    second.said
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_a_service_in_another_namespace_is_refused_if_it_reuses_a_consumer_name() {
    let said = second_mail_service("crm").await;
    assert_has(
        &said,
        &[
            "`mail` belongs to the namespace `production`",
            "own schema",
            "idem adopt crm",
        ],
    );
    assert!(!said.contains("idem accept"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_a_second_program_with_the_same_consumer_and_namespace_is_refused() {
    let said = second_mail_service("production").await;
    assert_has(&said, &["another program in this namespace has a handler `mail` too"]);
}

/// Lets a stranger with these routes try to relay beside production, which then publishes 40 events.
async fn second_relay(routes: &str, build: &str) -> String {
    let mut shop = Shop::new("announce").await;
    let _production = shop.set("PUBLISH_TO", "production-events").start(BEFORE);
    shop.set("NAMESPACE", "stranger")
        .set("CONSUMER", "own")
        .set("QUEUE", "own");
    let stranger = shop
        .set("ROUTES", routes)
        .set("PUBLISH_TO", "other-events")
        .try_start(build);
    // Relays share the keys once each has seen the other's lease.
    until("the relays' shares", async || {
        let relays = "SELECT count(DISTINCT owner) FROM idem_leases WHERE name LIKE '%outbox%' AND owner <> 0";
        stranger.is_refused() || shop.number(relays).await == 2
    })
    .await;
    shop.send_to("orders", 0..40).await;
    let events = "SELECT count(*) FROM idem_inbox WHERE queue LIKE '%-events'";
    until("the events", async || shop.number(events).await >= 40).await;
    let taken = "SELECT count(*) FROM idem_inbox WHERE queue = 'other-events'";
    assert_eq!(shop.number(taken).await, 0, "events that the stranger has taken");
    stranger.said
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_a_second_service_is_refused_if_it_would_relay_the_same_outbox_to_another_broker() {
    let said = second_relay("publish", AFTER).await;
    assert_has(&said, &["refused", "the outbox belongs to the namespace `production`"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_a_process_in_another_namespace_is_refused_before_it_can_take_outbox_events() {
    let said = second_relay("announce", BEFORE).await;
    assert_has(
        &said,
        &["refused", "the outbox belongs to", "the handler `announce` belongs to"],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_two_services_with_different_handlers_can_share_a_database() {
    let mut shop = Shop::new("mail").await;
    let _first = shop.start(BEFORE);
    shop.deliver(0..10).await;
    shop.set("NAMESPACE", "crm")
        .set("CONSUMER", "leads")
        .set("QUEUE", "leads");
    let second = shop.set("ROUTES", "track").start(AFTER);
    assert!(
        !second.said.contains("[declaration]") && !second.said.contains("[owner]"),
        "{}",
        second.said
    );
    shop.deliver(0..10).await;
    shop.assert_once("mail", 10).await;
    shop.assert_once("track", 10).await;
}

/// After the adoption, none of production's unfinished work is repeated.
#[tokio::test(flavor = "multi_thread")]
async fn p21_a_clone_of_the_production_database_is_refused_until_it_is_adopted() {
    let mut shop = Shop::new("effect-name").await;
    let production = shop.set("PUBLISH_TO", "events").start(BEFORE);
    shop.leave_unfinished(0..1).await;
    let objection = shop.actions().plan_adoption("staging", None).await.unwrap_err();
    assert_has(&objection.to_string(), &["a process of `production` is running"]);
    // Without its processes, the database is what a copy of it would be.
    production.stop();
    shop.end_outage().await;
    let mut tx = idem::begin(&shop.pool).await.unwrap();
    idem::publish(&mut tx, Event::new("copied", &())).await.unwrap();
    tx.commit().await.unwrap();

    let staging = shop.set("NAMESPACE", "staging").try_start(BEFORE);
    if !staging.is_refused() {
        until("the call", async || shop.number("SELECT count(*) FROM done").await == 1).await;
    }
    shop.assert_once("charge", 1).await;
    assert_has(&staging.said, &["refused", "idem adopt staging --from production"]);

    let plan = shop.actions().plan_adoption("staging", None).await.unwrap();
    shop.actions().apply_adoption(&plan).await.unwrap();
    // A stop lets running deliveries finish, and flushes the outbox.
    shop.start(BEFORE).stop();
    shop.assert_once("charge", 1).await;
    let dead = Outbox::new(&shop.pool)
        .list(&Filter::all().state(State::Dead), 10)
        .await;
    assert_eq!(dead.unwrap().len(), 1);
    let pauses = idem::replicas::Replicas::read(&shop.pool).await.unwrap().pauses;
    let address = Address::new("staging", "orders", "idem_inbox orders");
    let addresses: Vec<_> = pauses.iter().map(|pause| &pause.address).collect();
    assert_eq!(addresses, [&address]);

    shop.execute("DELETE FROM idem_inbox").await;
    shop.actions().resume(&address, None).await.unwrap();
    let _staging = shop.start(BEFORE);
    shop.send_to("orders", 1..2).await;
    until("staging's own order", async || {
        shop.number("SELECT count(*) FROM done").await == 1
    })
    .await;
    assert_has(
        &shop.set("NAMESPACE", "production").try_start(BEFORE).said,
        &["refused"],
    );
}
