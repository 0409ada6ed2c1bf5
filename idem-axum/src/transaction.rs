//! `Transaction`: lends the request's transaction to its endpoint.

use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Weak};

use axum::extract::FromRequestParts;
use axum::http::{Extensions, request::Parts};
use axum::response::Response;
use idem::Backend;
use idem::delivery::{Claim, Outer};
use tokio::sync::{Mutex, OwnedMappedMutexGuard, OwnedMutexGuard};

use crate::problem::Problem;

/// An open transaction. Dropping it rolls it back.
pub(crate) enum OpenTransaction<DB: Backend> {
    Claim(Box<Claim<'static, DB>>),
    /// A transaction without a claim, for a request without a key.
    Plain(Box<Outer<'static, DB>>),
}

impl<DB: Backend> OpenTransaction<DB> {
    /// Fails if the endpoint has committed its claim.
    pub(crate) async fn roll_back(self) -> Result<(), idem::Error> {
        match self {
            Self::Claim(claim) => claim.try_rollback().await,
            Self::Plain(outer) => {
                outer.rollback().await;
                Ok(())
            }
        }
    }
}

/// The transaction that the endpoint borrows, and what the endpoint wants done with it.
pub(crate) struct Loan<DB: Backend> {
    pub(crate) open: OpenTransaction<DB>,
    pub(crate) intent: Intent,
}

/// What the endpoint wants done with its transaction. A later variant overrides an earlier one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Intent {
    /// The endpoint did not extract the transaction.
    NotTaken,
    /// The response's status decides between commit and rollback.
    ByStatus,
    /// The endpoint called [`Transaction::keep`].
    Keep,
    /// The endpoint called [`Transaction::discard`].
    Discard,
}

/// Holds the transaction while the endpoint runs.
pub(crate) struct Slot<DB: Backend>(Arc<Mutex<Option<Loan<DB>>>>);

impl<DB: Backend> Slot<DB> {
    /// Offers the transaction to the endpoint's extractor. The request only gets a weak reference, so a clone of its
    /// extensions cannot keep the transaction open.
    pub(crate) fn lend(open: OpenTransaction<DB>, extensions: &mut Extensions) -> Self {
        let intent = Intent::NotTaken;
        let slot = Arc::new(Mutex::new(Some(Loan { open, intent })));
        extensions.insert(Arc::downgrade(&slot));
        Self(slot)
    }

    /// Takes the transaction back. Fails if the endpoint moved it into a task that still holds it. The transaction is
    /// then rolled back when that task drops it.
    pub(crate) fn take(self) -> Result<Loan<DB>, Problem> {
        let loan = self.0.try_lock().ok().and_then(|mut loan| loan.take());
        loan.ok_or(Problem::TransactionInUse)
    }
}

/// The extractor for the transaction of a request behind an [`IdempotencyLayer`](crate::IdempotencyLayer). It derefs to
/// the connection, so queries run on `&mut *tx`.
///
/// The layer commits the endpoint's writes together with its response. Writes through a pool are not part of that, and
/// happen again when a failed request is repeated.
///
/// [`IdempotencyLayer`](crate::IdempotencyLayer) has an example. The extractor answers 500 if no layer began a
/// transaction for the request, as with a GET, or if the transaction is extracted twice.
pub struct Transaction<DB: Backend>(OwnedMappedMutexGuard<Option<Loan<DB>>, Loan<DB>>);

impl<DB: Backend> Transaction<DB> {
    /// Makes a 4xx final: the layer commits the writes and events, and stores the response for repeated requests. Use it
    /// for a refusal that has to be recorded, such as a declined card, just before you return that refusal.
    ///
    /// A 5xx, 408 or 429 asks the client to try again, so it is still rolled back. If the writes cannot be committed,
    /// as on PostgreSQL after a failed statement, the client gets a 5xx.
    pub fn keep(&mut self) {
        self.intend(Intent::Keep);
    }

    /// Makes the layer roll the writes back and not store the response, whatever its status. A repeated request runs
    /// again. Use it for a dry run, or for a failure that is reported with a 2xx or 3xx. It overrides [`keep`](Self::keep).
    pub fn discard(&mut self) {
        self.intend(Intent::Discard);
    }

    fn intend(&mut self, intent: Intent) {
        self.0.intent = self.0.intent.max(intent);
    }

    /// Publishes an event to the outbox if and only if the request commits. Call it after the endpoint's other writes.
    ///
    /// # Errors
    ///
    /// Those of [`idem::publish`].
    #[cfg(feature = "outbox")]
    pub async fn publish(&mut self, event: idem::Event) -> Result<idem::outbox::EventId, idem::Error> {
        match &mut self.0.open {
            OpenTransaction::Claim(claim) => claim.publish(event),
            OpenTransaction::Plain(outer) => idem::publish(&mut **outer, event).await,
        }
    }

    fn from_extensions(extensions: &Extensions) -> Result<Self, Problem> {
        let slot = extensions.get::<Weak<Mutex<Option<Loan<DB>>>>>();
        let slot = slot.and_then(Weak::upgrade).ok_or(Problem::NoTransaction)?;
        let guard = slot.try_lock_owned().map_err(|_| Problem::TransactionInUse)?;
        let loan = OwnedMutexGuard::try_map(guard, Option::as_mut);
        let mut transaction = loan.map(Self).map_err(|_| Problem::NoTransaction)?;
        transaction.intend(Intent::ByStatus);
        Ok(transaction)
    }
}

impl<DB: Backend, S: Sync> FromRequestParts<S> for Transaction<DB> {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Response> {
        Self::from_extensions(&parts.extensions).map_err(|problem| problem.respond(None))
    }
}

impl<DB: Backend> Deref for Transaction<DB> {
    type Target = DB::Connection;

    fn deref(&self) -> &DB::Connection {
        match &self.0.open {
            OpenTransaction::Claim(claim) => claim,
            OpenTransaction::Plain(outer) => outer,
        }
    }
}

impl<DB: Backend> DerefMut for Transaction<DB> {
    fn deref_mut(&mut self) -> &mut DB::Connection {
        match &mut self.0.open {
            OpenTransaction::Claim(claim) => claim,
            OpenTransaction::Plain(outer) => outer,
        }
    }
}

impl<DB: Backend> fmt::Debug for Transaction<DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction").finish_non_exhaustive()
    }
}
