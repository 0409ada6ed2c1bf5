//! Sources that carry what was received to the delivery.

use std::sync::{MutexGuard, PoisonError};

use sqlx::Pool;

use crate::database::dialect::Backend;
use crate::database::letters::mark_went_on;
use crate::error::Error;
use crate::error::letter::LetterError;
use crate::protocol::aside;
use crate::protocol::recall::Recalled;
use crate::protocol::request::{MessageRequest, Request};
use crate::protocol::source::{Connecting, Source, Unprepared};
use crate::verdict::received::{Received, Trail, hash};

impl Received {
    /// The source to pass to a handler in place of `&pool`, `&mut worker` or `&memory`. A handler with `attempts`
    /// needs it.
    pub fn on<'c, S: PoolSource<'c>>(&self, source: S) -> On<S> {
        On {
            received: self.clone(),
            source,
        }
    }

    pub(crate) fn trail(&self) -> MutexGuard<'_, Trail> {
        self.0.trail.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes that this message has a letter, which must learn of any handler that is called next.
    pub(crate) fn has_letter(&self, message: &MessageRequest<'_>) {
        let key = message.key.as_ref().or(message.business_key.as_ref());
        let letter = key.map(|key| (message.consumer.to_owned(), key.as_str().to_owned()));
        self.trail().given_up.extend(letter);
    }
}

/// A source together with what was received: see [`Received::on`].
#[derive(Debug)]
#[must_use = "pass it to a handler"]
pub struct On<S> {
    received: Received,
    source: S,
}

/// A source that can replace a broken connection: a pool, a [`Worker`](crate::Worker) or a `Memory`, also within
/// [`Unprepared`].
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot count a message's attempts",
    label = "expected `&pool` or `&mut worker`",
    note = "a failure is recorded after the rollback, so not in your own transaction, and on a new connection if the body broke its own; to keep one connection, use an `idem::Worker`"
)]
pub trait PoolSource<'c>: Source<'c> {
    /// The pool behind it.
    #[doc(hidden)]
    fn pool(&self) -> &Pool<Self::Database>;
}

/// The source of a handler with `attempts`: what [`Received::on`] returns.
#[diagnostic::on_unimplemented(
    message = "a handler with `attempts` needs the message's payload for its dead letter, and `{Self}` does not carry it",
    label = "expected `received.on(&pool)`",
    note = "describe what came from the broker, and pass it along: `let received = idem::Received::new(payload).redelivered(flag);`, then `received.on(&pool)`"
)]
pub trait ReceivedSource<'c>: Source<'c> {
    /// What was received, and the pool.
    #[doc(hidden)]
    fn parts(&self) -> (&Received, &Pool<Self::Database>);
}

#[diagnostic::do_not_recommend]
impl<DB: Backend> PoolSource<'_> for &Pool<DB> {
    fn pool(&self) -> &Pool<DB> {
        self
    }
}

#[diagnostic::do_not_recommend]
impl<'c, S: PoolSource<'c>> PoolSource<'c> for Unprepared<S> {
    fn pool(&self) -> &Pool<S::Database> {
        self.0.pool()
    }
}

#[diagnostic::do_not_recommend]
impl<'c, S: PoolSource<'c>> ReceivedSource<'c> for On<S> {
    fn parts(&self) -> (&Received, &Pool<S::Database>) {
        (&self.received, self.source.pool())
    }
}

#[diagnostic::do_not_recommend]
impl<'c, S: ReceivedSource<'c>> ReceivedSource<'c> for Unprepared<S> {
    fn parts(&self) -> (&Received, &Pool<S::Database>) {
        self.0.parts()
    }
}

#[diagnostic::do_not_recommend]
impl<'c, S: Source<'c>> Source<'c> for On<S> {
    type Database = S::Database;

    fn shared_pool(&self) -> Option<&Pool<S::Database>> {
        self.source.shared_pool()
    }

    fn connect(self) -> Connecting<'c, S::Database> {
        carrying(self.source.connect(), self.received)
    }

    /// A replay runs statements before its claim, so it cannot leave BEGIN to the claim.
    fn connect_parked(self) -> Connecting<'c, S::Database> {
        match self.received.0.letter {
            Some(_) => self.connect(),
            None => carrying(self.source.connect_parked(), self.received),
        }
    }

    fn recall(&self, request: Request<'_>) -> Recalled {
        if let Request::Message(message) = request {
            self.received.note(message.consumer, hash(message.identity()), None);
            // Versions are never pruned, and a message whose day has been dropped is refused.
            if message.version.is_none() && message.day.is_none() {
                let (consumer, key) = (message.consumer.to_owned(), message.identity().key.to_owned());
                let fingerprint = message.fingerprint.map(|digest| digest.bytes.to_vec());
                self.received.trail().called.push((consumer, key, fingerprint));
            }
        }
        match self.received.0.letter {
            Some(_) => Recalled::Unknown(None),
            None => self.source.recall(request),
        }
    }
}

fn carrying<DB: Backend>(connecting: Connecting<'_, DB>, received: Received) -> Connecting<'_, DB> {
    Box::pin(async move {
        let mut link = connecting.await?;
        let given_up = received.trail().given_up.clone();
        for (consumer, key) in given_up {
            let mark = mark_went_on(DB::KIND, &consumer, &key);
            match Box::pin(aside::run(&mut link, &mark)).await {
                // This handler may have its claims in another database than the letter.
                Ok(_) | Err(Error::Letter(LetterError::NoTables(_))) => {}
                Err(error) => return Err(error),
            }
        }
        link.received = Some(received);
        Ok(link)
    })
}
