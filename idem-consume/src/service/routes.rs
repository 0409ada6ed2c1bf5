//! Finds the handlers of a message.

mod replay;

use std::any::TypeId;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::FutureExt as _;
use idem::coalescing::batches::Batches;
use idem::delivery::Workers;
use idem::failures::Replaying;
use idem::internal::JOB;
use idem::internal::{Pattern, QueueName, unrouted_error};
use idem::retention::Handler as Declared;
use idem::{Backend, Policy, Received, replicas};

use crate::brokers::{Capabilities, INBOX, TypeGroups};
use crate::consumer::Consumer;
use crate::consumer::hazards::{self, Sample};
use crate::delivery::entrance::HandlerEntrance;
use crate::delivery::handler::{Judgement, single};
use crate::delivery::routing::{Route, Target, in_order_of_routes};
use crate::delivery::shared::CountIgnored;
use crate::delivery::workload::Workload;
use crate::error::Error;
use crate::health::blocking;
use crate::inbox::resends::ResendWatch;
#[cfg(feature = "webhooks")]
use crate::inbox::webhook::unreadable::UnreadableWebhooks;
use crate::message::Message;
use crate::message::origin;
use crate::message::reader::{OpenEnvelope, Reader};
use crate::replicas::Peers;
use crate::service::batches::Batcher;
use crate::service::content::{RouteBy, TypeReader};
use crate::service::context::Context;
use crate::service::duplicates::DuplicateWatch;
use crate::service::envelope::Envelope;
use crate::service::handler::{ErasedHandler, Messages};
use crate::service::route_watch::IgnoredMessage;
use crate::service::twins::TwinWatch;

pub(super) const UNROUTED: &str = "no route leads this letter to its handler; add one, or drop the letter";

/// The routes of one consumer. `S` is the state that its handlers still need: in a running service, they have theirs.
pub(super) struct Routes<DB: Backend, S = ()> {
    pub(super) name: String,
    pub(super) reader: Reader,
    pub(super) policy: Policy,
    pub(super) timeout: Option<Duration>,
    pub(super) entries: Vec<RouteEntry<DB, S>>,
    pub(super) ignored: Vec<Pattern>,
    pub(super) type_reader: TypeReader,
    pub(super) envelope: Option<Envelope>,
    pub(super) allows_shared_consumers: bool,
}

/// One handler, with all the patterns that lead to it.
pub(super) struct RouteEntry<DB: Backend, S = ()> {
    pub(super) patterns: Vec<Pattern>,
    /// For each pattern, how many of the consumer's routes were added before it.
    pub(super) route_numbers: Vec<usize>,
    pub(super) declared: &'static Declared,
    /// The function's type. The instances of a generic function differ in this, and share `declared`.
    pub(super) instance: TypeId,
    pub(super) takes_batches: bool,
    pub(super) is_lagging: bool,
    /// Whether a message that the handler sends to the service's own inbox, with its own id and type, comes back to it as a
    /// duplicate.
    pub(super) skips_resends: bool,
    pub(super) workload: Arc<Workload>,
    pub(super) call: ErasedHandler<DB, S>,
}

/// A function under the attribute, as other processes and the database know it.
pub(super) struct Function<'r, DB: Backend, S> {
    pub(super) declared: &'static Declared,
    entries: Vec<&'r RouteEntry<DB, S>>,
}

impl<DB: Backend, S> Function<'_, DB, S> {
    pub(super) fn patterns(&self) -> impl Iterator<Item = &String> {
        let patterns = self.entries.iter().flat_map(|entry| &entry.patterns);
        patterns.map(|pattern| &pattern.text)
    }
}

impl<DB: Backend, S> RouteEntry<DB, S> {
    /// The same handler and patterns, for another consumer.
    pub(super) fn share(&self) -> Self {
        Self {
            patterns: self.patterns.clone(),
            route_numbers: self.route_numbers.clone(),
            call: Arc::clone(&self.call),
            workload: Arc::clone(&self.workload),
            ..*self
        }
    }

    /// The handler's routes, each as its number and its pattern.
    pub(super) fn routes(&self) -> impl Iterator<Item = (usize, &Pattern)> {
        self.route_numbers.iter().copied().zip(&self.patterns)
    }

    /// The number of the handler's first route that matches one of these types.
    pub(super) fn first_match(&self, types: &[String]) -> Option<usize> {
        let (number, _) = self
            .routes()
            .find(|(_, pattern)| types.iter().any(|kind| pattern.matches(kind)))?;
        Some(number)
    }

    /// Returns the watch over what the handler sends through its `Inbox` parameter, if it needs one.
    pub(super) fn resend_watch(&self, context: &Context) -> Option<ResendWatch> {
        self.skips_resends
            .then(|| ResendWatch::new(self.declared.name, &context.warn))
    }

    /// Whether the handler's calls wait in a queue, to share transactions.
    pub(super) fn has_queue(&self) -> bool {
        self.declared.coalesces || self.takes_batches
    }

    /// Whether several messages of one key may wait together in the handler's queue for a shared transaction. They may
    /// not if the handler calls external APIs through effects. An effect is called before the message enters the queue,
    /// so nothing would keep those calls in order.
    fn takes_followers(&self) -> bool {
        self.has_queue() && self.declared.effects.is_empty() && self.declared.longest_call.is_zero()
    }
}

impl<DB: Backend, S> Routes<DB, S> {
    pub(super) fn new(consumer: &Consumer) -> Self {
        Self {
            name: consumer.status.consumer.clone(),
            reader: consumer.reader.clone(),
            policy: consumer.policy.clone(),
            timeout: consumer.timeout,
            entries: Vec::new(),
            ignored: Vec::new(),
            type_reader: TypeReader::default(),
            envelope: None,
            allows_shared_consumers: false,
        }
    }

    /// The same routes, with handlers that take another type of state.
    pub(super) fn map_handlers<T>(self, wrap: impl Fn(ErasedHandler<DB, S>) -> ErasedHandler<DB, T>) -> Routes<DB, T> {
        let entries = self.entries.into_iter().map(|entry| RouteEntry {
            patterns: entry.patterns,
            route_numbers: entry.route_numbers,
            declared: entry.declared,
            instance: entry.instance,
            takes_batches: entry.takes_batches,
            is_lagging: entry.is_lagging,
            skips_resends: entry.skips_resends,
            workload: entry.workload,
            call: wrap(entry.call),
        });
        Routes {
            name: self.name,
            reader: self.reader,
            policy: self.policy,
            timeout: self.timeout,
            entries: entries.collect(),
            ignored: self.ignored,
            type_reader: self.type_reader,
            envelope: self.envelope,
            allows_shared_consumers: self.allows_shared_consumers,
        }
    }

    /// Fails if a pattern or a setting is invalid, or if two handlers would evidently share a claim.
    pub(super) fn check(&self) -> Result<(), Error> {
        self.type_reader.check()?;
        let patterns = self.entries.iter().flat_map(|entry| &entry.patterns);
        for pattern in patterns.chain(&self.ignored) {
            pattern.check().map_err(Error::Settings)?;
            // Use the pattern's own text as a sample type, to find handlers that get the same messages. Other overlaps
            // are detected when such a message arrives.
            let matching = self.matching(std::slice::from_ref(&pattern.text));
            self.check_consumers(&matching).map_err(Error::Settings)?;
        }
        Ok(())
    }

    #[cfg(feature = "schedule")]
    pub(super) fn has_route(&self, kind: &str) -> bool {
        !self.matching(&[kind.to_owned()]).is_empty()
    }

    /// The indexes of the entries that match one of these types, in the order in which they are called.
    fn matching(&self, types: &[String]) -> Vec<usize> {
        let mut matching = in_order_of_routes(self.entries.iter().map(|entry| entry.first_match(types)));
        matching.sort_by_key(|index| self.lags(&self.entries[*index]));
        matching
    }

    /// Whether nobody waits for this handler. Functions that share a `consumer` share their copies in the inbox, so they
    /// lag only if all of them do.
    pub(super) fn lags(&self, entry: &RouteEntry<DB, S>) -> bool {
        let is_relative = |other: &&RouteEntry<DB, S>| other.declared.consumer == entry.declared.consumer;
        entry.is_lagging && self.entries.iter().filter(is_relative).all(|other| other.is_lagging)
    }

    /// Fails if two of these handlers have the same `consumer`, and so could share a claim. Different `key` expressions
    /// are not enough, since they may give the same value, unless the program allows that.
    fn check_consumers(&self, matching: &[usize]) -> Result<(), String> {
        let declared = || self.select(matching).map(|entry| entry.declared);
        for (index, later) in declared().enumerate() {
            for earlier in declared().take(index).filter(|other| other.consumer == later.consumer) {
                if std::ptr::eq(earlier, later) {
                    return Err(format!(
                        "two instances of the generic handler `{}` get the same messages and share the consumer name \
                         `{}`, so the second would skip every message as a duplicate. To fix that, route each type of \
                         message to only one of them",
                        later.name, later.consumer
                    ));
                }
                let remedy = if earlier.key == later.key {
                    ""
                } else if self.allows_shared_consumers {
                    continue;
                } else {
                    ", or call `allow_shared_consumers()` if their keys never have the same value"
                };
                let (first, second) = if earlier.name == later.name {
                    (earlier.path(), later.path())
                } else {
                    (earlier.name.to_owned(), later.name.to_owned())
                };
                return Err(format!(
                    "`{first}` and `{second}` get the same messages and share the consumer name `{}`, so the second would skip \
                     every message as a duplicate. To fix that, give each handler its own `consumer`{remedy}",
                    later.consumer
                ));
            }
        }
        Ok(())
    }

    fn select<'a>(&'a self, indexes: &'a [usize]) -> impl Iterator<Item = &'a RouteEntry<DB, S>> {
        indexes.iter().filter_map(|index| self.entries.get(*index))
    }

    /// The indexes of a message's handlers, or why it becomes a dead letter. An ignored message has none.
    fn find(&self, received: &Received, opened: Option<&OpenEnvelope>) -> Result<Vec<usize>, String> {
        let types = self.type_reader.types(received, opened)?;
        let matching = self.matching(&types);
        if matching.is_empty() && !self.ignores(received, &types) {
            return Err(unrouted_error(&self.name, &types));
        }
        self.check_consumers(&matching)?;
        Ok(matching)
    }

    /// Whether an `ignore` matches the message. A bare wildcard matches no job, since the program has sent that to be done.
    fn ignores(&self, received: &Received, types: &[String]) -> bool {
        let is_job = self.reader.system == INBOX && origin::text(received, JOB).is_some();
        let applies = |pattern: &&Pattern| !is_job || !matches!(pattern.text.as_str(), "#" | ">");
        let mut patterns = self.ignored.iter().filter(applies);
        patterns.any(|pattern| types.iter().any(|kind| pattern.matches(kind)))
    }

    /// Returns the entries of each function, which has several if it is generic.
    pub(super) fn by_function(&self) -> Vec<Function<'_, DB, S>> {
        let mut functions: Vec<Function<'_, DB, S>> = Vec::new();
        for entry in &self.entries {
            let is_its = |function: &&mut Function<'_, DB, S>| std::ptr::eq(function.declared, entry.declared);
            match functions.iter_mut().find(is_its) {
                Some(function) => function.entries.push(entry),
                None => functions.push(Function {
                    declared: entry.declared,
                    entries: vec![entry],
                }),
            }
        }
        functions
    }

    /// The names under which this consumer and its handlers store dead letters.
    pub(super) fn consumers(&self) -> impl Iterator<Item = &str> {
        let handler_names = self.entries.iter().map(|entry| entry.declared.consumer);
        std::iter::once(self.name.as_str()).chain(handler_names)
    }

    /// Returns a text that describes how the consumer finds a message's types, which replicas compare to see whether
    /// they do it in the same way. Closures cannot be compared, so with `RouteBy::With` the text includes the patterns,
    /// and changes whenever they do.
    fn reading(&self) -> String {
        let mut reading = format!("{:?} {}", self.envelope, self.type_reader);
        if matches!(self.type_reader.by, RouteBy::With(_)) {
            let patterns = self.entries.iter().flat_map(|entry| &entry.patterns);
            reading.extend(patterns.flat_map(|pattern| [" ", &pattern.text]));
        }
        reading
    }

    /// Returns the ordering key of a dead letter. Dead letters with the same key are replayed in order.
    pub(super) fn lane(&self, letter: &Received) -> Option<Vec<u8>> {
        let lane = self.reader.lane_of_letter(letter.payload(), letter.headers())?;
        Some([self.name.as_bytes(), &[0], &lane].concat())
    }

    /// Finds the routes of the consumer that received a dead letter's message. A dead letter from before the program
    /// used a `Service` names only its handler's `consumer`. In that case, this finds the routes that lead to that
    /// handler.
    pub(super) fn for_letter<'a>(
        mut all: impl Iterator<Item = &'a Arc<Self>> + Clone,
        letter: &Replaying<DB>,
    ) -> Option<&'a Self> {
        let consumer = letter.letter().consumer.as_str();
        let name = origin::text(letter, origin::LOOP).unwrap_or(consumer);
        let leads_to_it = |routes: &&Arc<Self>| {
            let opening = routes.reader.open(letter.payload(), letter.headers());
            let found = opening
                .and_then(|opened| routes.find(letter, opened.as_deref()))
                .unwrap_or_default();
            routes.select(&found).any(|entry| entry.declared.consumer == consumer)
        };
        let named = all.clone().find(|routes| routes.name == name);
        named.or_else(|| all.find(leads_to_it)).map(Arc::as_ref)
    }
}

impl<DB: Backend> Routes<DB> {
    /// Gives the handlers without `attempts` those of the consumer's policy. That excludes a handler whose `each` goes through the
    /// parts of one message, because attempts belong to messages.
    pub(super) fn count_attempts(&mut self) {
        for entry in &mut self.entries {
            if entry.declared.can_count_attempts() && entry.declared.is_batch == entry.takes_batches {
                let call = Arc::clone(&entry.call);
                entry.call = Arc::new(move |source, messages, state| call(source.counting_attempts(), messages, state));
            }
        }
    }

    /// Converts the routes to the function with which a running consumer finds a message's handlers. A batch handler
    /// (one with `each`) runs at most `transactions` batches at once. `entrances` has the entrance of each entry.
    pub(super) fn for_loop(
        self: &Arc<Self>,
        context: &Arc<Context>,
        workers: &Workers<DB>,
        transactions: usize,
        entrances: &[Arc<HandlerEntrance>],
    ) -> Route<DB> {
        let timeout = |entry: &RouteEntry<DB>| entry.declared.timeout.or(self.timeout);

        // Builds the queue that collects a batch handler's messages, with the function that delivers one batch.
        let batcher = |entry: &RouteEntry<DB>, entrance: &HandlerEntrance| {
            let context = Arc::clone(context);
            let call = Arc::clone(&entry.call);
            let source = workers.clone();
            let name = entry.declared.name;
            let deliver = move |received: &Received, messages: Messages<'_>| {
                let delivering = call(received.on(source.clone()), messages, &())?;
                let context = Arc::clone(&context);
                let delivering = delivering.inspect(move |result| context.inspect(name, result));
                Ok(blocking::watch(name, delivering).boxed())
            };
            let queue = Batches::new(entry.declared.consumer, workers.pool(), transactions);
            Batcher::new(
                queue,
                workers,
                entrance.watchdog(workers),
                timeout(entry),
                Box::new(deliver),
            )
        };

        // Builds what the consumer calls for one handler: a function that runs it within the service's hooks, warns if
        // it skips most messages as duplicates, and turns its result into a verdict.
        let target = |(entry, entrance): (&RouteEntry<DB>, &Arc<HandlerEntrance>)| {
            let call = Arc::clone(&entry.call);
            let batcher = if entry.takes_batches {
                Some(batcher(entry, entrance))
            } else {
                None
            };
            let watch = DuplicateWatch::new(entry.declared);
            let senders = context.routes.senders_of(&self.name);
            let twins = if self.reader.system == INBOX && !context.expects_shared_ids {
                TwinWatch::new(entry.declared, &entry.patterns, senders, workers.pool())
            } else {
                None
            };
            let shared = Arc::new((Arc::clone(context), call, batcher, self.reader.clone(), watch, twins));
            let declared = entry.declared;
            let resends = entry.resend_watch(context);
            let handler = move |message: Message<DB>| {
                let shared = Arc::clone(&shared);
                let resends = resends.clone();
                async move {
                    let (context, call, batcher, reader, watch, twins) = &*shared;
                    let result = context
                        .call(declared, resends, call, batcher.as_ref(), reader, &message)
                        .await;
                    context.watch_duplicates(watch, reader, &message, &result);
                    if let Some(twins) = twins
                        && result.as_ref().is_ok_and(|run| run.has_run)
                    {
                        twins.note(&message.id, context);
                    }
                    Judgement {
                        is_duplicate: result.as_ref().is_ok_and(|run| !run.has_run),
                        ..Judgement::new(&message, message.verdict_of_handler(&result), &result)
                    }
                }
            };
            Arc::new(Target {
                handler: single(handler, timeout(entry)),
                declared: Some(entry.declared),
                timeout: timeout(entry),
                entrance: Some(Arc::clone(entrance)),
                has_rivals: self.entries.len() > 1,
                is_lagging: self.entries.len() > 1 && self.lags(entry),
                // Whether a key's next message may join this one's transaction.
                takes_followers: entry.takes_followers(),
                // Let the next message start as soon as this commit does, unless a hook may have more to do afterwards,
                // or that message's timeout would run while it waits for the connection.
                releases_at_commit: context.hooks.is_empty() && timeout(entry).is_none(),
            })
        };

        let targets: Vec<_> = self.entries.iter().zip(entrances).map(target).collect();
        let routes = Arc::clone(self);
        let context = Arc::clone(context);
        let sample = Sample::default();
        Box::new(move |received, opened| {
            // On a sample of the messages, warn of a payload that looks like an envelope which nobody opens.
            if opened.is_none()
                && sample.takes_next()
                && let Some(finding) = hazards::unopened(&routes.name, received.payload())
            {
                context.monitor.warn(&finding);
            }
            let found = routes.find(received, opened)?;
            if found.is_empty() {
                routes.check_former_routes(received, opened, &context)?;
            }
            #[cfg(feature = "webhooks")]
            if !found.is_empty() && routes.reader.system == INBOX {
                crate::inbox::webhook::mode::check(received)?;
            }
            Ok(found.iter().filter_map(|index| targets.get(*index)).cloned().collect())
        })
    }

    /// Fails if a message that would be ignored has waited for a route that has gone.
    fn check_former_routes(
        &self,
        received: &Received,
        opened: Option<&OpenEnvelope>,
        context: &Context,
    ) -> Result<(), String> {
        let types = self.type_reader.types(received, opened)?;
        let sent = SystemTime::now().checked_sub(received.age_at_delivery());
        let row = origin::text(received, origin::POSITION).and_then(|position| position.parse().ok());
        context
            .routes
            .check_former_routes(&self.ignored_message(&types), sent.unwrap_or(UNIX_EPOCH), row)
    }

    /// Returns the function that counts an ignored message, and warns if it seems meant for a handler.
    pub(super) fn counter_of_ignored(self: &Arc<Self>, context: &Arc<Context>) -> CountIgnored {
        let routes = Arc::clone(self);
        let context = Arc::clone(context);
        #[cfg(feature = "webhooks")]
        let unreadable = UnreadableWebhooks::default();
        Arc::new(move |received| {
            let Some(types) = routes.types(received) else { return };
            #[cfg(feature = "webhooks")]
            if routes.reader.system == INBOX {
                unreadable.warn_if_one(&routes.name, &routes.reader, &types, received);
            }
            let message = routes.ignored_message(&types);
            // Only the messages of an inbox have senders.
            if context.routes.count(&message) && routes.reader.system == INBOX {
                for entry in &routes.entries {
                    let near_miss = |route| context.routes.near_miss(&message, route, entry.declared.name);
                    if let Some(finding) = entry.patterns.iter().find_map(near_miss) {
                        context.routes.warn(&context.monitor, finding);
                    }
                }
            }
        })
    }

    fn ignored_message<'a>(&'a self, types: &'a [String]) -> IgnoredMessage<'a> {
        IgnoredMessage {
            consumer: &self.name,
            types,
            ignores: &self.ignored,
        }
    }

    /// Opens a message's envelope, and returns its types. Returns `None` if it cannot be read.
    fn types(&self, message: &Received) -> Option<Vec<String>> {
        let opened = self.reader.open(message.payload(), message.headers()).ok()?;
        self.type_reader.types(message, opened.as_deref()).ok()
    }

    /// Returns the function that tells which topics lead to the same handlers, or `None` if there is only one handler.
    /// Under a serial limit, messages keep their order of arrival, so only those of lagging and paced handlers get a group.
    pub(super) fn type_groups(self: &Arc<Self>, is_serial: bool) -> Option<TypeGroups> {
        if self.entries.len() < 2 {
            return None;
        }
        let routes = Arc::clone(self);
        Some(Arc::new(move |topic| {
            // If the type is read from elsewhere, the topic is still the best guess at which messages are alike.
            let is_type =
                matches!(routes.type_reader.by, RouteBy::AnyName | RouteBy::Topic) && routes.envelope.is_none();
            let hasher = BuildHasherDefault::<DefaultHasher>::new();
            if !is_type {
                return (!is_serial).then(|| hasher.hash_one(topic));
            }
            let matching = routes.matching(&[topic.to_owned()]);
            let may_be_passed = |entry: &RouteEntry<DB>| routes.lags(entry) || entry.workload.pace.is_some();
            let keeps_order = is_serial && !routes.select(&matching).all(may_be_passed);
            (!keeps_order).then(|| hasher.hash_one(&matching))
        }))
    }

    /// Creates the consumer's view of its replicas.
    pub(super) fn peers(self: &Arc<Self>, service: &str, consumer: &Consumer, has_deploys: bool) -> Peers {
        let routes = Arc::clone(self);
        Peers::new(
            service,
            self.describe(consumer),
            Box::new(move |message| routes.types(message)),
            has_deploys,
        )
    }

    /// Describes the routes to the other processes.
    pub(super) fn describe(&self, consumer: &Consumer) -> replicas::Consumer {
        let handler = |function: Function<'_, DB, ()>| {
            let mut handler = replicas::Handler::default();
            function.declared.consumer.clone_into(&mut handler.consumer);
            handler.function = function.declared.path();
            handler.patterns = function.patterns().cloned().collect();
            handler.is_lagging = function.entries.iter().all(|entry| entry.is_lagging);
            handler
        };
        let mut own = replicas::Consumer::default();
        own.name.clone_from(&self.name);
        own.queue = queue(consumer);
        own.has_inbox = consumer.waiting.is_some();
        own.reading = self.reading();
        own.handlers = self.by_function().into_iter().map(handler).collect();
        own
    }
}

/// Names a consumer's source, as in `kafka orders`. Replicas compare this to find out whether they read the same queue.
pub(super) fn queue(consumer: &Consumer) -> String {
    let Capabilities { system, queue, .. } = consumer.broker.capabilities();
    QueueName { system, name: &queue }.to_string()
}
