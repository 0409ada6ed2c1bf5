//! Encodes a message's key, so that different keys never get the same stored form.

use std::borrow::Cow;
use std::rc::Rc;
use std::sync::Arc;

/// What identifies a message: the same in all its deliveries, and different for every other message.
///
/// Strings, integers, `Uuid` (feature `uuid`), dates (features `chrono` and `time`), bytes, [`KafkaKey`], references to
/// keys and tuples of keys are keys. Two deliveries are the same message if and only if their keys are equal byte for
/// byte: nothing is trimmed, case-folded, truncated or hashed.
///
/// ```no_run
/// # extern crate idem_runtime as idem;
/// # #[cfg(feature = "sqlite")]
/// # async fn example(pool: &sqlx::SqlitePool, shop: &str, order_id: u64) -> Result<(), Box<dyn std::error::Error>> {
/// use sqlx::SqliteConnection;
///
/// // Each shop numbers its own orders, so only both together identify a message.
/// let key = (shop, order_id);
/// let outcome = idem::once(pool, "billing", key, async |tx: &mut SqliteConnection| {
///     sqlx::query("UPDATE totals SET orders = orders + 1").execute(tx).await?;
///     Ok::<_, sqlx::Error>(())
/// })
/// .await?;
/// println!("first delivery: {}", outcome.is_processed());
/// # Ok(())
/// # }
/// ```
///
/// A delivery fails with the permanent error [`InvalidKey`] if a part of its key is empty or contains a NUL character,
/// or if the stored form is longer than [`MAX_KEY_BYTES`]. The handler does not run then.
///
/// # Stored form
///
/// The stored form is readable: a string is stored as it is, an integer in decimal, bytes in lower-case hexadecimal,
/// a date as `2027-01-09`, and the parts of a tuple are joined with `|`. Within a part, `|` and `\` are escaped with
/// `\`, so different keys never have the same stored form: `("a", "bc")` is `a|bc`, `("ab", "c")` is `ab|c`, and the
/// single string `"a|bc"` is `a\|bc`.
///
/// The type is not part of the key: the bytes `[0x61]`, the string `"61"` and the number `61` are one key, and so are a
/// `Uuid` and its hyphenated text in lower case. If one consumer receives ids of several kinds, include the kind in the
/// key: `("order", id)`.
///
/// Types that do not identify a message, or whose values are often missing, are rejected at compile time: floats,
/// `bool`, `()`, `Option`. A hash of the payload is not a key either, since two messages may well have equal payloads.
///
/// # Keys are permanent
///
/// A claim is found by its stored key and consumer, and by nothing else. The following changes start a *new history*:
/// another key expression; another type with a different stored form (an id as its producer wrote it, perhaps in
/// capitals, and then a `Uuid`; a number with and without leading zeros); another consumer name. Messages processed
/// under the old key then count as new, and their redeliveries run again. So change a key only when
/// nothing delivered before can be delivered again (all queues are drained, and the broker's redelivery window is
/// over), or migrate the claims while the consumer is stopped: `UPDATE processed_messages SET consumer = 'new' WHERE
/// consumer = 'old'`. If a key's type has changed, it is best to write the old form with your own `impl Key`.
/// A `Service`, or a program that calls `idem::declare`, refuses to start with another key expression or consumer name.
/// It cannot see a field's type.
///
/// # Your own type
///
/// A newtype delegates to the type it wraps:
///
/// ```
/// # extern crate idem_runtime as idem;
/// use idem::Key;
/// use idem::message::KeyWriter;
///
/// struct OrderId(u64);
///
/// impl Key for OrderId {
///     fn write(&self, key: &mut KeyWriter) {
///         self.0.write(key);
///     }
/// }
/// ```
#[cfg_attr(
    not(feature = "uuid"),
    diagnostic::on_unimplemented(note = "for a `Uuid`, add `\"uuid\"` to idem's features in Cargo.toml")
)]
#[cfg_attr(
    not(all(feature = "chrono", feature = "time")),
    diagnostic::on_unimplemented(note = "for a date, add `\"chrono\"` or `\"time\"` to idem's features in Cargo.toml")
)]
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be the key of a message",
    label = "this key is a `{Self}`; a key is a string, an integer, a `Uuid`, bytes, or a tuple of these",
    note = "for a struct, name the field that identifies the message, as in `key = \"event.id\"`, or implement `idem::Key` for a newtype around an id",
    note = "for an `Option`, all messages without an id would count as one; decide what identifies them, refuse them before the handler, or add a `business_key`",
    note = "floats, `bool` and `()` do not identify a message: many messages share a value, or equal values differ in their bits"
)]
pub trait Key {
    /// Writes the parts that make up the key, always in the same order and number: one [`KeyWriter::part`] for a simple
    /// key.
    fn write(&self, key: &mut KeyWriter);
}

/// Collects the parts of a [`Key`].
#[derive(Debug, Default)]
pub struct KeyWriter {
    text: String,
    bytes: usize,
    parts: usize,
    fault: Option<InvalidKey>,
}

impl KeyWriter {
    /// Adds one part. An empty part, or one that contains a NUL, makes the key an [`InvalidKey`].
    pub fn part(&mut self, part: &str) {
        self.parts += 1;
        if part.is_empty() {
            self.fail(InvalidKey::Empty { part: self.parts });
        }
        if let Some(at) = part.find('\0') {
            self.fail(InvalidKey::Nul { at });
        }
        if self.parts > 1 {
            self.push('|');
        }
        self.text.reserve(part.len().min(MAX_KEY_BYTES));
        for c in part.chars() {
            if c == '|' || c == '\\' {
                self.push('\\');
            }
            self.push(c);
        }
    }

    fn push(&mut self, c: char) {
        self.bytes += c.len_utf8();
        // An oversized key is counted for the error message, but not copied.
        if self.bytes <= MAX_KEY_BYTES {
            self.text.push(c);
        }
    }

    fn fail(&mut self, fault: InvalidKey) {
        self.fault.get_or_insert(fault);
    }

    fn finish(self) -> Result<EncodedKey, InvalidKey> {
        if let Some(fault) = self.fault {
            return Err(fault);
        }
        if self.parts == 0 {
            return Err(InvalidKey::Empty { part: 1 });
        }
        if self.bytes > MAX_KEY_BYTES {
            return Err(InvalidKey::TooLong { bytes: self.bytes });
        }
        Ok(EncodedKey(self.text))
    }
}

/// A valid key in its stored form.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[doc(hidden)]
pub struct EncodedKey(String);

/// The prefix that marks a stored key as a business key. No message's key can start with `|`, because its first part is
/// never empty, and a `|` within a part is escaped.
const BUSINESS: char = '|';

impl EncodedKey {
    pub(crate) fn new<K: Key + ?Sized>(key: &K) -> Result<Self, InvalidKey> {
        let mut writer = KeyWriter::default();
        key.write(&mut writer);
        writer.finish()
    }

    /// Encodes a business key. It gets a prefix, so that it cannot collide with a message's key in the same column.
    pub(crate) fn business<K: Key + ?Sized>(key: &K) -> Result<Self, InvalidKey> {
        let Self(key) = Self::new(key)?;
        if key.len() + BUSINESS.len_utf8() > MAX_KEY_BYTES {
            return Err(InvalidKey::TooLong {
                bytes: key.len() + BUSINESS.len_utf8(),
            });
        }
        Ok(Self(format!("{BUSINESS}{key}")))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the key without the prefix that marks a business key.
    pub(crate) fn unmarked(&self) -> &str {
        self.0.strip_prefix(BUSINESS).unwrap_or(&self.0)
    }
}

/// The position of a record in Kafka, for producers that do not send an id. It is stable across redeliveries, but a
/// record that the producer sent twice has two positions, so prefer the producer's id if there is one.
///
/// The topic must keep its name, and must not be deleted and recreated, since its offsets would start again.
///
/// ```
/// # extern crate idem_runtime as idem;
/// # use idem::KafkaKey;
/// let key = KafkaKey { topic: "orders", partition: 3, offset: 1042 };
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct KafkaKey<'a> {
    /// The topic's name.
    pub topic: &'a str,
    /// The partition within the topic.
    pub partition: i32,
    /// The record's offset within the partition.
    pub offset: i64,
}

// Without `do_not_recommend`, rustc adds an arbitrary list of eight of these types to every error; the trait's own
// message is clearer.
#[diagnostic::do_not_recommend]
impl Key for KafkaKey<'_> {
    fn write(&self, key: &mut KeyWriter) {
        (self.topic, self.partition, self.offset).write(key);
    }
}

#[diagnostic::do_not_recommend]
impl Key for str {
    fn write(&self, key: &mut KeyWriter) {
        key.part(self);
    }
}

#[diagnostic::do_not_recommend]
impl Key for String {
    fn write(&self, key: &mut KeyWriter) {
        key.part(self);
    }
}

#[diagnostic::do_not_recommend]
impl Key for [u8] {
    fn write(&self, key: &mut KeyWriter) {
        key.part(&hex::encode(self));
    }
}

#[diagnostic::do_not_recommend]
impl<const N: usize> Key for [u8; N] {
    fn write(&self, key: &mut KeyWriter) {
        self.as_slice().write(key);
    }
}

#[diagnostic::do_not_recommend]
impl Key for Vec<u8> {
    fn write(&self, key: &mut KeyWriter) {
        self.as_slice().write(key);
    }
}

#[cfg(feature = "uuid")]
#[diagnostic::do_not_recommend]
impl Key for uuid::Uuid {
    fn write(&self, key: &mut KeyWriter) {
        key.part(self.hyphenated().encode_lower(&mut uuid::Uuid::encode_buffer()));
    }
}

#[cfg(feature = "chrono")]
#[diagnostic::do_not_recommend]
impl Key for chrono::NaiveDate {
    fn write(&self, key: &mut KeyWriter) {
        key.part(&self.to_string());
    }
}

#[cfg(feature = "time")]
#[diagnostic::do_not_recommend]
impl Key for time::Date {
    fn write(&self, key: &mut KeyWriter) {
        key.part(&self.to_string());
    }
}

#[diagnostic::do_not_recommend]
impl<B: ToOwned + Key + ?Sized> Key for Cow<'_, B> {
    fn write(&self, key: &mut KeyWriter) {
        B::write(self, key);
    }
}

macro_rules! pointers {
    ($($pointer:ty),*) => {$(
        #[diagnostic::do_not_recommend]
        impl<K: Key + ?Sized> Key for $pointer {
            fn write(&self, key: &mut KeyWriter) {
                K::write(self, key);
            }
        }
    )*};
}

pointers!(&K, &mut K, Box<K>, Rc<K>, Arc<K>);

macro_rules! integers {
    ($($integer:ty),*) => {$(
        #[diagnostic::do_not_recommend]
        impl Key for $integer {
            fn write(&self, key: &mut KeyWriter) {
                key.part(&self.to_string());
            }
        }
    )*};
}

integers!(i8, i16, i32, i64, i128, isize, u8, u16, u32, u64, u128, usize);

macro_rules! tuples {
    ($(($($part:ident)+))+) => {$(
        #[diagnostic::do_not_recommend]
        impl<$($part: Key),+> Key for ($($part,)+) {
            fn write(&self, key: &mut KeyWriter) {
                #[allow(non_snake_case, reason = "the names of the type parameters serve as names of the fields")]
                let ($($part,)+) = self;
                $($part.write(key);)+
            }
        }
    )+};
}

tuples! {
    (A) (A B) (A B C) (A B C D) (A B C D E) (A B C D E F) (A B C D E F G) (A B C D E F G H)
}

#[cfg(test)]
mod tests;

/// The maximum length of a key in its stored form, in bytes. [`MAX_CONSUMER_BYTES`](crate::message::MAX_CONSUMER_BYTES)
/// explains the limit.
pub const MAX_KEY_BYTES: usize = 1024;

/// Why a value cannot be the key of a message. Always permanent: a redelivery has the same key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidKey {
    /// The key, or a part of it, is empty: all messages without an id would count as duplicates of the first one.
    #[error("the message's key{} is empty, and all messages without an id would count as one; send the message to the dead letters, or key on a field that is always there", part_of(*part))]
    Empty {
        /// The number of the part, starting at 1.
        part: usize,
    },
    /// The stored form is longer than [`MAX_KEY_BYTES`].
    #[error(
        "the message's key is {bytes} bytes long, over the limit of {MAX_KEY_BYTES}; it is never truncated or hashed, so key on a shorter field"
    )]
    TooLong {
        /// The key's length in bytes.
        bytes: usize,
    },
    /// The key contains a NUL character, which PostgreSQL cannot store in text.
    #[error(
        "the message's key holds a NUL character at byte {at}; if the id is binary, key on its bytes (`&[u8]`), which are stored in hexadecimal"
    )]
    Nul {
        /// The character's byte offset within the part.
        at: usize,
    },
    /// The key or the business key is what producers send for a missing id, such as `null` or `undefined`, or has that as its last
    /// part, and an earlier message had it too. The two are probably different messages.
    ///
    /// A word that stands in the attribute's own expression only gets a warning, as in `key = (id, line.unwrap_or("None"))`. Write it
    /// there too if it is a real value, such as the name of an enum's variant.
    #[error(
        "the message's key has `{placeholder}`, which stands for a missing id, and an earlier message had the same key; have the producer give each message its own id, and send this one again unless it is a redelivery"
    )]
    Placeholder {
        /// The word.
        placeholder: &'static str,
    },
}

fn part_of(part: usize) -> String {
    match part {
        1 => ", or its first part,".to_owned(),
        part => format!(", in part {part},"),
    }
}

/// A [`Key`], or an `Option` of one for producers that may omit the id. Accepted only together with a business key,
/// which then identifies the message.
#[cfg_attr(
    not(feature = "uuid"),
    diagnostic::on_unimplemented(note = "for a `Uuid`, add `\"uuid\"` to idem's features in Cargo.toml")
)]
#[cfg_attr(
    not(all(feature = "chrono", feature = "time")),
    diagnostic::on_unimplemented(note = "for a date, add `\"chrono\"` or `\"time\"` to idem's features in Cargo.toml")
)]
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be the key of a message",
    label = "this key is a `{Self}`; with a business key, it must be a `Key` or an `Option` of one",
    note = "a key is a string, an integer, a `Uuid`, bytes, or a tuple of these; name the field that identifies the message, as in `key = \"event.id\"`"
)]
pub trait OptionalKey {
    /// Encodes the key into its stored form. Returns `None` if the message has no key.
    #[doc(hidden)]
    fn encode(&self) -> Result<Option<EncodedKey>, InvalidKey>;
}

#[diagnostic::do_not_recommend]
impl<K: Key + ?Sized> OptionalKey for K {
    fn encode(&self) -> Result<Option<EncodedKey>, InvalidKey> {
        EncodedKey::new(self).map(Some)
    }
}

#[diagnostic::do_not_recommend]
impl<K: Key> OptionalKey for Option<K> {
    fn encode(&self) -> Result<Option<EncodedKey>, InvalidKey> {
        self.as_ref().map(EncodedKey::new).transpose()
    }
}

#[diagnostic::do_not_recommend]
impl<K: Key> OptionalKey for &Option<K> {
    fn encode(&self) -> Result<Option<EncodedKey>, InvalidKey> {
        (*self).encode()
    }
}

/// Identifies one action by its consumer, its key (the business key if there is one, or else the message's key) and its
/// version. Two actions never share an identity, because the parts are kept separate, and business keys have their own
/// prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Identity<'a> {
    pub(crate) consumer: &'a str,
    /// The key in its stored form.
    pub(crate) key: &'a str,
    pub(crate) version: Option<i64>,
}
