//! The builder of a consumer's routes.

use std::any::TypeId;
use std::fmt;
use std::sync::Arc;

use idem::Backend;
use idem::internal::Pattern;

use crate::consumer::Consumer;
use crate::delivery::workload::Workload;
use crate::error::Error;
use crate::inbox::{Waiting, resends};
use crate::message::id::Id;
use crate::message::reader::Switch;
use crate::service::content::{RouteBy, TypeReader};
use crate::service::envelope::Envelope;
use crate::service::envelope::json::seconds;
use crate::service::extract::Scope;
use crate::service::handler::{ErasedHandler, Handler, Messages, Parameters, declared, erase, takes_batches};
use crate::service::routes::{RouteEntry, Routes};

/// A [`Consumer`] with the handlers for each type of message. [`Consumer::on`] makes one, and
/// [`Service::consume`](crate::Service::consume) runs it. `S` is the service's state.
///
/// You need a router if a queue has its own routes, or an [envelope](Self::envelope). Otherwise,
/// [`Service::on`](crate::Service::on) is shorter.
///
/// ```
/// use idem::consumer::{Broker, Consumer};
/// use idem::prelude::*;
/// use idem::service::{Envelope, Router};
///
/// #[idempotent(key = "id", consumer = "billing", attempts = 5)]
/// async fn bill(tx: &mut Tx<Postgres>, id: MessageId, Json(cents): Json<i64>) -> anyhow::Result<()> {
///     sqlx::query("UPDATE totals SET cents = cents + $1").bind(cents).execute(tx).await?;
///     Ok(())
/// }
///
/// async fn run(pool: sqlx::PgPool, queue: impl Broker) -> anyhow::Result<()> {
///     let orders: Router<Postgres> = Consumer::new("orders", queue, Id::Envelope)
///         .on("orders.paid", bill)
///         .ignore("orders.*")
///         .envelope(Envelope::CloudEvents);
///     Ok(Service::new(&pool, "shop").consume(orders).run().await?)
/// }
/// ```
///
/// # Failures
///
/// The methods do not fail. The service refuses to start if a pattern is invalid, if a function is not under
/// `#[idempotent]`, or if two handlers with the same `consumer` would get the same messages. A message that matches no
/// route becomes a dead letter, unless you [ignore](Self::ignore) its type.
///
/// # Compared with `Service::on`
///
/// Routes on the service are called the *short form*, and routers the *long form*. One service can use both. A router
/// has the defaults that [`Service::on`](crate::Service::on) lists, with these exceptions:
///
/// - Startup fails if the outbox has events, unless you call `publish_to` or `relay_elsewhere`.
/// - `/readyz` is the same as `/healthz`, unless the service serves requests.
#[must_use = "pass it to `Service::consume`"]
pub struct Router<DB: Backend, S = ()> {
    pub(super) consumer: Consumer,
    pub(super) routes: Routes<DB, S>,
    /// The first function or setting that could not be added, which the service's start reports.
    pub(super) fault: Option<String>,
    /// Whether these are the routes of `Service::on`, which the service's inbox and its brokers share.
    pub(super) is_own: bool,
    /// Whether a handler takes the service's inbox as a parameter.
    pub(super) takes_inbox: bool,
    /// Whether the consumer has an inbox although the program has not asked for one.
    has_default_inbox: bool,
}

/// What [`Service::consume`](crate::Service::consume) takes: a [`Router`] for the service's database and state.
#[diagnostic::on_unimplemented(
    message = "a service on `{DB}` with the state `{S}` cannot consume a `{Self}`",
    label = "expected a `Router<{DB}, {S}>`",
    note = "if a handler takes `State<T>`, call `.state(value)` before `.consume(..)`, with a `T` or with a state for which `T` implements `FromRef`",
    note = "a consumer becomes a router with its first route, as in `consumer.on(\"orders.paid\", paid)`, and its handlers have to use the service's database"
)]
pub trait IntoRouter<DB: Backend, S> {
    #[doc(hidden)]
    fn into_router(self) -> Router<DB, S>;
}

#[diagnostic::do_not_recommend]
impl<DB: Backend, S> IntoRouter<DB, S> for Router<DB, S> {
    fn into_router(self) -> Self {
        self
    }
}

impl Consumer {
    /// Starts the consumer's routes: see [`Router::on`]. Make its other settings first.
    pub fn on<DB: Backend, S, H, P, Kind, Via>(self, pattern: &str, handler: H) -> Router<DB, S>
    where
        H: Handler<DB, P, Kind>,
        P: Parameters<S, Via>,
    {
        self.into_routes().on(pattern, handler)
    }

    /// Starts the consumer's routes with a handler that may lag behind: see [`Router::on_lagging`].
    pub fn on_lagging<DB: Backend, S, H, P, Kind, Via>(self, pattern: &str, handler: H) -> Router<DB, S>
    where
        H: Handler<DB, P, Kind>,
        P: Parameters<S, Via>,
    {
        self.into_routes().on_lagging(pattern, handler)
    }

    fn into_routes<DB: Backend, S>(self) -> Router<DB, S> {
        Router {
            routes: Routes::new(&self),
            consumer: self,
            fault: None,
            is_own: false,
            takes_inbox: false,
            has_default_inbox: false,
        }
    }
}

impl<DB: Backend, S> Router<DB, S> {
    /// Calls this handler for each message whose type matches. In a pattern, `*` stands for one word between dots, `#`
    /// for any number, and a final `>` for at least one. If a wildcard stands next to `:`, `/`, `-` or `_`, that
    /// character separates words too, as in `ObjectCreated:*` and `shop/#`.
    ///
    /// Every handler that matches is called, and has its own claim, attempts and dead letter. They are called one after
    /// the other, in the order of the matching routes, and the service warns once if a slow one keeps delaying the next. A
    /// message that matches no route becomes a dead letter. The next handler does not wait for one that:
    ///
    /// - has failed, or waits behind its own failed message;
    /// - is paused, or has an outage;
    /// - is stuck, or has been running for a minute without a `timeout`;
    /// - has to wait for its own limit or rate;
    /// - is in flight for another delivery of the same message. Only a duplicate without an ordering key meets that.
    ///
    /// Each instance of a generic function is a handler with its own routes and limits, but all share the function's `consumer`.
    ///
    /// A message that has to be tried again holds up its key, and waits for the longest of its handlers' delays.
    /// Handlers without `attempts` share the broker's count.
    ///
    /// A handler with `each` takes a `Vec` of extractors, and gets up to 128 messages that are waiting: see
    /// [batches](https://docs.rs/idem-sqlx/latest/idem/guide/going_faster/index.html#batch-handlers).
    pub fn on<H, P, Kind, Via>(mut self, pattern: &str, handler: H) -> Self
    where
        H: Handler<DB, P, Kind>,
        P: Parameters<S, Via>,
    {
        let pattern = Pattern::new(pattern);
        self.takes_inbox |= P::SCOPES.contains(&Scope::Inbox);
        if let Err(fault) = self.add_route(pattern, handler) {
            self.fault.get_or_insert(fault);
        }
        self
    }

    /// Routes the messages that match `pattern` to `handler`. Fails if that is not an `#[idempotent]` function, or if
    /// its parameters do not fit its attribute.
    fn add_route<H, P, Kind, Via>(&mut self, pattern: Pattern, handler: H) -> Result<(), String>
    where
        H: Handler<DB, P, Kind>,
        P: Parameters<S, Via>,
    {
        let declared = declared::<H>()?;
        let takes_batches = takes_batches(declared, P::SCOPES)?;

        // A handler that is already routed only gains a pattern, so that a message which matches both calls it once.
        let instance = TypeId::of::<H>();
        let entries = &mut self.routes.entries;
        let number = entries.iter().map(|entry| entry.patterns.len()).sum();
        if let Some(entry) = entries.iter_mut().find(|entry| entry.instance == instance) {
            entry.patterns.push(pattern);
            entry.route_numbers.push(number);
            return Ok(());
        }
        entries.push(RouteEntry {
            patterns: vec![pattern],
            route_numbers: vec![number],
            declared,
            instance,
            takes_batches,
            is_lagging: false,
            skips_resends: self.is_own && resends::are_duplicates_for(declared),
            workload: Workload::new(declared, None, None),
            call: erase(handler),
        });
        Ok(())
    }

    /// Like [`on`](Self::on), for a handler that no other handler depends on, such as one that sends mail.
    ///
    /// A lagging handler is called after the message's other handlers, and nobody waits for it. If its call fails, has
    /// to wait or takes over 250 ms, it gets a copy of the message [in the inbox](Consumer::wait_in_inbox), and the
    /// later messages of the key go on. A running call is not interrupted, and the handler still gets its own messages
    /// in order. This applies to all routes of the handler. Without an inbox, or with a full one, the later messages
    /// wait.
    ///
    /// Beside other handlers, one lagging handler never holds all of two or more slots. Several can hold them all
    /// between them, so give slow ones a [`limit_of`](crate::Service::limit_of).
    ///
    /// ```
    /// # use idem::idempotent;
    /// # use idem::service::{Inbox, MessageId};
    /// # #[idempotent(key = "id", consumer = "books")]
    /// # async fn book(_tx: &mut sqlx::SqliteConnection, MessageId(id): MessageId) -> sqlx::Result<()> { Ok(()) }
    /// # #[idempotent(key = "id", consumer = "mails")]
    /// # async fn mail(_tx: &mut sqlx::SqliteConnection, MessageId(id): MessageId) -> sqlx::Result<()> { Ok(()) }
    /// # fn routes(inbox: Inbox<sqlx::Sqlite>) -> idem::service::Router<sqlx::Sqlite> {
    /// // A customer's payment is booked even if the mail about the invoice has not gone out yet.
    /// inbox.consumer().on("invoice.paid", book).on_lagging("invoice.created", mail)
    /// # }
    /// ```
    pub fn on_lagging<H, P, Kind, Via>(self, pattern: &str, handler: H) -> Self
    where
        H: Handler<DB, P, Kind>,
        P: Parameters<S, Via>,
    {
        let mut router = self.on(pattern, handler);
        for entry in &mut router.routes.entries {
            entry.is_lagging |= entry.instance == TypeId::of::<H>();
        }
        router
    }

    /// Acknowledges the messages that match this pattern and no route, without a dead letter. `"#"` ignores every
    /// unknown type, except that of a job, as `Inbox::send` and `idem send` add them.
    pub fn ignore(mut self, pattern: &str) -> Self {
        self.routes.ignored.push(Pattern::new(pattern));
        self
    }

    /// Where a message's type comes from. Default: [`RouteBy::AnyName`].
    pub fn by(mut self, by: RouteBy) -> Self {
        self.routes.type_reader = TypeReader::new(by);
        self
    }

    /// Takes each message out of this envelope, before its id, its order and its routes are found.
    ///
    /// **Use `Id::Envelope` for CloudEvents**, in binary or structured mode. It combines the event's source and id. The
    /// `id` alone is only unique within its source, so `Id::Field("/id")` can lose events. A consumer warns if its `Id`
    /// reads that attribute.
    pub fn envelope(mut self, envelope: Envelope) -> Self {
        self.routes.envelope = Some(envelope);
        self.routes.reader.envelope = Some(envelope.opener());
        self
    }

    /// Gives this id to the messages whose [`Envelope`] is dated at or after `from`, a time in RFC 3339 format. Earlier
    /// messages keep the consumer's own [`Id`], and with it their claims, dead letters and the keys of their effects.
    ///
    /// ```
    /// # use idem::consumer::Id;
    /// # use idem::service::{Envelope, Router};
    /// # fn switch(routes: Router<sqlx::Postgres>) -> Router<sqlx::Postgres> {
    /// routes.envelope(Envelope::CloudEvents).switch_id(Id::Envelope, "2030-06-01T03:00:00Z")
    /// # }
    /// ```
    ///
    /// Until that time, replicas with and without the switch agree on every id, so a rolling deploy is safe.
    ///
    /// 1. Choose a time by which **every replica will have the switch**, with room for a slow deploy and for producers
    ///    whose clocks are ahead. After it, do not go back to a program without the switch.
    /// 2. Deploy. Moving the time is another such deploy, which has to finish before both times.
    /// 3. Leave the switch in place. Or, once no earlier message can come again, pass the new id to `Consumer::new`, and
    ///    start once with `waive("id-change")`.
    ///
    /// The service records the switch with each handler's declaration. If a handler has claims, it refuses to start with a
    /// time that passed before it was recorded, or with an unrecorded [`Id::Envelope`] or [`Id::inside`]. It also refuses a
    /// return from `Id::Envelope` to the old id. It does not stop old replicas that are still running at that time.
    ///
    /// # Limits
    ///
    /// - A message without a time keeps the old id, and causes a warning.
    /// - If a producer sends a message before `from`, and again with a new time after it, both copies take effect.
    /// - One message's new id must not be another's old id, as it could be if both are counters.
    pub fn switch_id(mut self, id: Id, from: &str) -> Self {
        let fault = match (seconds(from), &self.routes.reader.switch) {
            (Some(from), None) => {
                self.routes.reader.switch = Some(Switch { id, from });
                return self;
            }
            (None, _) => format!("`switch_id` cannot read the time `{from}`; write it as in `2030-06-01T03:00:00Z`"),
            (_, Some(_)) => "a source can have only one `switch_id`. Finish the earlier switch first".to_owned(),
        };
        self.fault.get_or_insert(fault);
        self
    }

    /// Lets one message go to several handlers with the same `consumer`, if their `key` expressions differ. Call this
    /// only if the keys' values always differ too. Otherwise one of the handlers takes the message for a duplicate.
    pub fn allow_shared_consumers(mut self) -> Self {
        self.routes.allows_shared_consumers = true;
        self
    }

    /// Whether the program has said where failed messages wait.
    pub(super) fn has_chosen(&self) -> bool {
        !self.has_default_inbox && (self.consumer.waiting.is_some() || self.consumer.waits_at_broker)
    }

    /// Gives the consumer an inbox, unless the program has said where its messages wait.
    pub(super) fn with_default_inbox(mut self) -> Self {
        if self.consumer.waiting.is_some() || self.consumer.waits_at_broker {
            return self;
        }
        self.consumer = self.consumer.wait_in_inbox(Waiting::new());
        self.routes.reader.order = self.consumer.reader.order.clone();
        self.routes.policy = self.consumer.policy.clone();
        self.has_default_inbox = true;
        self
    }

    /// Creates an empty router for the routes of `Service::on`.
    pub(super) fn own(consumer: Consumer) -> Self {
        Self {
            is_own: true,
            ..consumer.into_routes()
        }
    }

    /// Creates a router that gives another consumer the same routes of `Service::on`.
    pub(super) fn own_routes_for(&self, consumer: Consumer) -> Self {
        let mut router = Self::own(consumer);
        router.copy_routes(self);
        router
    }

    pub(super) fn copy_routes(&mut self, other: &Self) {
        self.routes.entries = other.routes.entries.iter().map(RouteEntry::share).collect();
        self.routes.ignored.clone_from(&other.routes.ignored);
        self.fault.clone_from(&other.fault);
        self.takes_inbox = other.takes_inbox;
    }

    /// Fails if a route or a setting is invalid in a way that shows without any message.
    pub(super) fn check(&self) -> Result<(), Error> {
        if let Some(fault) = &self.fault {
            return Err(Error::Settings(fault.clone()));
        }
        let name = &self.routes.name;
        if self.consumer.waits_at_broker && self.consumer.waiting.is_some() {
            return Err(Error::Settings(format!(
                "the source `{name}` has an inbox, and also calls `wait_at_broker`; remove that call, or the one of `wait_in_inbox`"
            )));
        }
        if !self.has_chosen() && self.consumer.broker.copies_dead_letters() {
            return Err(Error::Settings(format!(
                "the source `{name}` has `copy_dead_letters`, but its broker gets no copy of a message that fails for good in the \
                 inbox. Call `.wait_at_broker()` on the `Consumer` to get all copies, or `.wait_in_inbox(Waiting::new())` to do without those"
            )));
        }
        self.routes.check()
    }

    fn map_handlers<T>(self, wrap: impl Fn(ErasedHandler<DB, S>) -> ErasedHandler<DB, T>) -> Router<DB, T> {
        Router {
            consumer: self.consumer,
            routes: self.routes.map_handlers(wrap),
            fault: self.fault,
            is_own: self.is_own,
            takes_inbox: self.takes_inbox,
            has_default_inbox: self.has_default_inbox,
        }
    }
}

/// Returns the reason why a route was refused, or `error` if none was. A refused route is missing, so a check that
/// needs it would only ask the user to add a route that is already in their code.
pub(super) fn refusal_or<DB: Backend, S>(routers: &[Router<DB, S>], error: Error) -> Error {
    let refusal = routers.iter().find_map(|router| router.check().err());
    refusal.unwrap_or(error)
}

impl<DB: Backend, S> fmt::Debug for Router<DB, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let routes = self
            .routes
            .entries
            .iter()
            .map(|entry| (entry.declared.name, &entry.patterns));
        f.debug_struct("Router")
            .field("consumer", &self.consumer)
            .field("routes", &routes.collect::<Vec<_>>())
            .finish_non_exhaustive()
    }
}

impl<DB: Backend, S: Send + Sync + 'static> Router<DB, S> {
    /// Gives the handlers their state, so that the router needs none any more.
    pub(super) fn with_state(self, state: &Arc<S>) -> Router<DB> {
        self.map_handlers(|call| {
            let state = Arc::clone(state);
            Arc::new(move |source, messages: Messages<'_>, (): &()| call(source, messages, &state))
        })
    }
}

impl<DB: Backend> Router<DB> {
    /// Converts a router that was added before `Service::state` was called. Its handlers ignore the new state.
    pub(super) fn with_any_state<S>(self) -> Router<DB, S> {
        self.map_handlers(|call| Arc::new(move |source, messages: Messages<'_>, _: &S| call(source, messages, &())))
    }
}
