//! Encodes a handler's value for `replay`, and decodes it for a duplicate.

use crate::message::value::InvalidValue;

/// A value that can be stored with the claim, as JSON, and returned to duplicates: with the feature `replay`, any type
/// that is `Serialize` and `DeserializeOwned`.
///
/// A value either comes back unchanged, floats to the last digit, or is rejected before anything is applied. To check
/// this, the library reads the JSON back once before storing it, and compares what both values serialize to. So these,
/// among others, are rejected ([`InvalidValue`]):
///
/// - non-finite floats, also in an `Option`; `Some(None)` and `Some(())`, which JSON cannot distinguish from `None`;
/// - a value of an `#[serde(untagged)]` enum that would come back as another variant with another type;
/// - a field that `skip_serializing_if` omits and `default` fills in with something else.
///
/// The check cannot see what the type's `Serialize` does not write: a field under `#[serde(skip)]` or
/// `skip_serializing` comes back as its default, variants of an untagged enum whose contents have the same type come
/// back as the first of them, and what `serialize_with` rounds off is lost. Return such a value without `replay`, or
/// return a separate type with the fields that matter.
///
/// The JSON is limited to [`MAX_VALUE_BYTES`](crate::message::MAX_VALUE_BYTES). It outlives the program that wrote it:
/// when the type changes, it must still accept its earlier form. If a stored value can no longer be decoded, the
/// delivery fails with a permanent error; the handler never runs a second time.
#[cfg_attr(
    feature = "replay",
    diagnostic::on_unimplemented(
        message = "`{Self}` cannot be stored and returned to duplicates",
        label = "with `replay`, the handler's value must be `Serialize` and `DeserializeOwned`",
        note = "derive both: `#[derive(serde::Serialize, serde::Deserialize)]`; a value that borrows, such as `&str`, cannot be returned later: return its owned form"
    )
)]
#[cfg_attr(
    not(feature = "replay"),
    diagnostic::on_unimplemented(
        message = "`replay` needs the feature `replay` of the crate `idem-sqlx`",
        label = "the feature is not enabled",
        note = "in Cargo.toml: `idem-sqlx = {{ version = \"..\", features = [\"replay\"] }}`"
    )
)]
pub trait Replay: Sized {
    /// Encodes the value as JSON, and checks that it would be read back unchanged.
    #[doc(hidden)]
    fn encode(&self) -> Result<String, InvalidValue>;

    /// Decodes a value from its stored JSON.
    #[doc(hidden)]
    fn decode(json: &str) -> Result<Self, InvalidValue>;
}

/// The functions that encode and decode a `T`, for code that has no `T: Replay` bound.
pub struct Codec<T> {
    pub(crate) encode: fn(&T) -> Result<String, InvalidValue>,
    pub(crate) decode: fn(&str) -> Result<T, InvalidValue>,
}

impl<T: Replay> Codec<T> {
    pub(crate) fn new() -> Self {
        Self {
            encode: T::encode,
            decode: T::decode,
        }
    }
}

impl<T> Clone for Codec<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for Codec<T> {}

#[cfg(feature = "replay")]
mod enabled {
    use serde::Serialize;
    use serde::de::DeserializeOwned;

    use crate::message::form;
    use crate::message::form::writer::Rules;
    use crate::message::replay::Replay;
    use crate::message::value::{InvalidValue, MAX_VALUE_BYTES};

    fn exact_form(value: &impl Serialize) -> Result<Vec<u8>, InvalidValue> {
        form::encode(value, Rules::Exact).map_err(|fault| InvalidValue::Encode {
            reason: fault.to_string(),
        })
    }

    #[diagnostic::do_not_recommend]
    impl<T: Serialize + DeserializeOwned> Replay for T {
        /// Serializes the value as JSON. Fails if that is too long, or would not read back as the same value.
        fn encode(&self) -> Result<String, InvalidValue> {
            let json = serde_json::to_string(self).map_err(|error| InvalidValue::Encode {
                reason: error.to_string(),
            })?;
            if json.len() > MAX_VALUE_BYTES {
                return Err(InvalidValue::TooLong { bytes: json.len() });
            }
            // Read the JSON back now, while the delivery can still roll back. When a duplicate reads it, it is too late
            // to reject the value.
            let type_name = std::any::type_name::<T>();
            let read = serde_json::from_str::<Self>(&json).map_err(|error| InvalidValue::Unreadable {
                type_name,
                reason: error.to_string(),
            })?;
            // Compare the exact encodings instead of the JSON, which writes `null` for both NaN and `None`.
            if exact_form(&read)? != exact_form(self)? {
                return Err(InvalidValue::Altered { type_name });
            }
            Ok(json)
        }

        fn decode(json: &str) -> Result<Self, InvalidValue> {
            serde_json::from_str(json).map_err(|error| InvalidValue::Decode {
                type_name: std::any::type_name::<T>(),
                reason: error.to_string(),
            })
        }
    }
}

#[cfg(all(test, feature = "replay"))]
pub(crate) mod tests;
