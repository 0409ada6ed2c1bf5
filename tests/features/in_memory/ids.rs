//! Ids and orders in messages that other programs send.

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::{Arc, Mutex};

use idem::DeadLetters;
use idem::error::Marked;
use idem::failures::Filter;
use idem_consume::testing::InMemory;
use idem_consume::{Id, Message, Order};
use idem_tests::consuming::{database, effects, letters};
use serde_json::Value;
use sqlx::Postgres;

use crate::payloads::gzip;
use crate::{consumer, handle, settled};

/// The ids that the closure has seen, and the errors of the letters. Both are sorted.
async fn consume(broker: &InMemory, id: Id) -> (Vec<String>, Vec<String>) {
    let (_database, pool) = database().await;
    let (sender, seen) = std::sync::mpsc::channel();
    let handler = move |message: Message<Postgres>| std::future::ready(sender.send(message.id().to_owned()));
    let run = consumer(broker, id).run(&pool, settled(broker), handler);
    run.await.unwrap();
    let mut ids: Vec<_> = seen.try_iter().collect();
    let mut errors: Vec<_> = letters(&pool)
        .await
        .into_iter()
        .map(|stored| stored.letter.error)
        .collect();
    ids.sort();
    errors.sort();
    (ids, errors)
}

#[track_caller]
fn assert_named(errors: &[String], causes: &[&str]) {
    let is_named = |cause: &&str| errors.iter().any(|error| error.contains(cause));
    assert!(
        errors.len() == causes.len() && causes.iter().all(is_named),
        "{errors:#?}"
    );
}

/// If no id is found, the error names the headers that come close.
#[tokio::test]
async fn the_id_header_is_matched_case_insensitively_unless_that_is_ambiguous() {
    for id in [Id::Event, Id::Header("message-id")] {
        let broker = InMemory::new();
        broker.publish_with("", &[("Message-Id", b"first"), ("Message-Id", b"a")], "");
        broker.publish_with("", &[("message-id", b"b"), ("Message-Id", b"inexact")], "");
        broker.publish_with("", &[("MESSAGE-ID", b"c"), ("Message-Id", b"c")], "");
        broker.publish_with("", &[("MESSAGE-ID", b"one"), ("Message-Id", b"other")], "");
        broker.publish_with("", &[("X-Message_Id", b"similar")], "");
        broker.publish("", r#"{"Type": "Notification", "TopicArn": "arn", "Message": "1"}"#);
        let (ids, errors) = consume(&broker, id).await;
        assert_eq!(ids, ["a", "b", "c"]);
        assert_named(
            &errors,
            &["`MESSAGE-ID` and `Message-Id`", "`X-Message_Id`", "SNS envelope"],
        );
    }
}

/// The first message waits until the third, which has another key, is done. The second must not pass it meanwhile.
#[tokio::test]
async fn the_ordering_key_is_found_despite_header_case_or_gzip_compression() {
    let (_database, pool) = database().await;
    for order in [Order::EventKey, Order::Header("event-key"), Order::Field("/key")] {
        let broker = InMemory::new();
        let done = Arc::new(Mutex::new(Vec::new()));
        broker.publish_with("1", &[("event-key", b"a")], r#"{"key": "a"}"#);
        broker.publish_with("2", &[("Event-Key", b"a")], gzip(r#"{"key": "a"}"#));
        broker.publish_with("3", &[("Event-Key", b"b")], "\u{FEFF}{\"key\": \"b\"}");
        let kept = Arc::clone(&done);
        let handler = move |message: Message<Postgres>| {
            let kept = Arc::clone(&kept);
            async move {
                while message.id() == "1" && kept.lock().unwrap().is_empty() {
                    tokio::time::sleep(std::time::Duration::from_millis(10)).await;
                }
                kept.lock().unwrap().push(message.id().to_owned());
                Ok::<_, Marked>(())
            }
        };
        let consumer = consumer(&broker, Id::Producer).order(order);
        consumer.run(&pool, settled(&broker), handler).await.unwrap();
        assert_eq!(*done.lock().unwrap(), ["3", "1", "2"]);
    }
}

/// Debezium sends such a header for an event without a key. The first message waits until the second is done.
#[tokio::test]
async fn messages_with_an_empty_ordering_key_do_not_wait_for_each_other() {
    let (_database, pool) = database().await;
    let broker = InMemory::new();
    let second = Arc::new(tokio::sync::Notify::new());
    broker.publish_with("1", &[("event-key", b"")], "");
    broker.publish_with("2", &[("event-key", b"")], "");
    let handler = move |message: Message<Postgres>| {
        let second = Arc::clone(&second);
        async move {
            match message.id() {
                "1" => second.notified().await,
                _ => second.notify_one(),
            }
            Ok::<_, Marked>(())
        }
    };
    let consumer = consumer(&broker, Id::Producer).order(Order::EventKey);
    consumer.run(&pool, settled(&broker), handler).await.unwrap();
}

#[tokio::test]
async fn an_id_field_is_read_although_other_fields_have_huge_numbers_bad_text_or_deep_nesting() {
    let broker = InMemory::new();
    let deep = "[".repeat(100_000) + &"]".repeat(100_000);
    let others: [&[u8]; 6] = [
        br#""huge": 1e999"#,
        br#""cut": "\ud83d""#,
        br#""\ud83d": 1"#,
        b"\"name\": \"Zo\xEB\"",
        b"\"Zo\xEB\": 1",
        &format!("\"deep\": {deep}").into_bytes(),
    ];
    for other in others {
        let payload: [&[u8]; 5] = [b"{", other, br#", "order": {"id": "a", "#, other, b"}}"];
        broker.publish("", payload.concat());
    }
    broker.publish("", gzip("\u{FEFF}{\"order\": {\"id\": \"a\"}}"));
    broker.publish("", r#"{"order": {"id": "cut short"}"#);
    broker.publish("", r#"{"order": {"id": "first of two"}} {}"#);
    let (ids, errors) = consume(&broker, Id::Field("/order/id")).await;
    assert_eq!(ids, ["a"; 7]);
    assert_named(&errors, &["EOF", "trailing characters"]);
}

/// Earlier releases parsed the whole payload, and used `Value::pointer`.
#[test]
fn p17_a_json_pointer_finds_the_same_value_as_in_earlier_releases() {
    const KEYS: [&str; 7] = ["a", r"\u0061", "0", "01", "", "a/b", "~1"];
    const STEPS: [&str; 10] = ["a", "0", "1", "01", "+1", "-", "", "a~1b", "~01", "~1"];
    const LEAVES: [&str; 8] = [
        "null",
        "true",
        "-1",
        "-0",
        "1.0",
        "18446744073709551615",
        r#""\u00e9""#,
        r#""b""#,
    ];
    fn value(random: &mut fastrand::Rng, depth: u8) -> String {
        let kind = if depth == 0 { 0 } else { random.u8(..4) };
        let length = random.u8(..6);
        let (open, close) = match kind {
            0 => return random.choice(LEAVES).unwrap().to_owned(),
            1 => ('[', ']'),
            _ => ('{', '}'),
        };
        let part = |_| match kind {
            1 => value(random, depth - 1),
            _ => format!("\"{}\": {}", random.choice(KEYS).unwrap(), value(random, depth - 1)),
        };
        format!("{open}{}{close}", (0..length).map(part).collect::<Vec<_>>().join(","))
    }
    let mut random = fastrand::Rng::with_seed(1);
    let mut found = 0;
    for _ in 0..200 {
        let text = value(&mut random, 2);
        let whole: Value = serde_json::from_str(&text).unwrap();
        for first in STEPS {
            let pointers = STEPS.map(|second| format!("/{first}/{second}"));
            for pointer in pointers.into_iter().chain([format!("/{first}")]) {
                let field = idem::internal::decode::field(text.as_bytes(), &[], &pointer).unwrap();
                assert_eq!(field.as_ref(), whole.pointer(&pointer), "{pointer} in {text}");
                found += usize::from(field.is_some());
            }
        }
    }
    assert!(found > 300, "{found}");
}

#[tokio::test]
async fn p16_an_error_or_panic_in_an_id_closure_makes_the_message_a_dead_letter() {
    fn keeps_its_traits<T: Clone + Eq + Send + Sync + Unpin + UnwindSafe + RefUnwindSafe>(_: &T) {}
    let id = Id::with(|message| match message.payload() {
        b"panic" => panic!("in the closure"),
        b"empty" => Ok(String::new()),
        b"position" => Ok(message.position().ok_or("no position")?.to_owned()),
        _ => {
            let guid = message.header("guid").ok_or("no GUID")?;
            Ok(format!("{:032x}", u128::from_be_bytes(guid.try_into()?)))
        }
    });
    keeps_its_traits(&id);
    assert_eq!(id, id.clone());
    assert_ne!(id, Id::with(|_| Ok(String::new())));

    let broker = InMemory::new();
    for payload in ["panic", "empty", "nothing"] {
        broker.publish("", payload);
    }
    broker.publish_with("", &[("idem-origin-position", b"forged")], "position");
    broker.publish_with("", &[("Guid", &[0xFF; 16])], "");
    let (ids, errors) = consume(&broker, id).await;
    assert_eq!(ids, ["3".to_owned(), "f".repeat(32)]);
    assert_named(
        &errors,
        &[
            "has panicked: in the closure",
            "missing or empty",
            "has failed: no GUID",
        ],
    );
}

#[tokio::test]
async fn a_replay_extracts_the_message_id_again_only_if_the_dead_letter_has_none() {
    for (corrected, expected) in [
        (Id::Header("right"), "header"),
        (Id::Producer, "producer"),
        (Id::Position, "0"),
    ] {
        let (_database, pool) = database().await;
        let broker = InMemory::new();
        broker.publish_with("producer", &[("right", b"header")], "");
        broker.publish_with("other", &[("wrong", b"kept"), ("right", b"other")], "");
        let run = consumer(&broker, Id::Header("wrong")).run(&pool, settled(&broker), handle);
        run.await.unwrap();

        let table = DeadLetters::new(&pool);
        for (id, counts) in [(Id::Header("still-wrong"), (1, 1)), (corrected, (1, 0))] {
            for letter in table.list(&Filter::all(), 10).await.unwrap() {
                assert!(table.replay_corrected(letter.id, b"\"Pay\"").await.unwrap());
            }
            let replay = async |letter| handle(Message::of_letter_with(&letter, &id)?).await;
            let replays = DeadLetters::worker(&pool)
                .on("billing", replay)
                .run_once()
                .await
                .unwrap();
            assert_eq!((replays.done, replays.failed), counts);
        }
        assert_eq!(effects(&pool).await, ["kept", expected]);
    }
}
