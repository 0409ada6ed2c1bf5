//! Extractors: the types of a routed handler's parameters, which are taken from the message or from the state.

use std::error::Error as StdError;

use serde::de::DeserializeOwned;

use crate::service::content::Content;

type Fault = Box<dyn StdError + Send + Sync>;
type ExtractResult<T> = Result<T, Fault>;

/// A parameter of a routed handler. `S` is the service's state.
///
/// ```
/// use idem::service::{Content, FromMessage};
///
/// struct Csv(Vec<String>);
///
/// impl<S> FromMessage<S> for Csv {
///     fn from_message(message: &Content, _: &S) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
///         Ok(Csv(str::from_utf8(message.payload())?.split(',').map(String::from).collect()))
///     }
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "a handler's parameter of the type `{Self}` cannot be taken from a message",
    label = "expected `MessageId`, `Json<T>`, `Bytes`, `Headers`, `Key` or `State<T>`",
    note = "write the parameter as in `Json(order): Json<Order>`, or implement `FromMessage` for its type",
    note = "a batch takes an extractor for each message, as in `orders: Vec<Json<Order>>` with `each = \"order in orders\"`",
    note = "of axum's extractors, `Json`, `State` and `Bytes` work here, with the feature `serve`; a message has no path, query or extensions"
)]
pub trait FromMessage<S>: Sized {
    /// Extracts the value from the message or the state. This must not block.
    ///
    /// # Errors
    ///
    /// Any error is permanent. The handler is not called, and gets a dead letter.
    fn from_message(message: &Content, state: &S) -> ExtractResult<Self>;

    /// Whether the value comes from one message, from a whole batch, or from the service.
    #[doc(hidden)]
    const SCOPE: Scope = Scope::Message;

    /// Takes the value for a batch, which is not empty. An error comes with the index of its message.
    #[doc(hidden)]
    fn from_batch(first: &Content, others: &[&Content], state: &S) -> Result<Self, (usize, Fault)> {
        let _ = others;
        Self::from_message(first, state).map_err(|fault| (0, fault))
    }
}

/// What the value of an extractor belongs to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    Message,
    Batch,
    Service,
    /// Like `Service`, for a value that only a service with its own inbox has.
    Inbox,
}

/// The messages of a handler with `each`, in their order: `Vec<Json<Order>>`, or `Vec<(MessageId, Json<Order>)>` for
/// several values of each message.
#[diagnostic::do_not_recommend]
impl<S, T: FromMessage<S>> FromMessage<S> for Vec<T> {
    const SCOPE: Scope = Scope::Batch;

    fn from_message(message: &Content, state: &S) -> ExtractResult<Self> {
        Ok(vec![T::from_message(message, state)?])
    }

    fn from_batch(first: &Content, others: &[&Content], state: &S) -> Result<Self, (usize, Fault)> {
        let messages = std::iter::once(first).chain(others.iter().copied()).enumerate();
        let take = |(index, message)| T::from_message(message, state).map_err(|fault| (index, fault));
        messages.map(take).collect()
    }
}

macro_rules! tuples {
    ($(($($part:ident),*))*) => {$(
        /// Several values of one message.
        #[diagnostic::do_not_recommend]
        impl<S, $($part: FromMessage<S>),*> FromMessage<S> for ($($part,)*) {
            fn from_message(message: &Content, state: &S) -> ExtractResult<Self> {
                Ok(($($part::from_message(message, state)?,)*))
            }
        }
    )*};
}

tuples!((A, B)(A, B, C)(A, B, C, D));

/// Extracts the message's id, which is the usual key of a handler. The consumer's [`Id`](crate::Id) says where the id
/// is read from. For a webhook, it is the sender's id of the event, prefixed with the sender's name if it has one.
///
/// ```
/// use idem::prelude::*;
///
/// #[idempotent(key = "id", consumer = "audit")]
/// async fn audit(tx: &mut Tx<Postgres>, MessageId(id): MessageId) -> anyhow::Result<()> {
///     sqlx::query("INSERT INTO audit (message) VALUES ($1)").bind(&id).execute(tx).await?;
///     Ok(())
/// }
/// ```
///
/// # Failures
///
/// This extractor never fails. A message without an id becomes a dead letter before any handler is called.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct MessageId(pub String);

impl<S> FromMessage<S> for MessageId {
    fn from_message(message: &Content, _: &S) -> ExtractResult<Self> {
        Ok(Self(message.id().to_owned()))
    }
}

/// Extracts the payload as JSON, decoded as by [`Received::json`](idem::Received::json). The prelude has axum's `Json`
/// instead, which behaves the same in the handler of a message.
///
/// ```
/// use idem::prelude::*;
/// use idem::service::Json;
///
/// #[derive(serde::Deserialize)]
/// struct Order {
///     id: String,
///     cents: i64,
/// }
///
/// #[idempotent(key = "order.id", consumer = "revenue")]
/// async fn add(tx: &mut Tx<Postgres>, Json(order): Json<Order>) -> anyhow::Result<()> {
///     sqlx::query("UPDATE totals SET cents = cents + $1").bind(order.cents).execute(tx).await?;
///     Ok(())
/// }
/// ```
///
/// # Failures
///
/// If the payload is not valid JSON, or does not fit `T`, the handler is not called, and gets a dead letter without a
/// retry. The same happens for a Kafka tombstone. To accept tombstones, take an `Option<Json<T>>`.
#[derive(Debug, Clone)]
pub struct Json<T>(pub T);

impl<S, T: Payload> FromMessage<S> for Json<T> {
    fn from_message(message: &Content, _: &S) -> ExtractResult<Self> {
        if message.is_tombstone() {
            return Err(
                "the message is a Kafka tombstone, which has no value; to accept it, take `Option<Json<T>>`".into(),
            );
        }
        T::decode(message).map(Self)
    }
}

/// `None` for a Kafka tombstone. Any other payload has to decode, even an empty one.
#[diagnostic::do_not_recommend]
impl<S, T: Payload> FromMessage<S> for Option<Json<T>> {
    fn from_message(message: &Content, state: &S) -> ExtractResult<Self> {
        if message.is_tombstone() {
            return Ok(None);
        }
        Json::from_message(message, state).map(Some)
    }
}

/// What [`Json`] can hold: every type that is [`DeserializeOwned`].
#[diagnostic::on_unimplemented(
    message = "the payload `{Self}` cannot be decoded, because it does not implement `Deserialize`",
    label = "this handler takes a `Json<{Self}>`",
    note = "add `#[derive(serde::Deserialize)]` to the payload's type"
)]
pub trait Payload: Sized {
    #[doc(hidden)]
    fn decode(message: &Content) -> ExtractResult<Self>;
}

#[diagnostic::do_not_recommend]
impl<T: DeserializeOwned> Payload for T {
    fn decode(message: &Content) -> ExtractResult<Self> {
        Ok(message.json()?)
    }
}

/// The payload's bytes.
#[derive(Debug, Clone)]
pub struct Bytes(pub Vec<u8>);

impl<S> FromMessage<S> for Bytes {
    fn from_message(message: &Content, _: &S) -> ExtractResult<Self> {
        Ok(Self(message.payload().to_vec()))
    }
}

/// The message's headers, in their order.
#[derive(Debug, Clone)]
pub struct Headers(pub Vec<(String, Vec<u8>)>);

impl Headers {
    /// The last header with this name, which is found as for [`Id::Header`](crate::Id::Header).
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&[u8]> {
        idem::internal::decode::header(&self.0, name)
    }
}

impl<S> FromMessage<S> for Headers {
    fn from_message(message: &Content, _: &S) -> ExtractResult<Self> {
        Ok(Self(message.headers().to_vec()))
    }
}

/// The broker's [key](crate::Arrival::key) for the message, if it has one.
#[derive(Debug, Clone)]
pub struct Key(pub Option<Vec<u8>>);

impl<S> FromMessage<S> for Key {
    fn from_message(message: &Content, _: &S) -> ExtractResult<Self> {
        Ok(Self(message.key().map(<[u8]>::to_vec)))
    }
}

/// Extracts a clone of the service's [state](crate::Service::state), or a [part](FromRef) of it. The prelude has axum's
/// `State` instead, which behaves the same, but finds parts through axum's `FromRef`.
///
/// ```
/// use idem::prelude::*;
/// use idem::service::State;
///
/// #[derive(Clone)]
/// struct App {
///     fee: i64,
/// }
///
/// #[idempotent(key = "id", consumer = "fees")]
/// async fn charge(tx: &mut Tx<Postgres>, id: MessageId, State(app): State<App>) -> anyhow::Result<()> {
///     sqlx::query("UPDATE totals SET fees = fees + $1").bind(app.fee).execute(tx).await?;
///     Ok(())
/// }
///
/// async fn run(pool: sqlx::PgPool) -> anyhow::Result<()> {
///     let service = Service::new(&pool, "shop").state(App { fee: 30 }).on("orders.paid", charge);
///     Ok(service.run().await?)
/// }
/// ```
///
/// # Failures
///
/// This extractor never fails at run time. If the service has no such state when the handler is added, the program does
/// not compile.
#[derive(Debug, Clone)]
pub struct State<S>(pub S);

impl<S, T: FromRef<S>> FromMessage<S> for State<T> {
    const SCOPE: Scope = Scope::Service;

    fn from_message(_: &Content, state: &S) -> ExtractResult<Self> {
        Ok(Self(T::from_ref(state)))
    }
}

impl<S: Clone> State<S> {
    /// Lets `State::from_message(message, state)` infer the whole state, as it did before there were parts.
    #[doc(hidden)]
    pub fn from_message(message: &Content, state: &S) -> ExtractResult<Self> {
        FromMessage::from_message(message, state)
    }
}

/// A part of the service's state `S`, which a handler can take as a [`State`]. It works like axum's trait of this name.
///
/// ```
/// use idem::service::FromRef;
///
/// #[derive(Clone)]
/// struct Mailer;
///
/// struct App {
///     mailer: Mailer,
/// }
///
/// // A handler of a service with `.state(App { .. })` can now take `State(mailer): State<Mailer>`.
/// impl FromRef<App> for Mailer {
///     fn from_ref(app: &App) -> Self {
///         app.mailer.clone()
///     }
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "`State<{Self}>` is neither a `Clone` of the service's state nor a part of it",
    label = "this handler takes a `State<{Self}>`",
    note = "if `{Self}` is the state, pass it to `Service::state` before `consume`, and add `#[derive(Clone)]` to it or put it into an `Arc`",
    note = "if it is a part of the state, implement `idem::service::FromRef<YourState>` for it"
)]
pub trait FromRef<S> {
    /// Takes the part, for each call of a handler.
    fn from_ref(state: &S) -> Self;
}

#[diagnostic::do_not_recommend]
impl<S: Clone> FromRef<S> for S {
    fn from_ref(state: &S) -> Self {
        state.clone()
    }
}
