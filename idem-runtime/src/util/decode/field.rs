//! Reads one value from a JSON payload, and only checks the syntax of the rest. The rest may hold what a `Value`
//! cannot: huge numbers, lone surrogates, invalid UTF-8, or any depth of nesting.

use std::fmt;

use serde::de::{self, Deserialize as _, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

use crate::util::decode::cause;
use crate::util::decode::headers::Headers;
use crate::util::decode::json::{self, InflateCache};

/// Returns the value at a JSON pointer, as [`Value::pointer`] would find it. If an object repeats a key, the last value
/// counts.
///
/// # Errors
///
/// Returns an explanation if the payload cannot be decoded, or if the field is missing because the payload is an
/// envelope.
pub fn field(payload: &[u8], headers: &Headers, pointer: &str) -> Result<Option<Value>, String> {
    let inflated = InflateCache::default();
    let text = json::text(payload, &inflated)?;
    let steps = pointer.split('/').skip(1);
    let steps: Vec<_> = steps.map(|step| step.replace("~1", "/").replace("~0", "~")).collect();
    let mut parser = serde_json::Deserializer::from_slice(text);
    let found = Path(&steps).deserialize(&mut parser);
    match found.and_then(|found| parser.end().map(|()| found)) {
        Ok(None) => cause::envelope(text).map_or(Ok(None), |envelope| Err(envelope.to_owned())),
        Ok(found) => Ok(found),
        Err(error) => Err(cause::explain(text, headers, &error, "").for_log),
    }
}

/// The remaining segments of a JSON pointer. Deserializing with it yields the value that they lead to.
#[derive(Clone, Copy)]
struct Path<'p>(&'p [String]);

impl<'de> DeserializeSeed<'de> for Path<'_> {
    type Value = Option<Value>;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<Self::Value, D::Error> {
        match self.0.split_first() {
            Some((step, rest)) => parser.deserialize_any(SegmentVisitor(step, Path(rest))),
            None => Value::deserialize(parser).map(Some),
        }
    }
}

/// A visitor that looks for one segment of the pointer, an object key or an array index, and follows the rest of the
/// path from there.
struct SegmentVisitor<'p>(&'p str, Path<'p>);

impl<'de> Visitor<'de> for SegmentVisitor<'_> {
    type Value = Option<Value>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any JSON value")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut found = None;
        while let Some(is_wanted) = map.next_key_seed(IsKey(self.0))? {
            if is_wanted {
                found = map.next_value_seed(self.1)?;
            } else {
                map.next_value::<IgnoredAny>()?;
            }
        }
        Ok(found)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Self::Value, A::Error> {
        let mut found = None;
        // Accept the segment as an array index only if it has no sign and no leading zeros.
        if let Some(index) = self.0.parse().ok().filter(|index: &usize| index.to_string() == self.0) {
            for _ in 0..index {
                if elements.next_element::<IgnoredAny>()?.is_none() {
                    return Ok(None);
                }
            }
            let Some(element) = elements.next_element_seed(self.1)? else {
                return Ok(None);
            };
            found = element;
        }
        IgnoredAny.visit_seq(elements).map(|_| found)
    }

    fn visit_unit<E: de::Error>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_bool<E: de::Error>(self, _: bool) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_i64<E: de::Error>(self, _: i64) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_u64<E: de::Error>(self, _: u64) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_f64<E: de::Error>(self, _: f64) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_str<E: de::Error>(self, _: &str) -> Result<Self::Value, E> {
        Ok(None)
    }
}

/// Tests whether an object key equals this text. It reads the key as bytes, so that a key with invalid Unicode causes
/// no error.
struct IsKey<'p>(&'p str);

impl<'de> DeserializeSeed<'de> for IsKey<'_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<bool, D::Error> {
        parser.deserialize_bytes(self)
    }
}

impl Visitor<'_> for IsKey<'_> {
    type Value = bool;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a key")
    }

    fn visit_bytes<E: de::Error>(self, key: &[u8]) -> Result<bool, E> {
        Ok(key == self.0.as_bytes())
    }
}
