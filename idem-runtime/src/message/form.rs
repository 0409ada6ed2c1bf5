//! A canonical byte encoding of values, the *form*. It depends only on what a type's `Serialize` writes, not on the
//! crates and features in the program.

pub(crate) mod collections;
pub(crate) mod number;
#[cfg(feature = "fingerprint")]
pub(crate) mod part;
pub(crate) mod serializer;
pub(crate) mod writer;

use std::fmt;

use serde::Serialize;

use crate::message::form::writer::{Rules, Writer};

/// Encodes a value into canonical bytes. `rules` says which differences between values show in the bytes.
pub(crate) fn encode(value: &(impl Serialize + ?Sized), rules: Rules) -> Result<Vec<u8>, Unserializable> {
    let mut form = Vec::new();
    value.serialize(Writer { form: &mut form, rules })?;
    Ok(form)
}

/// The newtype name that marks a [`Part`]. No user's type can have it.
const PART: &str = "$idem::Part";

/// The error that a type's `Serialize` returned while the value was encoded.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Unserializable(String);

impl serde::ser::Error for Unserializable {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self(message.to_string())
    }
}
