//! The methods that add routes, webhooks and brokers directly to a `Service`. The service then creates its own inbox, a
//! queue in the database, and builds the consumers itself.

use std::any::Any;

use idem::Backend;

use crate::brokers::{Broker, INBOX};
use crate::consumer::Consumer;
use crate::error::Error;
#[cfg(feature = "webhooks")]
use crate::inbox::Webhook;
use crate::inbox::{Inbox, Waiting};
use crate::message::id::Id;
use crate::service::builder::{Events, Service};
use crate::service::content::{Content, RouteBy, TypeReader};
use crate::service::extract::{FromMessage, Scope};
use crate::service::handler::{Handler, Parameters};
use crate::service::router::{Router, refusal_or};

const NO_INBOX: &str = "the service has no inbox of its own on this database; add its routes with `Service::on`, or pass \
    your `Inbox` as a `State`";

impl<DB: Backend, S> Service<DB, S> {
    /// Calls this handler for each message whose type matches the [pattern](Router::on). If the handler takes a `State`
    /// or is a [method](Handler), call [`state`](Self::state) first.
    ///
    /// The messages come from the service's own [inbox](Self::inbox), and from each [`broker`](Self::broker). These routes have
    /// safer defaults than a [`Consumer`] that runs by itself:
    ///
    /// - A message that has failed waits in the inbox, under [`Policy::patient`](idem::Policy::patient). So an outage or
    ///   a late migration holds up no other handler, and makes no dead letter. Every error is retried, unless it is
    ///   [marked as permanent](idem::error::Marked::permanent).
    /// - A handler without `attempts` gets ten, which are counted in the database. So a message that kills its process
    ///   becomes a dead letter too. This does not apply with `time` or `no_ledger`, or if `each` goes through the parts
    ///   of one message.
    /// - Published events go to the inbox, unless you call [`publish_to`](Self::publish_to).
    /// - `/readyz` means that the service has started and is not stopping.
    ///
    /// ```
    /// use idem::prelude::*;
    ///
    /// #[idempotent(key = "id", consumer = "welcome")]
    /// async fn welcome(tx: &mut Tx<Sqlite>, id: MessageId, Json(user): Json<String>) -> anyhow::Result<()> {
    ///     sqlx::query("INSERT INTO gifts (name) VALUES (?)").bind(user).execute(tx).await?;
    ///     Ok(())
    /// }
    ///
    /// async fn run(pool: sqlx::SqlitePool) -> anyhow::Result<()> {
    ///     Ok(Service::new(&pool, "shop").on("user.created", welcome).run().await?)
    /// }
    /// ```
    pub fn on<H, P, Kind, Via>(self, pattern: &str, handler: H) -> Self
    where
        H: Handler<DB, P, Kind>,
        P: Parameters<S, Via>,
    {
        self.with_own_routes(|router| router.on(pattern, handler))
    }

    /// Like [`on`](Self::on), for a handler that no other handler has to wait for: see [`Router::on_lagging`].
    ///
    /// ```
    /// # use idem::prelude::*;
    /// # #[idempotent(key = "id", consumer = "book")]
    /// # async fn book(_: &mut Tx<Postgres>, id: MessageId) -> anyhow::Result<()> { Ok(()) }
    /// # #[idempotent(key = "id", consumer = "mail")]
    /// # async fn mail(_: &mut Tx<Postgres>, id: MessageId) -> anyhow::Result<()> { Ok(()) }
    /// # async fn example(service: Service<Postgres>) -> anyhow::Result<()> {
    /// // While the mail provider is down, the customer's next payment is still booked.
    /// let service = service.on("invoice.paid", book).on_lagging("invoice.paid", mail);
    /// # Ok(())
    /// # }
    /// ```
    pub fn on_lagging<H, P, Kind, Via>(self, pattern: &str, handler: H) -> Self
    where
        H: Handler<DB, P, Kind>,
        P: Parameters<S, Via>,
    {
        self.with_own_routes(|router| router.on_lagging(pattern, handler))
    }

    /// Drops the messages that match this pattern and no route of [`on`](Self::on), as `stripe:#` does for the rest of a
    /// sender's events. Any other message without a route becomes a dead letter.
    ///
    /// The console and `idem status` count the ignored messages by type. A wildcard does not drop a message that was already
    /// waiting when its route was removed: that becomes a dead letter too.
    ///
    /// Each process counts up to fifty types for each consumer. To silence the warning about a route that only lacks
    /// its sender's name, ignore that exact type.
    ///
    /// ```
    /// # use idem::prelude::*;
    /// # #[idempotent(key = "id", consumer = "book")]
    /// # async fn book(_: &mut Tx<Postgres>, id: MessageId) -> anyhow::Result<()> { Ok(()) }
    /// # async fn example(service: Service<Postgres>) -> anyhow::Result<()> {
    /// let service = service.on("stripe:invoice.paid", book).ignore("stripe:#");
    /// # Ok(())
    /// # }
    /// ```
    pub fn ignore(self, pattern: &str) -> Self {
        self.with_own_routes(|router| router.ignore(pattern))
    }

    /// Says where the routes of [`on`](Self::on) find the type of a [broker](Self::broker)'s message, such as the tag of an enum.
    /// Default: [`RouteBy::AnyName`].
    ///
    /// Jobs, webhooks and the events of idem's outbox, which have the header `event-name`, keep their types. Any other message
    /// that lacks the value becomes a dead letter. If your brokers' messages differ in this, give each broker a [`Router`],
    /// which has its own [`by`](Router::by).
    ///
    /// A `Harness` sends events, so to test this setting, publish to an `InMemory` broker yourself.
    ///
    /// ```
    /// # use idem::prelude::*;
    /// # #[idempotent(key = "id", consumer = "book")]
    /// # async fn book(_: &mut Tx<Postgres>, id: MessageId) -> anyhow::Result<()> { Ok(()) }
    /// # async fn example(service: Service<Postgres>, stream: impl idem::consumer::Broker) -> anyhow::Result<()> {
    /// use idem::service::RouteBy;
    ///
    /// // Each message is a JSON object such as `{"type": "OrderPaid", "order": 17}`.
    /// let service = service.broker(stream, Id::Producer).by(RouteBy::Field("/type")).on("OrderPaid", book);
    /// # Ok(())
    /// # }
    /// ```
    pub fn by(mut self, by: RouteBy) -> Self {
        self.settings.by = by;
        self
    }

    /// Names the service's own inbox. Default: its namespace. The name is stored with each message, so a deployed service
    /// that moves from [`consume`](Self::consume) to [`on`](Self::on) has to keep the name that it gave [`Inbox::new`].
    ///
    /// Handlers and axum's handlers reach this inbox by taking an [`Inbox`] as a parameter.
    pub fn inbox(mut self, name: impl Into<String>) -> Self {
        let inbox = Inbox::new(&self.settings.pool, name);
        let consumer = inbox.consumer();
        self.settings.own_inbox = Some(inbox);
        match self.routers.iter_mut().find(|router| router.is_own) {
            Some(router) => *router = router.own_routes_for(consumer),
            None => self.routers.push(Router::own(consumer)),
        }
        self
    }

    /// Also takes the messages of this queue, topic or stream, with the routes of [`on`](Self::on). `id` says where a
    /// message's id is: [`Id::Event`] for the events of idem's outbox.
    ///
    /// ```
    /// use idem::consumer::Broker;
    /// use idem::prelude::*;
    ///
    /// #[idempotent(key = "id", consumer = "billing")]
    /// async fn bill(tx: &mut Tx<Postgres>, MessageId(id): MessageId) -> anyhow::Result<()> {
    ///     sqlx::query("INSERT INTO invoices (message) VALUES ($1)").bind(&id).execute(tx).await?;
    ///     Ok(())
    /// }
    ///
    /// // `queue` is, for example, an `idem::rabbitmq::Queue` or an `idem::nats::Stream`.
    /// async fn run(pool: sqlx::PgPool, queue: impl Broker) -> anyhow::Result<()> {
    ///     let service = Service::new(&pool, "shop").broker(queue, Id::Producer).on("orders.paid", bill);
    ///     Ok(service.run().await?)
    /// }
    /// ```
    ///
    /// # Failures
    ///
    /// While the broker is unreachable, the service keeps reconnecting, and is unhealthy. If the broker's settings
    /// cannot work with the handlers, [`run`](Self::run) fails. A message without an id becomes a dead letter.
    ///
    /// # The consumer's name
    ///
    /// The consumer's name is the namespace and the kind of broker, as in `shop-nats`. For a second queue on the same
    /// kind of broker, or for other settings, use [`broker_with`](Self::broker_with).
    pub fn broker(self, broker: impl Broker, id: Id) -> Self {
        let name = format!("{}-{}", self.settings.namespace, broker.capabilities().system);
        self.broker_with(Consumer::new(name, broker, id))
    }

    /// Like [`broker`](Self::broker), for a consumer with your own name and settings. You need this to set an
    /// [`Order`](crate::Order), or to read a second queue on the same kind of broker.
    ///
    /// ```
    /// # use idem::prelude::*;
    /// # async fn example(service: Service<Postgres>, queue: impl idem::consumer::Broker) -> anyhow::Result<()> {
    /// use idem::consumer::{Consumer, Order};
    ///
    /// let orders = Consumer::new("orders", queue, Id::Producer).order(Order::Header("customer"));
    /// let service = service.broker_with(orders);
    /// # Ok(())
    /// # }
    /// ```
    pub fn broker_with(mut self, mut consumer: Consumer) -> Self {
        if consumer.waiting.is_none() && !consumer.waits_at_broker {
            consumer = consumer.wait_in_inbox(Waiting::new());
        }
        // Create the service's own inbox, if it has none yet.
        self = self.with_own_routes(|router| router);
        let own = self.routers.iter().find(|router| router.is_own);
        let router = own.map(|own| own.own_routes_for(consumer));
        self.routers.extend(router);
        self
    }

    /// Receives a sender's webhooks at this path of the address that the service [serves](Self::serve), and stores them in
    /// its [inbox](Self::inbox). [`Inbox::webhook`] lists the responses.
    ///
    /// The sender has a [name](Webhook::name), such as `stripe`, so its routes are `stripe:invoice.paid` and so on.
    ///
    /// ```
    /// use idem::prelude::*;
    ///
    /// #[idempotent(key = "id", consumer = "payments")]
    /// async fn book(tx: &mut Tx<Postgres>, MessageId(id): MessageId) -> anyhow::Result<()> {
    ///     sqlx::query("INSERT INTO payments (event) VALUES ($1)").bind(&id).execute(tx).await?;
    ///     Ok(())
    /// }
    ///
    /// async fn run(pool: sqlx::PgPool, secret: &str) -> anyhow::Result<()> {
    ///     let service = Service::new(&pool, "shop")
    ///         .webhook("/stripe", Webhook::stripe(secret)?)
    ///         .on("stripe:invoice.paid", book)
    ///         .ignore("stripe:#")
    ///         .serve("0.0.0.0:8080", ());
    ///     Ok(service.run().await?)
    /// }
    /// ```
    ///
    /// # Failures
    ///
    /// A request with a wrong signature gets a 401. If its message cannot be stored, it gets a 503, so that the sender
    /// retries. The service does not start if it serves no address, or if two webhooks have the same name or path.
    ///
    /// # Panics
    ///
    /// At startup, as [`axum::Router::route`] does: if the path is invalid, or if your router has a POST route for it.
    #[cfg(feature = "webhooks")]
    pub fn webhook(self, path: impl Into<String>, webhook: Webhook) -> Self {
        self.webhook_at([path], webhook)
    }

    /// Like [`webhook`](Self::webhook), for one sender on several paths, as while it moves to a new path or API version.
    /// An event that arrives on two of them takes effect once. If the paths have different secrets, add each with
    /// [`Webhook::or_secret`].
    ///
    /// ```
    /// # use idem::prelude::*;
    /// # async fn example(service: Service<Postgres>, old_secret: &str, new_secret: &str) -> anyhow::Result<()> {
    /// let stripe = Webhook::stripe(old_secret)?.or_secret(new_secret)?;
    /// let service = service.webhook_at(["/stripe", "/v2/stripe"], stripe);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Panics
    ///
    /// As [`webhook`](Self::webhook) does.
    #[cfg(feature = "webhooks")]
    pub fn webhook_at(mut self, paths: impl IntoIterator<Item: Into<String>>, webhook: Webhook) -> Self {
        let webhook = webhook.named_by_default();
        let name = webhook.sender_name().unwrap_or_default();
        self.settings.sender_names.insert(name.to_owned());
        let paths = paths.into_iter().map(Into::into).collect();
        self.settings.webhooks.push((paths, webhook));
        self.with_own_routes(|router| router)
    }

    /// Changes the routes of the service's own inbox, and copies the result to each of its brokers. Creates the inbox
    /// if the service has none yet.
    fn with_own_routes(mut self, change: impl FnOnce(Router<DB, S>) -> Router<DB, S>) -> Self {
        let Some(first) = self.routers.iter().position(|router| router.is_own) else {
            let name = self.settings.namespace.clone();
            return self.inbox(name).with_own_routes(change);
        };
        let changed = change(self.routers.remove(first));
        for other in self.routers.iter_mut().filter(|router| router.is_own) {
            other.copy_routes(&changed);
        }
        self.routers.insert(first, changed);
        self
    }

    /// Gives the routers their default inboxes, and connects the service's own to its relay and its server. This waits until the
    /// service is about to run, so that the order of the builder's calls does not matter. A second call changes nothing.
    pub(super) fn connect_own_inbox(mut self) -> Result<Self, Error> {
        self.routers = self.routers.into_iter().map(Router::with_default_inbox).collect();
        self.apply_by()?;
        if !self.settings.consumes {
            self.settings.monitor.set_ready_once_started();
            // A web process without routes still sends to the service's inbox.
            if self.routers.is_empty() {
                self = self.with_own_routes(|router| router);
            }
            self.settings.inboxes_for_workers = self.inboxes_for_workers();
        }
        let Some(inbox) = self.settings.own_inbox.clone() else {
            if self.routers.iter().any(|router| router.takes_inbox) {
                return Err(Error::Settings(format!("a handler takes an `Inbox`, but {NO_INBOX}")));
            }
            return Ok(self);
        };
        if self.settings.consumes {
            let checked = self.require_routes(&inbox);
            checked.map_err(|no_route| refusal_or(&self.routers, no_route))?;
        }

        // Let `/readyz` succeed from the start until the stop, whatever the health is.
        self.settings.monitor.set_ready_once_started();

        #[cfg(feature = "webhooks")]
        super::webhooks::mount(&mut self.settings, &inbox)?;

        // Let the application's HTTP handlers extract the inbox.
        if let Some((_, router)) = &mut self.settings.server {
            *router = std::mem::take(router).layer(axum::Extension(inbox.clone()));
        }

        // Without another publisher, the service's events go to its own inbox. A web process leaves that to the workers,
        // which refuse to start beside a relay that does not read their inbox.
        if matches!(self.settings.events, Events::Nobody) {
            if !self.settings.consumes {
                return Ok(self.relay_elsewhere());
            }
            self.settings.default_publisher = Some(inbox.name().to_owned());
            self = self.publish_to(inbox);
        }
        Ok(self)
    }

    /// Gives the setting [`by`](Self::by) to the brokers that have the routes of `on`.
    fn apply_by(&mut self) -> Result<(), Error> {
        let brokers = self.routers.iter_mut();
        let brokers = brokers.filter(|router| router.routes.reader.system != INBOX);
        let (own, others): (Vec<_>, Vec<_>) = brokers.partition(|router| router.is_own);

        // A test or a web process may leave the broker out, so only refuse a setting that seems meant for a router.
        if self.settings.by != RouteBy::AnyName
            && own.is_empty()
            && let Some(other) = others.first()
        {
            return Err(Error::Settings(format!(
                "`Service::by` only applies to the sources of `broker` and `broker_with`, but `{}` has its own routes; \
                 call `by` on the router that you pass to `consume`",
                other.routes.name
            )));
        }
        for router in own {
            router.routes.type_reader = TypeReader::except_for_events(self.settings.by.clone());
        }
        Ok(())
    }

    /// Fails if the service's own inbox, or one of its named webhooks, has no route for its messages.
    fn require_routes(&self, inbox: &Inbox<DB>) -> Result<(), Error> {
        let Some(router) = self.routers.iter().find(|router| router.is_own) else {
            return Ok(());
        };
        if router.routes.entries.is_empty() {
            return Err(Error::Settings(format!(
                "the service has the inbox `{}`, but no route for its messages. Add one with `.on(\"TYPE\", handler)`. \
                 If this is a web process, and workers process its messages, call `consume_elsewhere()` instead",
                inbox.name()
            )));
        }
        #[cfg(feature = "webhooks")]
        super::webhooks::require_routes(&self.settings, &router.routes)?;
        Ok(())
    }
}

/// The service's [own inbox](Service::inbox), to send messages and to cancel them in the handler's transaction.
impl<S, DB: Backend> FromMessage<S> for Inbox<DB> {
    const SCOPE: Scope = Scope::Inbox;

    fn from_message(message: &Content, _: &S) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        let inbox = message
            .own_inbox
            .as_deref()
            .and_then(<dyn Any + Send + Sync>::downcast_ref::<Self>);
        let mut inbox = inbox.ok_or(NO_INBOX)?.clone();
        let watched = message.resends.as_ref().zip(message.topic());
        inbox.job = watched.map(|(watch, topic)| watch.of_job(&message.id, topic));
        inbox.queue.set_caller(message.caller.clone());
        Ok(inbox)
    }
}

/// The [own inbox](Service::inbox) of the service that serves the request. Without one, the response is a 500.
impl<S: Sync, DB: Backend> axum::extract::FromRequestParts<S> for Inbox<DB> {
    type Rejection = (axum::http::StatusCode, &'static str);

    async fn from_request_parts(parts: &mut axum::http::request::Parts, _: &S) -> Result<Self, Self::Rejection> {
        let inbox = parts.extensions.get::<Self>().cloned();
        inbox.ok_or((axum::http::StatusCode::INTERNAL_SERVER_ERROR, NO_INBOX))
    }
}
