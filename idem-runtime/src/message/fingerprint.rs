//! A digest of a message's content, which reveals a key that was reused for other content.

#[cfg(feature = "fingerprint")]
mod of_json;

use crate::message::value::InvalidValue;

/// A stored fingerprint: one byte for the version of the encoding, then the first 240 bits of the SHA-256 of the
/// encoded content.
pub(crate) type Bytes = [u8; 31];

/// A fingerprint as table format 1 stored it: the SHA-256 of the content's JSON. It has no version byte and is
/// recognised by its length, so no later encoding may have 32 bytes.
type OfJson = [u8; 32];

/// A message's fingerprint, computed both as today and as format 1 did, because an existing claim may hold either.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Digest {
    /// The fingerprint in the current encoding, which new claims store.
    pub(crate) bytes: Bytes,
    /// The fingerprint as format 1 computed it, or `None` if JSON cannot express the content. It is computed in
    /// advance, because the content is gone by the time a claim is read, and the current encoding does not determine
    /// the JSON.
    of_json: Option<OfJson>,
}

/// The version byte of the encoding that [`Fingerprint`] describes. A new encoding takes the next number.
const FORM: u8 = 1;

/// The result of comparing a message's content with a stored fingerprint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Comparison {
    Same,
    Different,
    /// The stored fingerprint has an encoding that this release does not know.
    Unknown,
}

impl Digest {
    /// Compares this fingerprint with a stored one, in the encoding that the stored one has.
    pub(crate) fn compare(&self, stored: &[u8]) -> Comparison {
        let is_same = if let Ok(of_json) = OfJson::try_from(stored) {
            // A stored fingerprint of 32 bytes is usually in the old encoding, a hash of JSON. But a MySQL column of
            // type `binary(32)` also pads a current fingerprint to that length, so accept either.
            self.of_json == Some(of_json) || stored.starts_with(&self.bytes)
        } else if stored.len() == self.bytes.len() && stored.first() == Some(&FORM) {
            stored == self.bytes
        } else {
            return Comparison::Unknown;
        };
        if is_same {
            Comparison::Same
        } else {
            Comparison::Different
        }
    }
}

/// Compares a message with an earlier one by the value that the earlier delivery stored. It lets `idem-axum` refine its
/// comparison, while the claim keeps the fingerprint that earlier releases expect.
#[doc(hidden)]
pub trait CompareStored: std::fmt::Debug + Sync + std::panic::RefUnwindSafe {
    /// Whether the message is the same as the one that stored `value`. Return `None` to leave the decision to the
    /// fingerprint.
    fn is_same(&self, value: &[u8]) -> Option<bool>;
}

/// Content that can be compared across deliveries: with the feature `fingerprint`, any `Serialize` type.
///
/// The library hashes its own encoding of the content. That depends only on what the type's `Serialize` writes, not on
/// the features of `serde_json`, the order of a map or the layout of a struct. Two contents are the same
///
/// | | if |
/// |---|---|
/// | integers | they are the same number, whatever their types: `5_u8` is `5_i64`, and `-1_i8` is `-1_i128` |
/// | floats | they have the same bits as an `f64`: `1.5_f32` is `1.5_f64`, but `9.99_f32` is not `9.99_f64`, `0.0` is not `-0.0`, and `1.0` is not the integer `1`. All NaNs are the same |
/// | text | the bytes are the same; a `char` is text, and a number is not the same as its text |
/// | bytes | they are the same. To serde, `Vec<u8>` and `[u8]` are lists of integers, not bytes |
/// | options | both are `None`, or their values are the same. `Some(5)` is `5`, but `Some(None)` is not `None` |
/// | lists, sets, arrays, tuples, tuple structs | they have the same elements in the same order. The order of a `HashSet` is arbitrary: use a `BTreeSet`, or sort it |
/// | maps and structs | they have the same values under the same keys, in any order. The name of a struct does not matter, and skipped fields are left out |
/// | newtype structs | the wrapped values are the same |
/// | enums | their externally tagged forms in serde are the same: a unit variant is its name as text, and every other variant is a map from its name to its content |
/// | unit, unit structs | always; `None` is the same, too |
///
/// All other contents differ: the encoding marks each value's kind, and its length or end, so no two are written alike.
/// Types with a human-readable and a binary representation, such as `Uuid`, are encoded in the human-readable one.
///
/// A number in a `serde_json::Value` counts as the integer or float that it is without the feature
/// `arbitrary_precision`. Two kinds of numbers do depend on that feature, because `serde_json` itself then holds a
/// different number: those with more digits than a float can hold, and those made from an `f32` (`json!(9.99_f32)`;
/// make them from an `f64`). The feature `fingerprint` enables `float_roundtrip` in `serde_json`, so floats are parsed
/// identically in every program.
///
/// What is stored is the version number of these rules, and 240 bits of the encoding's SHA-256. A claim without a
/// fingerprint matches any content. A fingerprint that was stored under other rules is compared by those:
///
/// - One of 32 bytes, from [format](crate::sql::FORMAT) 1, is the SHA-256 of the content's JSON, without blanks and
///   with the keys of objects sorted. That JSON does depend on `arbitrary_precision`, and on how the version of
///   `serde_json` writes floats.
/// - One whose rules this release does not know is [`Error::UnknownFingerprint`](crate::Error::UnknownFingerprint).
#[cfg_attr(
    feature = "fingerprint",
    diagnostic::on_unimplemented(
        message = "`{Self}` cannot be part of a fingerprint",
        label = "the content of a fingerprint must implement `Serialize`",
        note = "name the fields that matter, as in `fingerprint = \"(event.amount, event.currency)\"`, or derive `serde::Serialize` for the type"
    )
)]
#[cfg_attr(
    not(feature = "fingerprint"),
    diagnostic::on_unimplemented(
        message = "a fingerprint needs the feature `fingerprint` of the crate `idem-sqlx`",
        label = "the feature is not enabled",
        note = "in Cargo.toml: `idem-sqlx = {{ version = \"..\", features = [\"fingerprint\"] }}`"
    )
)]
pub trait Fingerprint {
    /// The content's encoding.
    #[cfg(feature = "fingerprint")]
    #[doc(hidden)]
    fn form(&self) -> Result<Vec<u8>, InvalidValue>;

    /// The content as JSON, unless JSON cannot express it.
    #[cfg(feature = "fingerprint")]
    #[doc(hidden)]
    fn to_json_value(&self) -> Option<serde_json::Value>;
}

#[cfg(not(feature = "fingerprint"))]
impl Digest {
    /// Never called: without the feature, no type implements the trait.
    pub(crate) fn compute(_: &(impl Fingerprint + ?Sized)) -> Result<Self, InvalidValue> {
        Err(InvalidValue::Encode {
            reason: "the feature `fingerprint` is not enabled".to_owned(),
        })
    }
}

#[cfg(feature = "fingerprint")]
mod enabled {
    use serde::Serialize;
    use sha2::{Digest as _, Sha256};

    use crate::message::fingerprint::{Bytes, Digest, FORM, Fingerprint, of_json};
    use crate::message::form;
    use crate::message::form::writer::Rules;
    use crate::message::value::InvalidValue;

    #[diagnostic::do_not_recommend]
    impl<T: Serialize + ?Sized> Fingerprint for T {
        fn form(&self) -> Result<Vec<u8>, InvalidValue> {
            form::encode(self, Rules::Content).map_err(|fault| InvalidValue::Encode {
                reason: fault.to_string(),
            })
        }

        fn to_json_value(&self) -> Option<serde_json::Value> {
            serde_json::to_value(self).ok()
        }
    }

    impl Digest {
        pub(crate) fn compute(content: &(impl Fingerprint + ?Sized)) -> Result<Self, InvalidValue> {
            let hash = Sha256::digest(content.form()?);
            let mut bytes = Bytes::default();
            for (byte, hashed) in bytes.iter_mut().zip([FORM].iter().chain(&hash)) {
                *byte = *hashed;
            }
            let of_json = content.to_json_value().and_then(|json| of_json::digest(&json));
            Ok(Self { bytes, of_json })
        }
    }
}

#[cfg(all(test, feature = "fingerprint"))]
#[allow(clippy::panic, reason = "a test that cannot go on fails")]
pub(crate) mod tests;
