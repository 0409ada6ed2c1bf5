use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use idem::error::LetterError;
use idem::failures::{On, ReceivedSource as _, Replaying};
use idem::{Backend, Received};
use sqlx::Pool;

/// The header in which a dead letter keeps its message's id.
pub(crate) const ID: &str = idem::failures::ID_HEADER;

/// One delivery of a message. It derefs to its [`Received`], which has the payload, `json()`, the headers, the number
/// of the attempt, and whether this is a redelivery.
pub struct Message<DB: Backend> {
    pub(crate) id: Arc<str>,
    pub(crate) received: Received,
    pub(crate) pool: Pool<DB>,
}

impl<DB: Backend> Message<DB> {
    /// The message in a dead letter, so that the consumer's closure can also replay it.
    ///
    /// # Errors
    ///
    /// [`LetterError::Decode`] if the message had no id.
    pub fn of_letter(letter: &Replaying<DB>) -> Result<Self, idem::Error> {
        let id = letter.headers().iter().rfind(|(name, _)| name == ID);
        let id = id.and_then(|(_, id)| str::from_utf8(id).ok());
        let id = id.ok_or_else(|| LetterError::Decode("the message has no id; publish it again with one".into()))?;
        let source = letter.source();
        let (received, pool) = source.parts();
        Ok(Self {
            id: id.into(),
            received: received.clone(),
            pool: pool.clone(),
        })
    }

    /// The id, from where the consumer's [`Id`](crate::Id) says. Pass it to the handler as its key.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The source to pass to the handler.
    pub fn source(&self) -> On<&Pool<DB>> {
        self.received.on(&self.pool)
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
            pool: self.pool.clone(),
        }
    }
}

/// Leaves out the id, the payload and the headers, which may hold personal data.
impl<DB: Backend> fmt::Debug for Message<DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Message").field(&self.received).finish()
    }
}
