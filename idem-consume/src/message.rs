//! The message that the consumer's closure gets, from the broker or from a dead letter.

pub(crate) mod id;
pub(crate) mod order;
pub(crate) mod origin;
pub(crate) mod reader;

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use idem::delivery::Workers;
use idem::error::LetterError;
use idem::failures::{ID_HEADER, On, ReceivedSource as _, Replaying};
use idem::{Backend, Received};
use sqlx::Pool;

use crate::message::id::Id;
use crate::message::reader::{OpenEnvelope, Opening, Reader};

/// One delivery of a message. It derefs to its [`Received`], which has the payload, `json()`, the headers, the number
/// of the attempt, and whether this is a redelivery.
///
/// The key, topic, time and position are those that the broker reports, and are the same in a replay. They are `None`
/// for a dead letter that was stored without them.
///
/// The loop keeps these values in headers that start with `idem-origin-`, and first removes all such headers that the
/// producer has sent.
///
/// # Payloads that do not decode
///
/// If `json()` fails, the message becomes a dead letter. Its error names the field at fault, or what the payload is:
///
/// | The payload | What to do |
/// |---|---|
/// | is gzip, and the feature `gzip` is off | Enable it, and replay the letters. |
/// | is not JSON in UTF-8 | Have the producer send that, or decode `payload()` yourself. The error has the position. |
/// | is empty | Check `payload()` before you decode. |
/// | is a Kafka tombstone | Check `is_tombstone()` before you decode, or take `Option<Json<T>>` in a service. Do not use `Id::Field`. |
/// | is missing from a Redis entry | Name its field with `payload_field`. The letter has the entry's fields as headers. |
/// | has the five-byte prefix of Confluent's Schema Registry | Decode what follows the prefix by its schema, as [the recipe](https://docs.rs/crate/idem-examples/latest/source/recipes/payloads.rs) does. |
/// | is in an SNS envelope | Turn on the subscription's `RawMessageDelivery`, or use the service's `Envelope::Sns`. |
/// | is JSON inside a JSON string | Have the producer encode it once, or decode it twice. |
///
/// `payload()` and a dead letter always have the bytes that arrived. The inflated copy of a gzip payload lives only
/// while your closure has the message, and the consumer's `max_bytes` does not count it.
pub struct Message<DB: Backend> {
    pub(crate) id: Arc<str>,
    pub(crate) received: Received,
    pub(crate) workers: Workers<DB>,
    /// The content of the message's envelope, if the consumer opened one and kept the result.
    pub(crate) opened: Option<Arc<OpenEnvelope>>,
}

impl<DB: Backend> Message<DB> {
    /// The message in a dead letter, so that the consumer's closure can also replay it.
    ///
    /// # Errors
    ///
    /// [`LetterError::Decode`] if the message had no id. [`of_letter_with`](Self::of_letter_with) looks for one again.
    pub fn of_letter(letter: &Replaying<DB>) -> Result<Self, idem::Error> {
        const REMEDY: &str = "the message has no id; replay it with `Message::of_letter_with` and an `Id` that finds \
                              one, or publish it again with one";
        let id = origin::text(letter, ID_HEADER).ok_or_else(|| LetterError::Decode(REMEDY.to_owned()))?;
        Ok(Self::replayed(letter, id))
    }

    /// Like [`of_letter`](Self::of_letter), but if the message had no id, this reads one from the dead letter. So a
    /// dead letter can be replayed once the `Id` or the payload is corrected. Pass the `Id` that the consumer has now.
    ///
    /// A dead letter that has an id keeps it, because handlers may have claimed the message under that id.
    ///
    /// # Errors
    ///
    /// [`LetterError::Decode`] if the message still has no id.
    pub fn of_letter_with(letter: &Replaying<DB>, id: &Id) -> Result<Self, idem::Error> {
        Self::from_letter_or(letter, || id.read(letter.payload(), letter.headers()))
    }

    /// Returns the message in a dead letter, with the id that the dead letter has stored, or with the result of
    /// `read_id` if it has none.
    pub(crate) fn from_letter_or(
        letter: &Replaying<DB>,
        read_id: impl FnOnce() -> Result<String, String>,
    ) -> Result<Self, idem::Error> {
        if let Some(id) = origin::text(letter, ID_HEADER) {
            return Ok(Self::replayed(letter, id));
        }
        Ok(Self::replayed(letter, &read_id().map_err(LetterError::Decode)?))
    }

    fn replayed(letter: &Replaying<DB>, id: &str) -> Self {
        let source = letter.source();
        let (received, pool) = source.parts();
        Self {
            id: id.into(),
            received: received.clone(),
            workers: Workers::new(pool, 0),
            opened: None,
        }
    }

    /// Opens the message's envelope, unless its content was kept.
    pub(crate) fn open(&self, reader: &Reader) -> Opening {
        match self.opened.clone() {
            None => reader.open(self.payload(), self.headers()),
            kept => Ok(kept),
        }
    }

    /// The message's id, as selected by the consumer's [`Id`]. Pass it to the handler as its key.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    origin::getters!();

    pub(crate) fn pool(&self) -> &Pool<DB> {
        self.workers.pool()
    }

    /// The source to pass to the handler.
    pub fn source(&self) -> On<&Pool<DB>> {
        self.received.on(self.workers.pool())
    }

    /// A faster source than [`source`](Self::source): while messages are waiting, a connection passes from one
    /// delivery to the next without the pool's hooks. See [`Workers`].
    pub fn worker(&self) -> On<Workers<DB>> {
        self.received.on(self.workers.clone())
    }
}

impl<DB: Backend> Deref for Message<DB> {
    type Target = Received;

    fn deref(&self) -> &Received {
        &self.received
    }
}

impl<DB: Backend> Clone for Message<DB> {
    fn clone(&self) -> Self {
        Self {
            id: Arc::clone(&self.id),
            received: self.received.clone(),
            workers: self.workers.clone(),
            opened: self.opened.clone(),
        }
    }
}

/// Leaves out the id, the payload and the headers, which may hold personal data.
impl<DB: Backend> fmt::Debug for Message<DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Message").field(&self.received).finish()
    }
}
