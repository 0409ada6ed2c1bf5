//! Tests of the encoding of stored values.

use std::collections::{BTreeMap, BinaryHeap, HashMap, HashSet};
use std::fmt::Debug;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::*;
use crate::message::value::InvalidValue;

fn through_json<T: Serialize + DeserializeOwned>(value: &T) -> Option<T> {
    let json = serde_json::to_string(value).ok()?;
    serde_json::from_str(&json).ok()
}

/// Asserts that the value is accepted for storing, and comes back unchanged.
#[track_caller]
fn is_stored<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: T) {
    assert_eq!(through_json(&value).as_ref(), Some(&value));
    let stored = value.encode();
    let back = stored.and_then(|json| T::decode(&json));
    assert_eq!(back, Ok(value));
}

/// Asserts that the value is rejected, and that JSON would indeed have changed it.
#[track_caller]
fn is_refused<T: Serialize + DeserializeOwned + Debug>(value: &T) {
    let back = format!("{:?}", through_json(value));
    assert_ne!(back, format!("Some({value:?})"));
    let type_name = std::any::type_name::<T>();
    assert_eq!(
        value.encode(),
        Err(InvalidValue::Altered { type_name }),
        "{value:?} comes back as {back}"
    );
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Small(u8),
    Large(i64),
    Maybe { it: Option<f64> },
    Pair(u8, u8),
    List(Vec<i64>),
    Letter(char),
    Text(String),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Filled {
    #[serde(default = "five", skip_serializing_if = "is_zero")]
    number: i64,
}

fn five() -> i64 {
    5
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "as serde calls it")]
fn is_zero(number: &i64) -> bool {
    *number == 0
}

#[test]
fn p2_a_value_that_json_would_alter_is_rejected() {
    is_refused(&Some(f64::NAN));
    is_refused(&Some(f32::INFINITY));
    is_refused(&vec![Some(1.5), Some(f64::NEG_INFINITY)]);
    is_refused(&BTreeMap::from([("a".to_owned(), Some(f64::NAN))]));
    is_refused(&Untagged::Maybe { it: Some(f64::NAN) });
    is_refused(&Some(None::<u8>));
    is_refused(&(1, Some(())));
    is_refused(&Untagged::Large(7));
    is_refused(&Untagged::List(vec![1, 2]));
    is_refused(&Untagged::Text("a".into()));
    is_refused(&Filled { number: 0 });
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Flat {
    #[serde(flatten)]
    known: Filled,
    #[serde(flatten)]
    others: HashMap<String, Untagged>,
    #[serde(skip_serializing_if = "Option::is_none")]
    left_out: Option<u8>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", content = "of")]
enum Adjacent {
    One,
    Two { a: f32 },
    Three(u8, Option<Box<Adjacent>>),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Internal {
    One,
    Two { a: f64, b: Option<u8> },
}

#[test]
fn p2_values_that_survive_a_json_round_trip_are_accepted() {
    is_stored(());
    is_stored(None::<()>);
    is_stored(Some(-0.0));
    is_stored((f32::MIN_POSITIVE, 9.99_f32, f64::MAX, 1.0_f64));
    is_stored((u128::MAX, i128::MIN, 'ß', String::from("\0")));
    is_stored(Untagged::Small(7));
    is_stored(Untagged::Large(-7));
    is_stored(Untagged::Pair(1, 2));
    is_stored(Untagged::List(vec![1, 2, 3]));
    is_stored(Untagged::Letter('a'));
    is_stored(Untagged::Text("ab".into()));
    is_stored(Filled { number: 7 });
    is_stored(Flat {
        known: Filled { number: 5 },
        others: HashMap::from([
            ("a".to_owned(), Untagged::Small(1)),
            ("b".to_owned(), Untagged::Text("text".into())),
        ]),
        left_out: None,
    });
    is_stored(Adjacent::Three(1, Some(Box::new(Adjacent::Two { a: 9.99 }))));
    is_stored(Adjacent::One);
    is_stored(Internal::Two { a: 0.1, b: None });
    is_stored(Internal::One);
    is_stored(serde_json::json!({"a": [1, -1, 1.5, 1e300, null, "x"], "b": {"c": 18_446_744_073_709_551_615_u64}}));
    is_stored(std::time::Duration::from_nanos(5));
    is_stored(std::net::IpAddr::from([127, 0, 0, 1]));
}

/// The order of these collections is arbitrary, and differs each time they are read.
#[test]
fn p2_a_set_is_accepted_although_its_order_changes_in_a_round_trip() {
    for _ in 0..50 {
        let numbers: HashSet<u32> = (0..100).collect();
        is_stored(numbers.clone());
        is_stored(HashMap::from([(1, numbers)]));
        let heap: BinaryHeap<u32> = (0..100).rev().collect();
        assert!(heap.encode().is_ok());
    }
}

/// Pins down the changes that the check before storing a value cannot detect, which the docs of `Replay` list.
#[test]
fn limit_the_round_trip_check_misses_fields_that_serde_skips_and_variants_with_the_same_json() {
    #[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
    struct Skips {
        #[serde(skip)]
        secret: u8,
    }
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Alike {
        One(u8),
        Other(u8),
    }
    let json = Skips { secret: 7 }.encode().unwrap_or_default();
    assert_eq!(Skips::decode(&json), Ok(Skips { secret: 0 }));
    let json = Alike::Other(7).encode().unwrap_or_default();
    assert_eq!(Alike::decode(&json), Ok(Alike::One(7)));
}
