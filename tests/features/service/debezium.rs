//! Debezium's CloudEvents, whose id is a position in the database's log. All rows of a snapshot have the same.

use idem_consume::inbox::Waiting;
use idem_consume::service::{Envelope, Json};
use serde_json::{Value, json};

use super::*;

const ID: &str = "name:shop;lsn:33816576;txId:555";

#[idempotent(key = "id", consumer = "rows", retain = "forever")]
async fn copy_row(
    tx: &mut PgConnection,
    MessageId(id): MessageId,
    Json(data): Json<Value>,
    State(script): State<Script>,
) -> anyhow::Result<()> {
    script.perform(tx, format!("row {}", data["row"])).await
}

#[idempotent(
    each = "(MessageId(id), _) in rows",
    key = "id",
    consumer = "row-batches",
    retain = "forever"
)]
async fn copy_rows(tx: &mut PgConnection, rows: Vec<(MessageId, Json<Value>)>) -> anyhow::Result<()> {
    for (_, Json(data)) in rows {
        write(tx, &format!("batch {}", data["row"])).await?;
    }
    Ok(())
}

/// Sends these rows under one id.
fn send_snapshot(test: &Test, source: &str, rows: std::ops::Range<u32>) {
    for row in rows {
        let event = json!({"specversion": "1.0", "source": source, "id": ID, "type": "Row", "data": {"row": row}});
        test.send("queue", "", &event.to_string());
    }
}

fn routes(test: &Test, has_inbox: bool) -> Routes {
    let mut consumer = test.consumer_by(Id::Envelope);
    if has_inbox {
        consumer = consumer.wait_in_inbox(Waiting::new());
    }
    consumer.on("#", copy_row).envelope(Envelope::CloudEvents)
}

#[tokio::test]
async fn p18_each_row_of_a_snapshot_takes_effect_once() {
    let test = Test::new().await;
    for _ in 0..2 {
        send_snapshot(&test, "/debezium/postgresql/shop", 0..6);
        let findings = test.settle(routes(&test, true).on("#", copy_rows)).await;
        assert!(!findings.contains("[duplicates]"), "{findings}");
    }
    let expected = ["batch", "row"].map(|kind| (0..6).map(move |row| format!("{kind} {row}")));
    assert_eq!(
        test.sorted_effects().await,
        expected.into_iter().flatten().collect::<Vec<_>>()
    );
    assert_eq!(test.letters().await, [""; 0]);
}

#[tokio::test]
async fn p17_a_row_that_comes_again_in_other_formatting_is_a_duplicate() {
    let test = Test::new().await;
    let rows = [
        r#"{"row":0,"city":"Köln"}"#,
        r#"{ "city": "K\u00f6ln", "row": 0 }"#,
        r#"{"row":1,"amount":[100000000000000000001]}"#,
        r#"{"amount": [ 100000000000000000001 ], "row": 1}"#,
        // Only a float would take this for the same amount.
        r#"{"row":1,"amount":[100000000000000000002]}"#,
    ];
    for data in rows {
        let attributes =
            format!(r#""specversion":"1.0","source":"/debezium/postgresql/shop","id":"{ID}","type":"Row""#);
        test.send("queue", "", &format!(r#"{{{attributes},"data":{data}}}"#));
    }
    test.settle(routes(&test, true)).await;
    assert_eq!(test.sorted_effects().await, ["row 0", "row 1", "row 1"]);
    assert_eq!(test.letters().await, [""; 0]);
}

#[tokio::test]
async fn p15_a_row_that_has_failed_is_replayed_once_whichever_row_came_first() {
    for (failing, has_inbox) in [("row 0", true), ("row 1", true), ("row 0", false), ("row 1", false)] {
        let test = Test::new().await;
        test.script.fail(failing, Fault::Permanent);
        for row in 0..3 {
            send_snapshot(&test, "/debezium/postgresql/shop", row..row + 1);
            test.settle(routes(&test, has_inbox)).await;
        }
        assert_eq!(test.letters().await.len(), 1, "{failing}");

        test.script.mend(failing);
        test.replay_all().await;
        test.settle(routes(&test, has_inbox)).await;
        assert_eq!(test.sorted_effects().await, ["row 0", "row 1", "row 2"]);
        send_snapshot(&test, "/debezium/postgresql/shop", 0..3);
        test.settle(routes(&test, has_inbox)).await;
        assert_eq!(test.effects().await.len(), 3, "{failing}");
        assert_eq!(test.letters().await, [""; 0]);
    }
}

#[tokio::test]
async fn p15_a_row_that_was_replayed_with_corrected_data_is_a_duplicate_when_it_comes_again() {
    for failing in ["row 0", "row 1"] {
        let test = Test::new().await;
        test.script.fail(failing, Fault::Permanent);
        for row in 0..2 {
            send_snapshot(&test, "/debezium/postgresql/shop", row..row + 1);
            test.settle(routes(&test, true)).await;
        }

        let source = "/debezium/postgresql/shop";
        let event = json!({"specversion": "1.0", "source": source, "id": ID, "type": "Row", "data": {"row": 9}});
        let letters = DeadLetters::new(&test.pool);
        let id = letters.list(&Filter::all(), 1).await.unwrap()[0].id;
        letters
            .replay_corrected(id, event.to_string().as_bytes())
            .await
            .unwrap();
        test.settle(routes(&test, true)).await;

        test.script.mend(failing);
        send_snapshot(&test, source, 0..2);
        test.settle(routes(&test, true)).await;
        let mut expected = vec!["row 0", "row 1", "row 9"];
        expected.retain(|row| *row != failing);
        assert_eq!(test.sorted_effects().await, expected);
        assert_eq!(test.letters().await, [""; 0]);
    }
}

#[tokio::test]
async fn p17_a_claim_without_a_fingerprint_stays_a_duplicate_and_so_does_another_producers_id() {
    let test = Test::new().await;
    send_snapshot(&test, "/debezium/postgresql/shop", 0..1);
    test.settle(routes(&test, true)).await;
    let as_in_older_releases =
        sqlx::raw_sql("UPDATE processed_messages SET message_id = split_part(message_id, '#', 1)");
    as_in_older_releases.execute(&test.pool).await.unwrap();
    send_snapshot(&test, "/debezium/postgresql/shop", 0..3);
    send_snapshot(&test, "/shop", 7..8);
    test.settle(routes(&test, true)).await;
    send_snapshot(&test, "/shop", 8..9);
    test.settle(routes(&test, true)).await;
    assert_eq!(test.sorted_effects().await, ["row 0", "row 7"]);
}

fn send_row(test: &Test, table: &str, data: &Value) {
    let event = json!({
        "specversion": "1.0", "source": "/debezium/postgresql/shop", "id": ID, "type": "Row", "data": data,
        "iodebeziumdb": "shop", "iodebeziumschema": "public", "iodebeziumtable": table,
    });
    test.send("queue", "", &event.to_string());
}

#[tokio::test]
async fn p2_rows_that_come_again_with_another_schema_block_are_duplicates() {
    let test = Test::new().await;
    for version in 1..3 {
        for row in 0..20 {
            send_row(
                &test,
                "orders",
                &json!({"schema": {"version": version}, "payload": {"after": row}}),
            );
        }
        test.settle(routes(&test, true)).await;
    }
    assert_eq!(test.effects().await.len(), 20);
}

#[tokio::test]
async fn p2_equal_rows_of_two_tables_each_take_effect() {
    let test = Test::new().await;
    for table in ["orders", "invoices", "orders"] {
        for row in 0..10 {
            send_row(&test, table, &json!({"row": row}));
        }
    }
    test.settle(routes(&test, true)).await;
    assert_eq!(test.effects().await.len(), 20);
}

#[tokio::test]
async fn p15_each_row_has_attempts_of_its_own() {
    let test = Test::new().await;
    test.script.fail("row 0", Fault::Transient);
    test.script.fail("row 1", Fault::Transient);
    send_snapshot(&test, "/debezium/postgresql/shop", 0..2);
    test.settle(routes(&test, true)).await;
    let letters = DeadLetters::new(&test.pool).list(&Filter::all(), 10).await.unwrap();
    let attempts: Vec<_> = letters.iter().map(|letter| letter.attempts).collect();
    assert_eq!(attempts, [3, 3]);
}

#[tokio::test]
async fn p17_the_claims_of_0_1_9_make_their_rows_duplicates_and_no_others() {
    let test = Test::new().await;
    test.settle(routes(&test, true)).await;
    let id = format!("/debezium/postgresql/shop {ID}");
    let first = idem::Delivery::of("rows", &id).fingerprint("bceda1ee1f372cc6c4283a79e76f86e4");
    let second = idem::Delivery::of("rows", format!("{id}#ffecfd529e4ad5d81f38f1a6702091bf"));
    for delivery in [first, second] {
        let outcome = delivery.once(&test.pool, async |_| anyhow::Ok(())).await;
        assert!(outcome.unwrap().is_processed());
    }
    send_snapshot(&test, "/debezium/postgresql/shop", 0..3);
    test.settle(routes(&test, true)).await;
    assert_eq!(test.sorted_effects().await, ["row 2"]);
}

/// Sends a row as Debezium does with `extension.attributes.enable=false`. `side` is `before` for a deletion.
fn send_row_without_attributes(test: &Test, table: &str, side: &str, row: u32) {
    let field =
        |field| json!({"type": "struct", "fields": [], "name": format!("shop.public.{table}.Value"), "field": field});
    let schema = json!({
        "type": "struct", "fields": [field("before"), field("after")], "name": "io.debezium.connector.postgresql.Data",
    });
    let data = json!({"schema": schema, "payload": {side: {"id": row}}});
    let event =
        json!({"specversion": "1.0", "source": "/debezium/postgresql/shop", "id": ID, "type": "Row", "data": data});
    test.send("queue", "", &event.to_string());
}

#[tokio::test]
async fn p2_equal_rows_of_two_tables_each_take_effect_if_only_their_schemas_name_the_tables() {
    let test = Test::new().await;
    for table in ["orders", "invoices", "orders"] {
        for row in 0..10 {
            send_row_without_attributes(&test, table, if row < 5 { "after" } else { "before" }, row);
        }
    }
    test.settle(routes(&test, true)).await;
    assert_eq!(test.effects().await.len(), 20);
}

#[tokio::test]
async fn p17_a_claim_that_0_2_0_has_made_without_a_table_makes_its_row_a_duplicate_and_no_other() {
    let test = Test::new().await;
    test.settle(routes(&test, true)).await;
    let key = format!("/debezium/postgresql/shop {ID}#59cdced33f04def2f8d0ad17c73434dd");
    let outcome = idem::once(&test.pool, "rows", key, async |_| anyhow::Ok(())).await;
    assert!(outcome.unwrap().is_processed());
    for row in 0..2 {
        send_row_without_attributes(&test, "orders", "after", row);
    }
    test.settle(routes(&test, true)).await;
    assert_eq!(test.effects().await.len(), 1);
}
