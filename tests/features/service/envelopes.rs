//! The id, the order, the route and the payload of a message in an envelope.

use idem_consume::Order;
use idem_consume::service::{Envelope, Headers};
use serde_json::{Value, json};

use super::*;

pub(super) const ALL: [Envelope; 3] = [Envelope::Sns, Envelope::CloudEvents, Envelope::MassTransit];

/// A message of the type `Paid`, whose envelope has this id and time. The header `ce-tag` holds the field `tag`.
pub(super) fn wrap_at(envelope: Envelope, id: &str, time: &str, message: &Value) -> String {
    let tag = &message["tag"];
    let wrapped = match envelope {
        Envelope::Sns => json!({
            "Type": "Notification", "MessageId": id, "Timestamp": time, "TopicArn": "arn:aws:sns:eu-west-1:1:Paid",
            "Message": message.to_string(), "MessageAttributes": {"ce-tag": {"Type": "String", "Value": tag}},
        }),
        Envelope::CloudEvents => json!({
            "specversion": "1.0", "source": "/shop", "id": id, "time": time, "type": "Paid", "data": message, "tag": tag,
        }),
        _ => json!({
            "messageId": id, "sentTime": time, "messageType": ["urn:message:Paid"], "message": message,
            "headers": {"ce-tag": tag},
        }),
    };
    wrapped.to_string()
}

pub(super) fn wrap(envelope: Envelope, id: &str, message: &Value) -> String {
    wrap_at(envelope, id, "2020-01-01T00:00:00Z", message)
}

pub(super) fn gzip(text: &str) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    std::io::Write::write_all(&mut encoder, text.as_bytes()).unwrap();
    encoder.finish().unwrap()
}

#[tokio::test]
async fn p18_the_message_id_can_be_read_from_the_message_inside_an_envelope() {
    let with = Id::with(|message| Ok(message.json::<Value>()?["tag"].as_str().ok_or("no tag")?.to_owned()));
    for envelope in ALL {
        let test = Test::new().await;
        for (id, tag) in [
            (Id::Field("/payment"), "a"),
            (Id::Header("ce-tag"), "b"),
            (with.clone(), "c"),
        ] {
            for copy in ["first", "second"] {
                test.send("queue", "", &wrap(envelope, copy, &json!({"payment": tag, "tag": tag})));
            }
            // A null must not become the id "null".
            test.send("queue", "", &wrap(envelope, "third", &json!({})));
            test.settle(test.consumer_by(id).on("Paid", bill).envelope(envelope))
                .await;
            test.forget_declarations().await;
        }
        assert_eq!(test.effects().await, ["bill a", "bill b", "bill c"], "{envelope:?}");
        assert_eq!(test.letters().await.len(), 3);
    }
}

#[tokio::test]
async fn p17_a_message_whose_envelope_lacks_the_id_field_is_dead_lettered_even_if_its_payload_has_it() {
    let test = Test::new().await;
    let inner = json!({"id": "x", "MessageId": "x", "messageId": "x"});
    for (envelope, pointer) in ALL.into_iter().zip(["/MessageId", "/id", "/messageId"]) {
        test.send("queue", "", &wrap(envelope, pointer, &inner));
        // Without the envelope's id, the field of that name inside it is no substitute.
        test.send("queue", "", &wrap(envelope, "", &inner));
        test.settle(test.consumer_by(Id::Field(pointer)).on("Paid", bill).envelope(envelope))
            .await;
        test.forget_declarations().await;
    }
    assert_eq!(test.effects().await, ["bill /MessageId", "bill /id", "bill /messageId"]);
    assert_eq!(test.letters().await.len(), 3);
}

#[tokio::test]
async fn p18_after_the_id_setting_is_fixed_a_replayed_dead_letter_and_its_redelivery_apply_once() {
    let test = Test::new().await;
    let routes = |pointer| {
        test.consumer_by(Id::Field(pointer))
            .on("Paid", bill)
            .envelope(Envelope::Sns)
    };
    for id in ["a", "b"] {
        test.send("queue", "", &wrap(Envelope::Sns, "1", &json!({"id": id})));
    }
    test.settle(routes("/wrong")).await;
    test.replay_all().await;
    test.send("queue", "", &wrap(Envelope::Sns, "2", &json!({"id": "a"})));
    test.settle(routes("/id")).await;
    assert_eq!(test.sorted_effects().await, ["bill a", "bill b"]);
    assert_eq!(test.letters().await, [""; 0]);
}

#[tokio::test]
async fn a_gzip_compressed_envelope_is_unwrapped_for_the_handler() {
    let test = Test::new().await;
    let message = json!({"id": "a", "text": "x".repeat(1000)});
    test.broker.publish("", gzip(&wrap(Envelope::Sns, "1", &message)));
    test.settle(
        test.consumer_by(Id::Field("/id"))
            .on("Paid", echo)
            .envelope(Envelope::Sns),
    )
    .await;
    assert_eq!(test.effects().await, [format!("a {message}")]);
}

/// Sends the messages 1 and 2 with one key, and 3 with another.
fn send_two_keys(test: &Test, envelope: Envelope) {
    for (id, key) in [("1", "x"), ("2", "x"), ("3", "y")] {
        test.send("queue", id, &wrap(envelope, id, &json!({"id": key, "tag": key})));
    }
}

#[tokio::test]
async fn p18_the_ordering_key_is_found_inside_the_envelope() {
    let inside = ALL.into_iter().flat_map(|envelope| {
        let orders = [
            Order::Field("/id"),
            Order::Header("ce-tag"),
            super::tagged::by_field("id"),
        ];
        orders.map(|order| (envelope, order))
    });
    for (envelope, order) in inside.chain([(Envelope::CloudEvents, Order::Field("/data/id"))]) {
        let test = Test::new().await;
        test.script.fail("bill 1", Fault::Later);
        send_two_keys(&test, envelope);
        let running = Running::start(test.service(test.consumer().order(order).on("#", bill).envelope(envelope)));
        until("the other key", async || test.script.count("bill 3") > 0).await;
        running.stop().await;
        assert_eq!(test.effects().await, ["bill 3"], "{envelope:?}");
    }
}

#[tokio::test]
async fn p18_replays_are_ordered_by_the_key_inside_the_envelope() {
    let test = Test::new().await;
    let routes = |order, pattern| test.consumer().order(order).on(pattern, bill).envelope(Envelope::Sns);
    send_two_keys(&test, Envelope::Sns);
    test.settle(routes(Order::Key, "Other")).await;
    test.script.fail("bill 1", Fault::Special);
    test.replay_all().await;
    let running = Running::start(test.service(routes(Order::Field("/id"), "Paid")));
    until("the other key", async || !test.effects().await.is_empty()).await;
    test.script.mend("bill 1");
    until("all replays", async || test.effects().await.len() == 3).await;
    assert_eq!(test.effects().await, ["bill 3", "bill 1", "bill 2"]);
    running.stop().await;
}

#[idempotent(key = "id", consumer = "events", attempts = 3, retain = "forever")]
async fn show(
    tx: &mut PgConnection,
    MessageId(id): MessageId,
    headers: Headers,
    Bytes(data): Bytes,
) -> anyhow::Result<()> {
    let subject = headers.get("ce-subject").unwrap_or(b"-").escape_ascii();
    write(tx, &format!("{id}: {subject} {}", String::from_utf8(data)?)).await
}

fn structured(members: &str) -> String {
    format!(r#"{{"specversion":"1.0","source":"/shop","id":"1","type":"Paid",{members}}}"#)
}

/// Sends headers that are written as `NAME=VALUE,…`.
pub(super) fn send_with(test: &Test, id: &str, headers: &str, payload: &str) {
    let headers = headers.split(',').filter_map(|header| header.split_once('='));
    let headers: Vec<_> = headers.map(|(name, value)| (name, value.as_bytes())).collect();
    test.broker.publish_to("queue", id, &headers, payload);
}

#[tokio::test]
async fn p18_cloud_events_are_decoded_in_every_mode_of_the_specification() {
    let test = Test::new().await;
    let typed = |format: &str| structured(&format!(r#""datacontenttype":"{format}","data":"7""#));
    let both = "Content-Type=Application/CloudEvents+JSON; charset=UTF-8,ce_type=Stale";
    let cases = [
        ("both modes", both, structured(r#""data":7"#), "- 7"),
        ("kafka", "ce_type=Paid,ce_subject=s%20", "7".into(), "s%20 7"),
        ("amqp", "cloudEvents:type=Paid,cloudEvents:subject=s", "7".into(), "s 7"),
        ("mqtt", "specversion=1.0,type=Paid,subject=s", "7".into(), "s 7"),
        (
            "null attribute",
            "",
            structured(r#""subject":null,"data":null"#),
            "- null",
        ),
        (
            "null data",
            "",
            structured(r#""data":null,"data_base64":"Nw==""#),
            "- 7",
        ),
        ("null base64", "", structured(r#""data_base64":null"#), "- "),
        ("ndjson", "", typed("application/x-ndjson"), "- 7"),
        ("parameter", "", typed("text/plain; profile=json"), "- 7"),
        ("suffix", "", typed("application/vnd.shop+JSON ; v=1"), "- \"7\""),
    ];
    for (id, headers, payload, _) in &cases {
        send_with(&test, id, headers, payload);
    }
    let routes = test.consumer().order(Order::Key).on("Paid", show).on("Stale", bill);
    test.settle(routes.envelope(Envelope::CloudEvents)).await;
    assert_eq!(
        test.effects().await,
        cases.map(|(id, .., shown)| format!("{id}: {shown}"))
    );
}

#[tokio::test]
async fn p18_an_envelope_without_exactly_one_readable_message_reaches_no_handler() {
    let test = Test::new().await;
    send_with(
        &test,
        "a",
        "content-type=application/cloudevents+avro,ce_type=Paid",
        "avro",
    );
    send_with(&test, "b", "content-type=application/cloudevents-batch+json", "[]");
    test.send("queue", "c", &structured(r#""data":8,"data_base64":"Nw==""#));
    test.settle(test.consumer().on("#", bill).envelope(Envelope::CloudEvents))
        .await;
    let confirmation = wrap(Envelope::Sns, "1", &json!({})).replace("Notification", "SubscriptionConfirmation");
    test.send("queue", "d", &confirmation);
    test.settle(test.consumer().on("#", bill).envelope(Envelope::Sns)).await;
    assert_eq!(test.effects().await, [""; 0]);
    let letters = test.letters().await.join("\n");
    for reason in ["format is not JSON", "a batch", "both `data` and", "not a notification"] {
        assert!(letters.contains(reason), "{letters}");
    }
}

#[tokio::test]
async fn route_wildcards_also_work_next_to_separators_other_than_dots() {
    let test = Test::new().await;
    for kind in [
        "ObjectCreated:Put",
        "ObjectRemoved:Delete",
        "Shop.Contracts:Paid",
        "shop/eu/paid",
    ] {
        test.send(kind, kind, "");
    }
    let routes = test
        .consumer()
        .on("ObjectCreated:*", audit)
        .on("Shop.Contracts:*", bill);
    test.settle(routes.on("shop/#", ship).ignore("#")).await;
    let expected = [
        "audit ObjectCreated:Put",
        "bill Shop.Contracts:Paid",
        "ship shop/eu/paid",
    ];
    assert_eq!(test.sorted_effects().await, expected);
}
