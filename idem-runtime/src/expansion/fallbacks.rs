//! Warns of a key that falls back to a constant, unless that is empty, and so refused.
//!
//! Each type here derefs to the next, and method resolution stops at the first whose bound the key meets. Only the last
//! one's method is deprecated.
#![allow(clippy::unused_self, reason = "the receiver selects the method")]

use std::marker::PhantomData;
use std::ops::Deref;

pub fn probe<K: ?Sized>(_: &K) -> Text<K> {
    Text(Bytes(PhantomData))
}

pub struct Text<K: ?Sized>(Bytes<K>);

impl<K: AsRef<str> + ?Sized> Text<K> {
    pub fn fallback_merges_messages(&self) {}
}

impl<K: ?Sized> Deref for Text<K> {
    type Target = Bytes<K>;

    fn deref(&self) -> &Bytes<K> {
        &self.0
    }
}

pub struct Bytes<K: ?Sized>(PhantomData<fn(&K)>);

impl<K: Deref<Target = [u8]> + ?Sized> Bytes<K> {
    pub fn fallback_merges_messages(&self) {}
}

impl<K: ?Sized> Deref for Bytes<K> {
    type Target = Constant;

    fn deref(&self) -> &Constant {
        &Constant
    }
}

pub struct Constant;

impl Constant {
    #[deprecated(
        note = "all messages that lack an id get the same key from this fallback, so only the first is processed, and the others are skipped as duplicates; handle such a message before you call the handler"
    )]
    pub fn fallback_merges_messages(&self) {}
}
