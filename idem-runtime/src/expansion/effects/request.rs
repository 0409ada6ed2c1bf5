//! Prepares an effect's request by what its type offers. Method resolution chooses, where the attribute is expanded.

use std::fmt::Debug;

use crate::message::replay::{Codec, Replay};
use crate::message::value::InvalidValue;

/// Lets a request be a value or a reference to one. For a reference, the inherent `value` wins over [`Plain`]'s.
pub struct Lent<'a, R>(pub &'a R);

impl<'a, R> Lent<'a, &R> {
    #[must_use]
    pub fn value(self) -> &'a R {
        self.0
    }
}

pub trait Plain<'a, R> {
    fn value(self) -> &'a R;
}

impl<'a, R> Plain<'a, R> for Lent<'a, R> {
    fn value(self) -> &'a R {
        self.0
    }
}

/// Makes a request's codec refuse a value that loses something in JSON, as it does under `#[serde(skip)]`.
///
/// `Serialize` cannot show that. The inherent `checked` uses `PartialEq`, and wins over [`Shown`]'s, which uses `Debug`
/// and wins over [`Opaque`]'s.
pub struct Probe<'a, R>(pub (Codec<R>, &'a R));

impl<'a, R: Replay + PartialEq> Probe<'a, R> {
    #[must_use]
    pub fn checked(self) -> (Codec<R>, &'a R) {
        let Self((mut codec, request)) = self;
        codec.encode = |request| encode(request, R::eq);
        (codec, request)
    }
}

pub trait Shown<'a, R> {
    fn checked(self) -> (Codec<R>, &'a R);
}

impl<'a, R: Replay + Debug> Shown<'a, R> for Probe<'a, R> {
    fn checked(self) -> (Codec<R>, &'a R) {
        /// Sorted, because two equal sets may be printed in different orders.
        fn printed(request: &impl Debug) -> Vec<u8> {
            let mut bytes = format!("{request:?}").into_bytes();
            bytes.sort_unstable();
            bytes
        }
        let Self((mut codec, request)) = self;
        codec.encode = |request| encode(request, |one, other| printed(one) == printed(other));
        (codec, request)
    }
}

pub trait Opaque<'a, R> {
    fn checked(self) -> (Codec<R>, &'a R);
}

impl<'a, R> Opaque<'a, R> for &Probe<'a, R> {
    fn checked(self) -> (Codec<R>, &'a R) {
        self.0
    }
}

fn encode<R: Replay>(request: &R, is_same: fn(&R, &R) -> bool) -> Result<String, InvalidValue> {
    let (json, type_name) = (request.encode()?, std::any::type_name::<R>());
    if is_same(request, &R::decode(&json)?) {
        Ok(json)
    } else {
        Err(InvalidValue::Altered { type_name })
    }
}
