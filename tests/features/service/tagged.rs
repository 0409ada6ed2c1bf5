//! One stream of a tagged enum: its types come from the payload, and only some of its variants have an ordering key.

use idem_consume::Order;
use idem_consume::inbox::{Inbox, Waiting};
use idem_consume::service::RouteBy;

use super::*;

pub(super) fn by_field(field: &'static str) -> Order {
    Order::with(move |message| {
        let payload: serde_json::Value = message.json()?;
        Ok(payload.get(field).map(|value| match value {
            serde_json::Value::String(text) => text.clone(),
            other => other.to_string(),
        }))
    })
}

fn service(test: &Test) -> Service<Postgres, Script> {
    let service = Service::new(&test.pool, "tests").tenant(&Tenant::new(test.fixture.name()).unwrap());
    let service = service.waive("durability").waive("in-memory");
    service.state(test.script.clone())
}

#[tokio::test]
async fn a_services_by_applies_to_a_brokers_messages_but_not_to_jobs_and_events() {
    const TAGGED: &str = r#"{"type": "Paid"}"#;
    let test = Test::new().await;
    test.send("shipped", "tagged", TAGGED);
    test.send("shipped", "untagged", "{}");
    let name = ("event-name", &b"shipped"[..]);
    test.broker.publish_to("events", "event", &[name], TAGGED);
    let inbox = Inbox::new(&test.pool, "tests");
    inbox.migrate().await.unwrap();
    let mut tx = idem::begin(&test.pool).await.unwrap();
    let job = Event::bytes("shipped", "application/json", TAGGED);
    inbox.send(&mut tx, "job", job).await.unwrap();
    tx.commit().await.unwrap();

    // The order of the calls does not matter.
    let service = service(&test)
        .on("Paid", bill)
        .by(RouteBy::Field("/type"))
        .broker(test.broker.clone(), Id::Producer)
        .on("shipped", ship);
    let running = Running::start(service);
    test.broker.settled().await;
    until("the job", async || test.script.count("ship job") > 0).await;
    running.stop().await;

    assert_eq!(test.sorted_effects().await, ["bill tagged", "ship event", "ship job"]);
    let letters = test.letters().await;
    assert!(letters.len() == 1 && letters[0].contains("has no type"), "{letters:?}");
}

#[tokio::test]
async fn a_services_by_is_refused_if_it_can_only_be_meant_for_a_router() {
    let test = Test::new().await;
    let service = test.service(test.consumer().on("Paid", bill));
    let refusal = refusal(service.by(RouteBy::Field("/type"))).await;
    assert!(refusal.contains("call `by` on the router"), "{refusal}");
}

#[tokio::test]
async fn the_messages_for_which_the_closure_fails_keep_their_order_and_cause_a_warning() {
    let test = Test::new().await;
    test.script.fail("bill first", Fault::Later);
    test.send("shop", "first", "not JSON");
    test.send("shop", "second", "not JSON");

    let consumer = Consumer::new("orders", test.broker.clone(), Id::Producer).order(by_field("order"));
    let running = Running::start(service(&test).broker_with(consumer).on("#", bill));
    test.broker.settled().await;
    let findings = running.monitor.health().findings.join("\n");
    running.stop().await;

    assert_eq!(test.script.count("bill second"), 0);
    assert!(findings.contains("the closure has failed"), "{findings}");
}

#[tokio::test]
async fn a_failing_message_without_an_ordering_key_holds_up_no_other() {
    let test = Test::new().await;
    test.script.fail("bill payout", Fault::Later);
    test.script.fail("bill first", Fault::Later);
    test.send("shop", "payout", "{}");
    test.send("shop", "first", r#"{"order": "o-1"}"#);
    test.send("shop", "second", r#"{"order": "o-1"}"#);
    test.send("shop", "stock", "{}");

    let consumer = Consumer::new("orders", test.broker.clone(), Id::Producer).order(by_field("order"));
    let running = Running::start(service(&test).broker_with(consumer).on("#", bill));
    test.broker.settled().await;
    let findings = running.monitor.health().findings.join("\n");
    running.stop().await;

    assert_eq!(test.effects().await, ["bill stock"]);
    assert!(!findings.contains("[order]"), "{findings}");
}

#[tokio::test]
async fn a_message_that_waits_under_a_field_keeps_its_place_under_a_closure() {
    let test = Test::new().await;
    let run = async |order| {
        let consumer = Consumer::new("orders", test.broker.clone(), Id::Producer);
        let consumer = consumer.order(order).wait_in_inbox(Waiting::new());
        let running = Running::start(service(&test).broker_with(consumer).on("#", bill));
        running.until_healthy().await;
        test.broker.settled().await;
        running.stop().await;
    };
    test.script.fail("bill first", Fault::Later);
    test.send("shop", "first", r#"{"order": 17}"#);
    run(Order::Field("/order")).await;

    test.send("shop", "second", r#"{"order": 17}"#);
    test.send("shop", "other", r#"{"order": 18}"#);
    run(by_field("order")).await;
    assert_eq!(test.effects().await, ["bill other"]);
    assert_eq!(test.script.count("bill second"), 0);
}
