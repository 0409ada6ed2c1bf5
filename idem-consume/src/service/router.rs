//! The builder of a consumer's routes.

use std::fmt;

use idem::Backend;

use crate::consumer::Consumer;
use crate::service::content::{Envelope, RouteBy};
use crate::service::handler::{Handler, Parameters, declared, erase};
use crate::service::pattern::Pattern;
use crate::service::routes::{Entry, Routes};

/// A [`Consumer`] with the handlers for each type of message. [`Consumer::on`] makes one, and
/// [`Service::consume`](crate::Service::consume) runs it. `S` is the service's state.
#[must_use = "pass it to `Service::consume`"]
pub struct Router<DB: Backend, S = ()> {
    pub(super) consumer: Consumer,
    pub(super) routes: Routes<DB, S>,
    /// The first function that could not be added, which the service's start reports.
    pub(super) fault: Option<String>,
}

impl Consumer {
    /// Starts the consumer's routes: see [`Router::on`]. Make its other settings first.
    pub fn on<DB: Backend, S, H, P, Kind>(self, pattern: &str, handler: H) -> Router<DB, S>
    where
        H: Handler<DB, P, Kind>,
        P: Parameters<S>,
    {
        let router = Router {
            routes: Routes::new(&self),
            consumer: self,
            fault: None,
        };
        router.on(pattern, handler)
    }
}

impl<DB: Backend, S> Router<DB, S> {
    /// Calls this handler for each message whose type matches. In a pattern, `*` stands for one word between dots, `#`
    /// for any number, and a final `>` for at least one.
    ///
    /// Every handler that matches is called, one after the other, and has its own claim, attempts and dead letter. A
    /// message that matches no route becomes a dead letter.
    ///
    /// A message that has to be tried again holds up its key, and waits for the longest of its handlers' delays.
    /// Handlers without `attempts` share the broker's count.
    pub fn on<H, P, Kind>(mut self, pattern: &str, handler: H) -> Self
    where
        H: Handler<DB, P, Kind>,
        P: Parameters<S>,
    {
        let pattern = Pattern(pattern.to_owned());
        let entries = &mut self.routes.entries;
        match declared::<H>() {
            Ok(declared) => match entries.iter_mut().find(|it| std::ptr::eq(it.declared, declared)) {
                Some(entry) => entry.patterns.push(pattern),
                None => entries.push(Entry {
                    patterns: vec![pattern],
                    declared,
                    call: erase(handler),
                }),
            },
            Err(fault) => _ = self.fault.get_or_insert(fault),
        }
        self
    }

    /// Acknowledges the messages that match this pattern and no route, without a dead letter. `"#"` ignores every
    /// unknown type.
    pub fn ignore(mut self, pattern: &str) -> Self {
        self.routes.ignored.push(Pattern(pattern.to_owned()));
        self
    }

    /// Where a message's type comes from. Default: [`RouteBy::AnyName`].
    pub fn by(mut self, by: RouteBy) -> Self {
        self.routes.by = by;
        self
    }

    /// Takes each message out of this envelope, before it is routed.
    pub fn envelope(mut self, envelope: Envelope) -> Self {
        self.routes.envelope = Some(envelope);
        self
    }

    /// Lets one message go to several handlers with the same `consumer`, if their `key` expressions differ. Call this
    /// only if the keys' values always differ too. Otherwise one of the handlers takes the message for a duplicate.
    pub fn allow_shared_consumers(mut self) -> Self {
        self.routes.allows_shared_consumers = true;
        self
    }
}

impl<DB: Backend, S> fmt::Debug for Router<DB, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let routes = self.routes.entries.iter().map(|it| (it.declared.name, &it.patterns));
        f.debug_struct("Router")
            .field("consumer", &self.consumer)
            .field("routes", &routes.collect::<Vec<_>>())
            .finish_non_exhaustive()
    }
}

impl<DB: Backend> Router<DB> {
    /// A router that was added before the service got its state. Its handlers need none.
    pub(super) fn with_any_state<S>(self) -> Router<DB, S> {
        Router {
            consumer: self.consumer,
            routes: self.routes.with_any_state(),
            fault: self.fault,
        }
    }
}
