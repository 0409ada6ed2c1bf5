//! Finds the handlers of a message, and of a dead letter that is replayed.

use std::sync::Arc;
use std::time::Duration;

use idem::decode::exact_header;
use idem::error::Marked;
use idem::failures::Replaying;
use idem::retention::Handler as Declared;
use idem::{Backend, Policy, Received};

use crate::calls::{Route, Target};
use crate::consumer::Consumer;
use crate::error::Error;
use crate::handler::single;
use crate::id::{Id, Order};
use crate::message::Message;
use crate::origin;
use crate::service::content::{Content, Envelope, RouteBy};
use crate::service::handler::{Erased, Failure, Ran};
use crate::service::health::Monitor;
use crate::service::pattern::Pattern;

pub(super) const UNROUTED: &str = "no route leads this letter to its handler; add one, or drop the letter";

/// The routes of one consumer.
pub(super) struct Routes<DB: Backend, S> {
    pub(super) name: String,
    system: &'static str,
    id: Id,
    order: Order,
    pub(super) policy: Policy,
    timeout: Option<Duration>,
    pub(super) entries: Vec<Entry<DB, S>>,
    pub(super) ignored: Vec<Pattern>,
    pub(super) by: RouteBy,
    pub(super) envelope: Option<Envelope>,
    pub(super) allows_shared_consumers: bool,
}

/// One handler, with all the patterns that lead to it.
pub(super) struct Entry<DB: Backend, S> {
    pub(super) patterns: Vec<Pattern>,
    pub(super) declared: &'static Declared,
    pub(super) call: Erased<DB, S>,
}

/// What all handlers of a service are called with.
pub(super) struct Context<S> {
    pub(super) state: S,
    /// Where to report that a handler publishes, if no relay would send its events.
    pub(super) without_relay: Option<Monitor>,
}

impl<DB: Backend, S> Routes<DB, S> {
    pub(super) fn new(consumer: &Consumer) -> Self {
        Self {
            name: consumer.status.consumer.clone(),
            system: consumer.broker.capabilities().system,
            id: consumer.id.clone(),
            order: consumer.order.clone(),
            policy: consumer.policy.clone(),
            timeout: consumer.timeout,
            entries: Vec::new(),
            ignored: Vec::new(),
            by: RouteBy::default(),
            envelope: None,
            allows_shared_consumers: false,
        }
    }

    /// Refuses what is wrong whatever the messages are.
    pub(super) fn check(&self) -> Result<(), Error> {
        self.by.check()?;
        let patterns = self.entries.iter().flat_map(|entry| &entry.patterns);
        for pattern in patterns.chain(&self.ignored) {
            pattern.check().map_err(Error::Settings)?;
            // A pattern is a type that it matches itself. Routes that meet in other ways are found by their messages.
            let matching = self.matching(std::slice::from_ref(&pattern.0));
            self.check_consumers(&matching).map_err(Error::Settings)?;
        }
        Ok(())
    }

    fn matching(&self, types: &[String]) -> Vec<usize> {
        let matches = |(_, entry): &(_, &Entry<DB, S>)| any_match(&entry.patterns, types);
        self.entries
            .iter()
            .enumerate()
            .filter(matches)
            .map(|(index, _)| index)
            .collect()
    }

    /// Refuses handlers that would share a claim. Different expressions may give the same key, so they prove nothing.
    fn check_consumers(&self, matching: &[usize]) -> Result<(), String> {
        let declared = || self.select(matching).map(|entry| entry.declared);
        for (index, later) in declared().enumerate() {
            for earlier in declared().take(index).filter(|it| it.consumer == later.consumer) {
                let remedy = match (earlier.key == later.key, self.allows_shared_consumers) {
                    (true, _) => "",
                    (false, false) => ", or call `allow_shared_consumers()` if their keys never have the same value",
                    (false, true) => continue,
                };
                return Err(format!(
                    "`{}` and `{}` get the same messages as the consumer `{}`, so the second would take each for a \
                     duplicate; give each handler its own `consumer`{remedy}",
                    earlier.name, later.name, later.consumer
                ));
            }
        }
        Ok(())
    }

    fn select<'a>(&'a self, indexes: &'a [usize]) -> impl Iterator<Item = &'a Entry<DB, S>> {
        indexes.iter().filter_map(|index| self.entries.get(*index))
    }

    /// The indexes of a message's handlers, or why it becomes a dead letter. An ignored message has none.
    fn find(&self, received: &Received) -> Result<Vec<usize>, String> {
        let (inner, types) = Envelope::open(self.envelope, received)?;
        let types = self.by.types(&inner, types)?;
        let matching = self.matching(&types);
        if matching.is_empty() && !any_match(&self.ignored, &types) {
            let shown = types
                .iter()
                .take(8)
                .map(|kind| kind[..kind.floor_char_boundary(200)].escape_debug().to_string());
            return Err(format!(
                "no route of `{}` matches the type `{}`; add one and replay this letter, or `ignore` the type",
                self.name,
                shown.collect::<Vec<_>>().join("` or `")
            ));
        }
        self.check_consumers(&matching)?;
        Ok(matching)
    }

    /// The names under which this consumer and its handlers store dead letters.
    pub(super) fn consumers(&self) -> impl Iterator<Item = &str> {
        let of_handlers = self.entries.iter().map(|entry| entry.declared.consumer);
        std::iter::once(self.name.as_str()).chain(of_handlers)
    }

    /// What a letter shares with those that it must not overtake.
    pub(super) fn lane(&self, letter: &Received) -> Option<Vec<u8>> {
        let key = exact_header(letter.headers(), origin::KEY);
        let lane = self.order.of(letter.payload(), letter.headers(), key)?;
        Some([self.name.as_bytes(), &[0], &lane].concat())
    }

    /// The routes through which a letter came. One from before the service names only its consumer.
    pub(super) fn of_letter<'a>(all: &'a [Arc<Self>], letter: &Replaying<DB>) -> Option<&'a Self> {
        let consumer = letter.letter().consumer.as_str();
        let name = origin::text(letter, origin::LOOP).unwrap_or(consumer);
        let leads_to_it = |routes: &&Arc<Self>| {
            let found = routes.find(letter).unwrap_or_default();
            routes.select(&found).any(|entry| entry.declared.consumer == consumer)
        };
        let named = all.iter().find(|routes| routes.name == name);
        named.or_else(|| all.iter().find(leads_to_it)).map(Arc::as_ref)
    }
}

impl<DB: Backend, S: Send + Sync + 'static> Routes<DB, S> {
    /// The routes in the form that the consumer's loop takes.
    pub(super) fn for_loop(self: &Arc<Self>, context: &Arc<Context<S>>) -> Route<DB> {
        let target = |entry: &Entry<DB, S>| {
            let (call, envelope, context) = (Arc::clone(&entry.call), self.envelope, Arc::clone(context));
            let handler = move |message| {
                let (call, context) = (Arc::clone(&call), Arc::clone(&context));
                async move { context.call(&call, envelope, &message).await }
            };
            Arc::new(Target {
                handler: single(handler, self.timeout),
                declared: Some(entry.declared),
            })
        };
        let (targets, routes): (Vec<_>, _) = (self.entries.iter().map(target).collect(), Arc::clone(self));
        Box::new(move |received| {
            let found = routes.find(received)?;
            Ok(found.iter().filter_map(|index| targets.get(*index)).cloned().collect())
        })
    }

    /// Replays a handler's letter to that handler alone, and any other letter to all handlers of its type. Returns the
    /// first error, after every handler has had its turn.
    pub(super) async fn replay(&self, letter: &Replaying<DB>, context: &Context<S>) -> Result<(), Failure> {
        let permanent = |reason: String| Failure::new(Marked::permanent(reason));
        let message = Message::of_letter_with(letter, &self.id).map_err(Failure::new)?;
        let found = self.find(letter).map_err(permanent)?;
        let mut entries: Vec<_> = self.select(&found).collect();
        let consumer = &letter.letter().consumer;
        // A letter lets other handlers run only after the one that gave it up.
        entries.sort_by_key(|entry| entry.declared.consumer != consumer);
        if let Some(name) = origin::text(letter, origin::HANDLER) {
            entries.retain(|entry| entry.declared.consumer == consumer);
            // The function may have been renamed since. Its consumer cannot be, without losing its claims.
            if entries.iter().any(|entry| entry.declared.name == name) {
                entries.retain(|entry| entry.declared.name == name);
            }
        }
        // An ignored type fails too: only a person may decide that a letter is not needed.
        if entries.is_empty() {
            return Err(permanent(UNROUTED.to_owned()));
        }
        let mut result = Ok(());
        for entry in entries {
            let called = context.call(&entry.call, self.envelope, &message);
            #[cfg(feature = "opentelemetry")]
            let called = {
                let span = crate::otel::span(self.system, &self.name, None, &message);
                crate::otel::run(span, called, |result| result.is_err().then(|| "failed".to_owned()))
            };
            result = result.and(called.await.map(drop));
        }
        result
    }
}

impl<DB: Backend> Routes<DB, ()> {
    pub(super) fn with_any_state<S>(self) -> Routes<DB, S> {
        let entries = self.entries.into_iter().map(
            |Entry {
                 patterns,
                 declared,
                 call,
             }| Entry {
                patterns,
                declared,
                call: Arc::new(move |source, message: &Content, _: &S| call(source, message, &())),
            },
        );
        Routes {
            name: self.name,
            system: self.system,
            id: self.id,
            order: self.order,
            policy: self.policy,
            timeout: self.timeout,
            entries: entries.collect(),
            ignored: self.ignored,
            by: self.by,
            envelope: self.envelope,
            allows_shared_consumers: self.allows_shared_consumers,
        }
    }
}

impl<S> Context<S> {
    async fn call<DB: Backend>(
        &self,
        call: &Erased<DB, S>,
        envelope: Option<Envelope>,
        message: &Message<DB>,
    ) -> Result<Ran, Failure> {
        let (inner, _) = Envelope::open(envelope, message).map_err(|fault| Failure::new(Marked::permanent(fault)))?;
        let id = Arc::clone(&message.id);
        let source = message.worker();
        let delivery = call(source, &Content { id, inner }, &self.state).map_err(Failure::new)?;
        let result = delivery.await;
        if let Some(monitor) = self.without_relay.as_ref().filter(|_| message.has_published()) {
            monitor.lacks_relay();
        }
        result
    }
}

fn any_match(patterns: &[Pattern], types: &[String]) -> bool {
    patterns
        .iter()
        .any(|pattern| types.iter().any(|kind| pattern.matches(kind)))
}
