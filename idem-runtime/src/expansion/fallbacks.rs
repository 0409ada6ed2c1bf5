//! Refuses a key that falls back to the default of its type, unless that is empty, and so fails each delivery.
//!
//! Each type here derefs to the next, and method resolution stops at the first whose bound the key meets. Only the last
//! one's method returns a type that is refused.
#![allow(clippy::unused_self, reason = "the receiver selects the method")]

use std::marker::PhantomData;
use std::ops::Deref;

pub fn probe<K: ?Sized>(_: &K) -> Text<K> {
    Text(Bytes(PhantomData))
}

pub struct Text<K: ?Sized>(Bytes<K>);

impl<K: AsRef<str> + ?Sized> Text<K> {
    pub fn classify(&self) -> Empty {
        Empty
    }
}

impl<K: ?Sized> Deref for Text<K> {
    type Target = Bytes<K>;

    fn deref(&self) -> &Bytes<K> {
        &self.0
    }
}

pub struct Bytes<K: ?Sized>(PhantomData<fn(&K)>);

impl<K: Deref<Target = [u8]> + ?Sized> Bytes<K> {
    pub fn classify(&self) -> Empty {
        Empty
    }
}

impl<K: ?Sized> Deref for Bytes<K> {
    type Target = Constant;

    fn deref(&self) -> &Constant {
        &Constant
    }
}

pub struct Empty;

pub struct Constant;

impl Constant {
    #[must_use]
    pub fn classify(&self) -> Self {
        Self
    }
}

#[diagnostic::on_unimplemented(
    message = "all messages that lack an id get the same key from this fallback, so all but the first are lost",
    label = "this falls back to the default of its type",
    note = "reject such a message before you call the handler, and remove only the fallback, which keeps the claims of the others; if the fallback stands for one real thing, apply it in the caller"
)]
pub trait IsEmpty {}

#[diagnostic::do_not_recommend]
impl IsEmpty for Empty {}

pub fn refuse_constant(_: impl IsEmpty) {}
