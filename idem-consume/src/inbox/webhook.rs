//! The settings of a webhook: how its requests are verified, and how their messages are named.

mod body;
mod message;
pub(crate) mod mode;
mod outcome;
mod route;
mod secrets;
mod senders;
pub(crate) mod strays;
pub(crate) mod traffic;
pub(crate) mod unreadable;
mod verified;

use std::fmt;
use std::time::Duration;

use axum::body::Bytes;
use axum::http::Request;
use futures_util::future::BoxFuture;

use crate::error::Error;
use crate::inbox::webhook::senders::Sender;
pub use crate::inbox::webhook::verified::{Acceptance, Rejection, Verified};
use crate::message::id::check_pointer;

/// The default limit of a body. Every database stores this much.
pub(crate) const DEFAULT_MAX_BYTES: usize = 990_000;
/// GitHub caps its payloads at 25 MB.
const GITHUB_MAX_BYTES: usize = 25 << 20;
const LONGEST_NAME: usize = 64;
/// The header in which a message carries its [tenant](Verified::tenant).
pub(crate) const TENANT_HEADER: &str = "webhook-tenant";

type Verifier = Box<dyn Fn(Request<Bytes>) -> BoxFuture<'static, Result<Acceptance, Rejection>> + Send + Sync>;

/// How one sender's webhooks are verified, and what identifies them.
///
/// Pass it to [`Service::webhook`](crate::Service::webhook), or make a route for your own router with
/// [`Inbox::webhook`](crate::Inbox::webhook), whose documentation lists the responses.
///
/// ```
/// use idem::prelude::*;
///
/// #[idempotent(key = "id", consumer = "payments")]
/// async fn book(tx: &mut Tx<Postgres>, id: MessageId) -> anyhow::Result<()> {
///     sqlx::query("INSERT INTO payments (event) VALUES ($1)").bind(&id.0).execute(tx).await?;
///     Ok(())
/// }
///
/// async fn run(pool: sqlx::PgPool, secret: &str) -> anyhow::Result<()> {
///     let stripe = Webhook::stripe(secret)?.livemode(std::env::var("ENVIRONMENT")? == "production")?;
///     let service = Service::new(&pool, "shop")
///         .webhook("/stripe", stripe)
///         .on("stripe:invoice.paid", book)
///         .serve("0.0.0.0:8080", ());
///     Ok(service.run().await?)
/// }
/// ```
#[must_use]
pub struct Webhook {
    check: Check,
    naming: Naming,
    tolerance: Duration,
    max_bytes: usize,
    key: Option<&'static str>,
    /// The mode of Stripe's events that the program has asked for.
    livemode: Option<bool>,
    has_several_secrets: bool,
    /// Warnings about secrets that look wrong. These texts never quote a secret.
    doubts: Vec<&'static str>,
}

enum Check {
    /// A built-in sender, and the signing keys that were derived from its secrets.
    Signed(Sender, Vec<Vec<u8>>),
    Custom(Verifier),
}

enum Naming {
    /// `Service::webhook` gives the sender its usual name, such as `stripe`. `Inbox::webhook` gives it none.
    Default,
    Named(String),
    Unnamed,
}

#[allow(clippy::missing_errors_doc, reason = "each says when it fails")]
impl Webhook {
    /// Verifies a sender that follows [Standard Webhooks](https://www.standardwebhooks.com), or uses Svix's headers.
    /// Fails unless the secret is Base64, with or without `whsec_` before it.
    ///
    /// The id is the header `webhook-id`. The type is the first of these fields that the payload has: `type`,
    /// `event_type`, `eventType`, `event`, `event_name` and `eventName`. Without any, it is `webhook`. A message of an
    /// [unnamed](Self::unnamed) sender that lacks `type` always matches the route `webhook` as well.
    ///
    /// A payload whose JSON does not parse also has the type `webhook`. If a service ignores it, it logs a warning.
    pub fn standard(secret: &str) -> Result<Self, Error> {
        Self::new(Check::Signed(Sender::Standard, Vec::new())).or_secret(secret)
    }

    /// Verifies Stripe's webhooks, and uses the event's `id` and `type`. Under [`Service::webhook`](crate::Service::webhook),
    /// the sender's [name](Self::name) precedes both, as in `stripe:invoice.paid`. Fails if the secret is empty.
    pub fn stripe(secret: &str) -> Result<Self, Error> {
        Self::new(Check::Signed(Sender::Stripe, Vec::new())).or_secret(secret)
    }

    /// Verifies GitHub's webhooks, which must have the content type `application/json`. The id is the header
    /// `X-GitHub-Delivery`. The type is the event and its action. Under [`Service::webhook`](crate::Service::webhook),
    /// the sender's [name](Self::name) precedes it, so routes are `github:issues.opened` and `github:push`. Fails if the
    /// secret is empty.
    ///
    /// GitHub signs neither these headers nor a time, so anyone who has seen a request can replay it under a new id.
    pub fn github(secret: &str) -> Result<Self, Error> {
        let webhook = Self::new(Check::Signed(Sender::GitHub, Vec::new()));
        webhook.max_bytes(GITHUB_MAX_BYTES).or_secret(secret)
    }

    /// Verifies the webhooks of any other sender with your own function.
    ///
    /// The function gets the whole request, with the path as the client has sent it. It has to check the signature, in
    /// constant time, and the request's age. It returns the request's messages, and may choose the response. If it takes
    /// over 30 seconds, the sender gets a 503. The examples have recipes for Shopify, Slack and Twilio.
    ///
    /// A request is stored whole or not at all, so one message without an id or a type would lose the rest of its batch. The
    /// example gives such an event a type that has no route, which makes it one dead letter. **An `ignore` with a wildcard
    /// would drop it instead.**
    ///
    /// ```
    /// use idem::webhook::{Acceptance, Rejection, Verified, Webhook};
    /// use sha2::{Digest, Sha256};
    /// # async fn is_authentic(_: &axum::http::Request<axum::body::Bytes>) -> bool { false }
    ///
    /// // This sender posts an array of events, and expects a 200.
    /// let webhook = Webhook::from_fn(async |request| {
    ///     if !is_authentic(&request).await {
    ///         return Err(Rejection::Unauthorized("the signature is wrong"));
    ///     }
    ///     let events: Vec<serde_json::Value> = serde_json::from_slice(request.body()).map_err(Rejection::malformed)?;
    ///     let messages = events.iter().map(|event| {
    ///         let payload = event.to_string();
    ///         let text = |field: &str| {
    ///             let is_usable = |text: &&str| (1..=100).contains(&text.len()) && !text.contains(char::is_control);
    ///             event[field].as_str().filter(is_usable)
    ///         };
    ///         let message = match (text("id"), text("event")) {
    ///             (Some(id), Some(kind)) => Verified::new(id, kind),
    ///             // The hash gives the event the same id each time that the batch is sent.
    ///             _ => Verified::new(hex::encode(Sha256::digest(&payload)), "unreadable"),
    ///         };
    ///         message.payload("application/json", payload)
    ///     });
    ///     Ok(Acceptance::new(messages).response("accepted"))
    /// });
    /// ```
    pub fn from_fn<F>(verify: impl Fn(Request<Bytes>) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Acceptance, Rejection>> + Send + 'static,
    {
        Self::new(Check::Custom(Box::new(move |request| Box::pin(verify(request)))))
    }

    fn new(check: Check) -> Self {
        Self {
            check,
            naming: Naming::Default,
            tolerance: Duration::from_mins(5),
            max_bytes: DEFAULT_MAX_BYTES,
            key: None,
            livemode: None,
            has_several_secrets: false,
            doubts: Vec::new(),
        }
    }

    /// Also accepts this secret, during a rotation. Fails if it is invalid, or if the webhook has your own function.
    ///
    /// A secret that cannot be right, such as an API key or one in quotes, causes a warning at startup. For Stripe, also call
    /// [`livemode`](Self::livemode), because test events become dead letters otherwise.
    ///
    /// ```
    /// # use idem::prelude::*;
    /// # async fn example(old_secret: &str, new_secret: &str) -> anyhow::Result<()> {
    /// let stripe = Webhook::stripe(new_secret)?.or_secret(old_secret)?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn or_secret(mut self, secret: &str) -> Result<Self, Error> {
        let Check::Signed(sender, keys) = &mut self.check else {
            return Err(Error::Settings(
                "`or_secret` does not work on a custom webhook. Check each secret in the webhook's own closure instead"
                    .to_owned(),
            ));
        };
        let new_keys = secrets::keys(*sender, secret).map_err(|fault| Error::Settings(fault.to_owned()))?;
        self.has_several_secrets |= !keys.is_empty() && !new_keys.iter().any(|key| keys.contains(key));
        keys.extend(new_keys);
        self.doubts.extend(secrets::doubt(*sender, secret));
        Ok(self)
    }

    /// Names the sender. Its ids and types then begin with the name and a colon, as in `stripe:invoice.paid`, so it can
    /// neither suppress another source's messages nor reach that source's routes. Fails unless the name has 1 to 64
    /// letters, digits, `-` and `_`.
    ///
    /// In [`Service::webhook`](crate::Service::webhook), the default is `stripe`, `github`, `standard` or `custom`. In
    /// [`Inbox::webhook`](crate::Inbox::webhook), a sender has no name by default.
    ///
    /// The name is part of each id, so a message that is sent before and after a change of name takes effect twice. A
    /// service refuses to start with such a change until you accept it. To name a deployed sender safely, first make
    /// the handlers' keys independent of the name, for example by taking the event's id from the payload. The service
    /// warns if it finds one id under two names, or if an unnamed sender shares its inbox with another source.
    ///
    /// The library's functions need the whole id. The command line and the console suggest it if you leave out the
    /// name, and `idem send` warns if the type has a name that the id lacks.
    ///
    /// ```
    /// # use idem::prelude::*;
    /// # #[idempotent(key = "id", consumer = "book")]
    /// # async fn book(_: &mut Tx<Postgres>, id: MessageId) -> anyhow::Result<()> { Ok(()) }
    /// # async fn example(service: Service<Postgres>, secret: &str) -> anyhow::Result<()> {
    /// let bank = Webhook::standard(secret)?.name("bank")?;
    /// let service = service.webhook("/bank", bank).on("bank:payment.received", book);
    /// # Ok(())
    /// # }
    /// ```
    pub fn name(mut self, name: impl Into<String>) -> Result<Self, Error> {
        let name = name.into();
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        if !(1..=LONGEST_NAME).contains(&name.len()) || !name.bytes().all(is_allowed) {
            return Err(Error::Settings(format!(
                "{name:?} cannot be a sender's name; use 1 to {LONGEST_NAME} letters, digits, `-` and `_`"
            )));
        }
        self.naming = Naming::Named(name);
        Ok(self)
    }

    /// Stores ids and types as the sender gives them. Use this to move a deployed route from
    /// [`Inbox::webhook`](crate::Inbox::webhook) to [`Service::webhook`](crate::Service::webhook).
    pub fn unnamed(mut self) -> Self {
        self.naming = Naming::Unnamed;
        self
    }

    /// Says whether this environment takes Stripe's live events or its test events. Take the value from your configuration. Fails for
    /// any other sender.
    ///
    /// | Call | A test event | A live event |
    /// |---|---|---|
    /// | `livemode(true)` | gets a 204, and is only counted | is handled |
    /// | `livemode(false)` | is handled | becomes a dead letter |
    /// | none | is handled, but becomes a dead letter if it is from a connected account, or the webhook has several secrets | is handled |
    ///
    /// The replay of such a dead letter checks the mode again, so the webhook has to be running then, in this process or in a
    /// service on the same database.
    pub fn livemode(mut self, is_live: bool) -> Result<Self, Error> {
        if !matches!(self.check, Check::Signed(Sender::Stripe, _)) {
            return Err(Error::Settings(
                "only Stripe's events have a `livemode`; leave that call out".to_owned(),
            ));
        }
        self.livemode = Some(is_live);
        Ok(self)
    }

    /// Handles messages with the same string or integer at this JSON pointer, such as `/data/object/customer`, one after
    /// the other. A message without one has no order. Fails unless this is a pointer. If none of a process's
    /// first 20 messages has a key or a `null` there, that needs attention in `idem status` until one has.
    ///
    /// The order is that of **arrival**, which for most senders is not the order in which things have happened.
    ///
    /// ```
    /// # use idem::prelude::*;
    /// # async fn example(secret: &str) -> anyhow::Result<()> {
    /// let stripe = Webhook::stripe(secret)?.key("/data/object/customer")?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn key(mut self, pointer: &'static str) -> Result<Self, Error> {
        check_pointer(pointer)?;
        self.key = Some(pointer);
        Ok(self)
    }

    /// How far a signed time may be from this machine's clock. Default: 5 minutes.
    pub fn tolerance(mut self, time: Duration) -> Self {
        self.tolerance = time;
        self
    }

    /// The maximum size of a body. Default: 25 MiB for GitHub, and otherwise 990,000 bytes.
    ///
    /// A message of that size can also wait for a retry, and become a dead letter. PostgreSQL and SQLite take 128 MiB.
    /// MySQL takes a little less than 16 MiB, or than its `max_allowed_packet`. A service warns at startup if its database
    /// takes less than this setting.
    ///
    /// Bodies have to be read before they can be verified. Beyond the first 64 KiB of each, a route holds four times
    /// this size, or 64 MiB if that is more. Further large requests get a 503, so strangers can neither exhaust the
    /// memory nor keep small webhooks out. A body counts until it is stored, and storing or delivering it takes up to
    /// four times its size.
    pub fn max_bytes(mut self, bytes: usize) -> Self {
        self.max_bytes = bytes;
        self
    }

    /// Gives the sender its usual name, unless the program has decided otherwise.
    pub(crate) fn named_by_default(mut self) -> Self {
        if matches!(self.naming, Naming::Default) {
            self.naming = Naming::Named(self.kind().to_owned());
        }
        self
    }

    pub(crate) fn sender_name(&self) -> Option<&str> {
        match &self.naming {
            Naming::Named(name) => Some(name),
            Naming::Default | Naming::Unnamed => None,
        }
    }

    /// For how long the sender may send an event again, if it is built in.
    pub(crate) fn retries(&self) -> Option<Duration> {
        match self.check {
            Check::Signed(sender, _) => Some(sender.retries()),
            Check::Custom(_) => None,
        }
    }

    fn kind(&self) -> &'static str {
        match self.check {
            Check::Signed(Sender::Standard, _) => "standard",
            Check::Signed(Sender::Stripe, _) => "stripe",
            Check::Signed(Sender::GitHub, _) => "github",
            Check::Custom(_) => "custom",
        }
    }
}

impl fmt::Debug for Webhook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Webhook")
            .field("name", &self.sender_name())
            .field("key", &self.key)
            .finish_non_exhaustive()
    }
}
