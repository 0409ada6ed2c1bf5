//! Tests which contents get the same fingerprint. `tests/integrations/serde_json` also runs these tests with each
//! feature of `serde_json`, because no digest may depend on those features.

pub(crate) mod golden;

use std::collections::{BTreeMap, HashMap};

use serde::Serialize;
use serde_json::{Value, json};

use super::*;

fn bytes(content: impl Serialize) -> Bytes {
    match Digest::compute(&content) {
        Ok(digest) => digest.bytes,
        Err(fault) => panic!("{fault}"),
    }
}

#[track_caller]
fn same(one: impl Serialize, other: impl Serialize) {
    assert_eq!(bytes(one), bytes(other));
}

#[track_caller]
fn other(one: impl Serialize, other: impl Serialize) {
    assert_ne!(bytes(one), bytes(other));
}

#[derive(Serialize)]
struct Money {
    currency: Currency,
    amount: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    note: Option<String>,
    #[serde(skip)]
    _seen: u8,
}

#[derive(Serialize)]
enum Currency {
    Eur,
    Other(String),
    Basket(u8, u8),
    Named { name: char },
}

#[derive(Serialize)]
struct Id(u64);

#[derive(Serialize)]
struct Unit;

fn money(currency: Currency) -> Money {
    Money {
        currency,
        amount: 100,
        note: None,
        _seen: 7,
    }
}

#[test]
fn equal_contents_of_different_types_get_the_same_fingerprint() {
    same(5_u8, 5_i128);
    same(-1_i8, -1_i64);
    same(u64::MAX, u128::from(u64::MAX));
    same(1.5_f32, 1.5_f64);
    same(f32::NAN, -f64::NAN);
    same('ß', "ß");
    same(Id(7), 7);
    same(Some(7), 7);
    same(Some(Some("a")), "a");
    same((1, 2), [1, 2]);
    same(vec![1, 2], [1, 2]);
    same((), Unit);
    same((), None::<u8>);
    same(Box::new("a"), String::from("a"));
    same(money(Currency::Eur), json!({"amount": 100, "currency": "Eur"}));
    same(
        money(Currency::Other("x".into())),
        json!({"currency": {"Other": "x"}, "amount": 100}),
    );
    same(Currency::Basket(1, 2), json!({"Basket": [1, 2]}));
    same(Currency::Named { name: 'a' }, json!({"Named": {"name": "a"}}));
    same(
        json!([1, -1, 1.5, null, "a", true]),
        (1, -1, 1.5, None::<u8>, 'a', true),
    );
    let names = ["one", "two", "three", "four", "five", "six", "seven"];
    let sorted: BTreeMap<_, _> = names.into_iter().zip(0..).collect();
    for _ in 0..20 {
        let hashed: HashMap<_, _> = names.into_iter().zip(0..).collect();
        same(hashed, &sorted);
    }
    same(json!({"b": 1, "a": 2}), json!({"a": 2, "b": 1}));
}

#[test]
fn different_contents_get_different_fingerprints() {
    let contents: Vec<Box<dyn Fn() -> Bytes>> = vec![
        Box::new(|| bytes(None::<u8>)),
        Box::new(|| bytes([()])),
        Box::new(|| bytes(Some(None::<u8>))),
        Box::new(|| bytes(Some(Some(None::<u8>)))),
        Box::new(|| bytes("")),
        Box::new(|| bytes("1")),
        Box::new(|| bytes(1)),
        Box::new(|| bytes(-1)),
        Box::new(|| bytes(1.0)),
        Box::new(|| bytes(0)),
        Box::new(|| bytes(0.0)),
        Box::new(|| bytes(-0.0)),
        Box::new(|| bytes(false)),
        Box::new(|| bytes(true)),
        Box::new(|| bytes(9.99_f32)),
        Box::new(|| bytes(9.99_f64)),
        Box::new(|| bytes(f64::NAN)),
        Box::new(|| bytes(f64::INFINITY)),
        Box::new(|| bytes(f64::NEG_INFINITY)),
        Box::new(|| bytes(u128::MAX)),
        Box::new(|| bytes(u128::MAX - 1)),
        Box::new(|| bytes(i128::MIN)),
        Box::new(|| bytes([0_u8; 0])),
        Box::new(|| bytes([[0_u8; 0]])),
        Box::new(|| bytes(BTreeMap::<u8, u8>::new())),
        Box::new(|| bytes(BTreeMap::from([(1, 2)]))),
        Box::new(|| bytes(BTreeMap::from([("1", 2)]))),
        Box::new(|| bytes(BTreeMap::from([(2, 1)]))),
        Box::new(|| bytes([1, 2])),
        Box::new(|| bytes([2, 1])),
        Box::new(|| bytes([(1, 2)])),
        Box::new(|| bytes(("a", "bc"))),
        Box::new(|| bytes(("ab", "c"))),
        Box::new(|| bytes("abc")),
        Box::new(|| bytes((("a", "b"), "c"))),
        Box::new(|| bytes(("a", ("b", "c")))),
        Box::new(|| bytes(("a", "b", "c"))),
        Box::new(|| bytes(("a", "b", "c", None::<u8>))),
        Box::new(|| bytes([Some(())])),
        Box::new(|| bytes([Some(1), None])),
        Box::new(|| bytes([None, Some(1)])),
        Box::new(|| bytes(Currency::Eur)),
        Box::new(|| bytes(Currency::Other("Eur".into()))),
        Box::new(|| bytes(money(Currency::Eur))),
        // These strings contain the encoding's own tag and length bytes, and must still not collide with other
        // contents.
        Box::new(|| bytes("a\0\u{a}\0\0\0\0\0\0\0\u{1}b")),
        Box::new(|| bytes(("a\0", "b"))),
    ];
    for (index, one) in contents.iter().enumerate() {
        for (place, content) in contents.iter().enumerate() {
            assert_eq!(one() == content(), index == place, "{index} and {place}");
        }
    }
}

/// A pre-serialized `Part` is encoded exactly as its content would be.
#[test]
fn a_part_that_is_serialized_in_advance_is_encoded_like_its_original_value() {
    use crate::message::form::part::Part;
    fn part(content: impl Serialize) -> Part {
        Part {
            form: content.form().unwrap_or_else(|fault| panic!("{fault}")),
            json: content.to_json_value(),
        }
    }
    let both = |Part { form, json }| (form, json);
    let whole = (1, (None::<u8>, "a"), Some(money(Currency::Eur)));
    let parts = (part(1), (part(None::<u8>), part("a")), Some(part(money(Currency::Eur))));
    assert_eq!(both(part(parts)), both(part(whole)));
    assert_eq!(both(part(Some(part(None::<u8>)))), both(part(Some(None::<u8>))));
    let without_json = BTreeMap::from([((1, 2), 3)]);
    assert_eq!(both(part([part(&without_json)])), both(part([&without_json])));
}

/// With its feature `arbitrary_precision`, `serde_json` serializes numbers as text. Their fingerprints must not depend
/// on that.
#[test]
fn json_numbers_get_the_fingerprint_of_the_equal_integer_or_float() {
    let read = |text: &str| -> Value { serde_json::from_str(text).unwrap_or_else(|error| panic!("{text}: {error}")) };
    for (text, float) in [
        ("1.0", 1.0),
        ("1e2", 100.0),
        ("1E+2", 100.0),
        ("9.99", 9.99),
        ("9.990", 9.99),
        ("0.0099900e3", 9.99),
        ("-0", -0.0),
        ("-0.0", -0.0),
        ("0.000", 0.0),
        ("0e9", 0.0),
        ("1.7976931348623157e308", f64::MAX),
        ("5e-324", 5e-324),
        ("20000000000000000000", 2e19),
        ("-20000000000000000000", -2e19),
        ("0.1", 0.1),
        ("0.30000000000000004", 0.1 + 0.2),
    ] {
        same(read(text), float);
    }
    same(read("0"), 0);
    same(read("-5"), -5);
    same(read("18446744073709551615"), u64::MAX);
    same(read("-9223372036854775808"), i64::MIN);
    // Numbers with more digits than a float can hold stay distinct only if `serde_json` has the feature
    // `arbitrary_precision`.
    let is_precise = serde_json::from_str::<Value>("1e400").is_ok();
    let long = "123456789012345678.901";
    assert_eq!(bytes(read(long)) != bytes(read("123456789012345678.902")), is_precise);
    assert_eq!(bytes(read(long)) != bytes(read(long).as_f64()), is_precise);
    if is_precise {
        same(read(long), read("123456789012345678.90100"));
        same(read(long), read("1234567890123456789.01e-1"));
        same(read("1e400"), read("10E399"));
        other(read("1e400"), read("1e401"));
        other(read("1e400"), f64::INFINITY);
        other(read("1e99999999999999999999"), read("1e99999999999999999998"));
    }
}

#[track_caller]
fn compare(content: impl Serialize, stored: &[u8]) -> Comparison {
    let digest = Digest::compute(&content).unwrap_or_else(|fault| panic!("{fault}"));
    digest.compare(stored)
}

#[test]
fn p17_a_stored_fingerprint_can_be_compared_if_it_is_padded_but_not_if_its_encoding_is_unknown() {
    assert_eq!(compare(1, &bytes(1)), Comparison::Same);
    assert_eq!(compare(1, &bytes(2)), Comparison::Different);
    let padded = [&bytes(1)[..], &[0]].concat();
    assert_eq!(compare(1, &padded), Comparison::Same);
    assert_eq!(compare(2, &padded), Comparison::Different);
    let mut later = bytes(1);
    later[0] = FORM + 1;
    for unknown in [&later[..], &[], &bytes(1)[..30], &[FORM; 33]] {
        assert_eq!(compare(1, unknown), Comparison::Unknown);
    }
}

#[test]
fn p17_a_fingerprint_in_the_first_format_is_compared_with_the_hash_of_the_sorted_json() {
    use sha2::{Digest as _, Sha256};
    let stored = Sha256::digest(r#"[{"amount":100,"currency":"Eur"},{"10":null,"9":"a\"b"},1.5]"#);
    let content = |currency| (money(currency), BTreeMap::from([(9, Some("a\"b")), (10, None)]), 1.5);
    assert_eq!(compare(content(Currency::Eur), &stored), Comparison::Same);
    assert_eq!(compare(content(Currency::Basket(1, 2)), &stored), Comparison::Different);
    // Format 1 refused content that JSON cannot express, so such content never matches a fingerprint of that format.
    assert_eq!(compare(BTreeMap::from([((1, 2), 3)]), &stored), Comparison::Different);
    // The old encoding (format 1) hashed a number as `serde_json` prints it, which with `arbitrary_precision` is its
    // original spelling.
    let number: Value = serde_json::from_str("10.50").unwrap_or_default();
    assert_eq!(compare(&number, &Sha256::digest(number.to_string())), Comparison::Same);
}
