//! The warning about a handler that takes most new messages for duplicates.

use idem_consume::service::{Envelope, Json};

use super::envelopes::{gzip, wrap, wrap_at};
use super::hazards::assert_has;
use super::*;

const WARNING: &str = "warning [duplicates]";

#[derive(serde::Deserialize)]
struct Order {
    account: String,
}

#[idempotent(key = "order.account", consumer = "by-account", attempts = 3, retain = "forever")]
async fn by_account(tx: &mut PgConnection, order: Json<Order>) -> anyhow::Result<()> {
    write(tx, &order.account).await
}

#[idempotent(
    each = "order in orders",
    key = "order.account",
    consumer = "by-accounts",
    retain = "forever"
)]
async fn by_accounts(tx: &mut PgConnection, orders: Vec<Json<Order>>) -> anyhow::Result<()> {
    for order in orders {
        write(tx, &order.account).await?;
    }
    Ok(())
}

/// Sends 50 different messages, which belong to this many accounts.
fn send_orders(test: &Test, accounts: usize) {
    for number in 0..50 {
        let payload = format!(r#"{{"account": "a{}"}}"#, number % accounts);
        test.send("paid", &format!("m{number}"), &payload);
    }
}

#[tokio::test]
async fn p18_the_service_warns_once_if_most_messages_of_a_handler_have_the_same_key() {
    let test = Test::new().await;
    send_orders(&test, 1);
    let routes = test.consumer().on("#", by_account).on("#", by_accounts).on("#", bill);
    let findings = test.settle(routes).await;
    assert_eq!(test.effects().await.len(), 52);
    assert_eq!(findings.matches(WARNING).count(), 2, "{findings}");
    assert_has(&findings, "`by_account` has skipped most new messages");
    assert_has(&findings, "`by_accounts` has skipped most new messages");
    assert_has(&findings, "`order.account`");
}

#[tokio::test]
async fn the_service_warns_if_most_messages_have_the_same_id() {
    let test = Test::new().await;
    for number in 0..50 {
        test.send("paid", "the-same", &number.to_string());
    }
    assert_has(&test.settle(test.consumer().on("#", bill)).await, WARNING);
}

#[tokio::test]
async fn occasional_resends_by_a_producer_cause_no_duplicates_warning() {
    let test = Test::new().await;
    // Five actions come again under a new id, and then everything comes twice more.
    for _ in 0..3 {
        send_orders(&test, 45);
    }
    let findings = test.settle(test.consumer().on("#", by_account).on("#", bill)).await;
    assert_eq!(test.effects().await.len(), 45 + 50);
    assert!(!findings.contains(WARNING), "{findings}");
}

#[tokio::test]
async fn a_few_resends_right_after_a_restart_cause_no_warning() {
    let test = Test::new().await;
    for _ in 0..2 {
        test.send_all("a", 20);
        let findings = test.settle(test.consumer().on("#", bill)).await;
        assert!(!findings.contains(WARNING), "{findings}");
    }
    assert_eq!(test.effects().await.len(), 20);
}

#[tokio::test]
async fn a_program_that_expects_duplicates_can_waive_the_warning() {
    let test = Test::new().await;
    send_orders(&test, 1);
    let service = test.service(test.consumer().on("#", by_account)).waive("duplicates");
    let monitor = service.monitor();
    service.run_until_settled(&test.broker).await.unwrap();
    assert_eq!(test.effects().await, ["a0"]);
    assert!(!monitor.health().findings.concat().contains(WARNING));
}

/// Returns the findings after four events with one id, whose payloads are these rows.
async fn findings_about_one_id(envelope: Envelope, rows: [u32; 4]) -> String {
    let test = Test::new().await;
    for (second, row) in rows.into_iter().enumerate() {
        let time = format!("2020-01-01T00:00:0{second}Z");
        test.send(
            "queue",
            "",
            &wrap_at(envelope, "snapshot", &time, &serde_json::json!({ "row": row })),
        );
    }
    test.settle(test.consumer_by(Id::Envelope).on("#", bill).envelope(envelope))
        .await
}

#[tokio::test]
async fn p18_three_skipped_cloud_events_with_one_id_and_different_payloads_cause_a_warning_and_nothing_else_does() {
    let findings = findings_about_one_id(Envelope::CloudEvents, [1, 2, 3, 4]).await;
    assert_has(&findings, WARNING);
    assert_has(&findings, "may be lost");

    for (envelope, rows) in [
        (Envelope::CloudEvents, [1, 1, 1, 1]),
        (Envelope::CloudEvents, [1, 2, 2, 2]),
        (Envelope::Sns, [1, 2, 3, 4]),
    ] {
        let findings = findings_about_one_id(envelope, rows).await;
        assert!(!findings.contains(WARNING), "{findings}");
    }
}

#[tokio::test]
async fn p18_compressed_cloud_events_with_one_id_and_different_payloads_cause_the_warning_too() {
    let test = Test::new().await;
    for row in 0..4 {
        let data = serde_json::json!({ "row": row, "text": "x".repeat(1000) });
        let event = wrap(Envelope::CloudEvents, "snapshot", &data);
        test.broker.publish("", gzip(&event));
    }
    let consumer = test.consumer_by(Id::Envelope).on("#", bill);
    assert_has(
        &test.settle(consumer.envelope(Envelope::CloudEvents)).await,
        "may be lost",
    );
}
