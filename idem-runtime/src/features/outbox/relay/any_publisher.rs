//! A publisher without its type, so that the relay is not compiled again for each one.

use futures_util::future::BoxFuture;

use crate::features::outbox::outgoing::Outgoing;
use crate::features::outbox::publisher::{PublishError, Publisher};

/// What a relay needs of a [`Publisher`].
pub(super) trait AnyPublisher: Send + Sync {
    fn publish<'a>(&'a self, event: &'a Outgoing) -> BoxFuture<'a, Result<(), PublishError>>;
    fn isolates_refusals(&self) -> bool;
}

impl<P: Publisher> AnyPublisher for P {
    fn publish<'a>(&'a self, event: &'a Outgoing) -> BoxFuture<'a, Result<(), PublishError>> {
        Box::pin(Publisher::publish(self, event))
    }

    fn isolates_refusals(&self) -> bool {
        Publisher::isolates_refusals(self)
    }
}
