//! Payloads as other programs send them.

use std::io::Write as _;

use flate2::{Compression, write::GzEncoder};
use idem::Received;
use idem::failures::Filter;
use idem_consume::testing::InMemory;
use idem_consume::{Id, Message};
use idem_tests::consuming::{database, letters};
use serde::Deserialize;
use sqlx::Postgres;

use crate::{consumer, settled};

const ORDER: &str = r#"{"id": "o-1", "items": [{"amount": 5}]}"#;

#[derive(Debug, Deserialize, PartialEq)]
struct Order<'a> {
    id: &'a str,
    items: Vec<Item>,
}

#[derive(Debug, Deserialize, PartialEq)]
struct Item {
    amount: u8,
}

pub(crate) fn gzip(bytes: impl AsRef<[u8]>) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes.as_ref()).unwrap();
    encoder.finish().unwrap()
}

fn error(payload: impl Into<Vec<u8>>) -> String {
    let error = Received::new(payload).json::<Order<'_>>().unwrap_err();
    assert!(!error.is_transient());
    error.to_string()
}

#[test]
fn json_with_a_byte_order_mark_or_gzip_decodes_without_changing_the_raw_payload() {
    let marked = format!("\u{FEFF}{ORDER}");
    let (start, end) = ORDER.split_at(9);
    let members = [gzip(start), gzip(end)].concat();
    for payload in [marked.clone().into_bytes(), gzip(ORDER), gzip(&marked), members] {
        let received = Received::new(payload.clone());
        let order: Order<'_> = received.json().unwrap();
        assert_eq!(order, serde_json::from_str(ORDER).unwrap());
        assert_eq!(received.payload(), payload);
    }
}

#[test]
fn a_gzip_payload_that_inflates_beyond_sixteen_mebibytes_is_refused() {
    // The first byte is no JSON, so the parser does not have to read the rest.
    let largest = gzip(vec![b'<'; 1 << 20]).repeat(16);
    assert!(error(largest.clone()).contains("not JSON in UTF-8"));
    assert!(error([largest, gzip(" ")].concat()).contains("more than 16 MiB"));
}

/// The loop keeps a clone of each waiting message, and its bound in bytes only counts the compressed ones.
#[test]
fn clones_of_a_gzip_message_do_not_share_its_decompressed_payload() {
    let kept = Received::new(gzip(ORDER));
    let handed = kept.clone();
    let [first, second] = [&handed, &kept].map(|received| received.json::<Order<'_>>().unwrap().id.as_ptr());
    assert_ne!(first, second);
}

#[test]
fn a_json_decoding_error_names_the_field_at_fault() {
    for (items, expected) in [
        (r#"[{"amount": 1}, {"amount": "2"}]"#, "in the field items[1].amount"),
        (r#"[{"amount": 1e999}]"#, "in the field items[0].amount"),
        ("[{}]", "in the field items[0]"),
    ] {
        let error = error(format!(r#"{{"id": "o-1", "items": {items}}}"#));
        assert!(error.ends_with(expected), "{error}");
    }
    // Letters are grouped by their errors, so one without a path keeps its text.
    assert!(error("{}").ends_with("decoded: missing field `id` at line 1 column 2"));
}

#[tokio::test]
async fn the_dead_letter_of_an_undecodable_payload_names_the_cause_and_keeps_its_bytes() {
    let marked = format!("\u{FEFF}{ORDER}");
    let sns = serde_json::json!({"Type": "Notification", "TopicArn": "arn", "Message": ORDER});
    let mut cases = vec![
        (Vec::new(), "it is empty; have"),
        (gzip(" \r\n"), "it is empty; have"),
        (gzip(ORDER)[..20].to_vec(), "damaged or cut short"),
        ([b"\0\0\0\0\x7B", ORDER.as_bytes()].concat(), "Registry (schema 123)"),
        (b"\0\0\x01\x86\xA1\x06o-1".to_vec(), "Registry (schema 100001)"),
        (sns.to_string().into(), "RawMessageDelivery"),
        (serde_json::to_vec(ORDER).unwrap(), "encode it only once"),
        (b"{\"id\": \"Zo\xEB\"}".to_vec(), "it is not JSON in UTF-8"),
        (b"H4sIAAAAAAAA".to_vec(), "it is not JSON in UTF-8"),
        (
            b"{\n\"id\": \"o-1\", \"rate\": NaN}".to_vec(),
            "it is not JSON in UTF-8",
        ),
        (
            br#"{"id": "o-1", "rate": -Infinity}"#.to_vec(),
            "it is not JSON in UTF-8",
        ),
        (format!("// An order.\n{ORDER}").into(), "it is not JSON in UTF-8"),
        (b"id=o-1".to_vec(), "it is not JSON in UTF-8"),
    ];
    for text in [ORDER, &marked] {
        let encodings: [Vec<u8>; 4] = [
            text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            text.chars().map(u32::from).flat_map(u32::to_le_bytes).collect(),
            text.chars().map(u32::from).flat_map(u32::to_be_bytes).collect(),
        ];
        cases.extend(encodings.map(|payload| (payload, "it is not JSON in UTF-8")));
    }
    for id in [Id::Producer, Id::Field("/id")] {
        let (_database, pool) = database().await;
        let broker = InMemory::new();
        for (payload, _) in &cases {
            broker.publish("m", payload.clone());
        }
        let handler = async |message: Message<Postgres>| message.json::<Order<'_>>().map(drop);
        let run = consumer(&broker, id).run(&pool, settled(&broker), handler);
        run.await.unwrap();
        let letters = letters(&pool).await;
        for (payload, cause) in &cases {
            let letter = letters
                .iter()
                .find(|stored| stored.received.payload() == payload)
                .unwrap();
            assert!(letter.letter.error.contains(cause), "{cause}: {letter:?}");
        }
    }
}

#[tokio::test]
async fn dead_letters_whose_errors_differ_only_in_an_array_index_form_one_group() {
    let (_database, pool) = database().await;
    let broker = InMemory::new();
    broker.publish("a", r#"{"items": [{"amount": -1}]}"#);
    broker.publish("b", r#"{"items": [{"amount": 1}, {"amount": -2}]}"#);
    let handler = async |message: Message<Postgres>| message.json::<Order<'_>>().map(drop);
    let run = consumer(&broker, Id::Producer).run(&pool, settled(&broker), handler);
    run.await.unwrap();
    let groups = idem::DeadLetters::new(&pool).groups(&Filter::all()).await.unwrap();
    assert!(
        groups.len() == 1 && groups[0].error.ends_with("items[?].amount"),
        "{groups:?}"
    );
}
