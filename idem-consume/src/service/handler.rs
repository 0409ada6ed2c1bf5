//! Turns an `#[idempotent]` function or [method](super::method) into something that a router can store and call.
//!
//! The function's shape, its future, its result and each parameter have separate bounds, so that rustc reports the one
//! that does not fit.

use std::any::type_name;
use std::error::Error as StdError;
use std::marker::PhantomData;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use idem::Backend;
use idem::delivery::Workers;
use idem::error::{AsError, Marked};
use idem::failures::{Handled, On};
use idem::retention::Handler as Declared;

use crate::service::content::Content;
use crate::service::extract::{FromMessage, Scope};

/// A function that a [`Router`](super::Router) can call: one under `#[idempotent]` whose first parameter is the
/// transaction, and which has up to eight more. `P` stands for their types.
///
/// It may be a method that takes `&self` or `self: Arc<Self>`, unless it is under `#[async_trait]`. The service's [state](crate::Service::state) then has to be a
/// `Self` or an `Arc<Self>`, or to provide exactly one of the two through axum's [`FromRef`](axum::extract::FromRef). As with a `State`,
/// each call gets a clone.
#[diagnostic::on_unimplemented(
    message = "this is not a handler that a router can call",
    label = "expected an `#[idempotent]` function, with the transaction first and at most eight more parameters",
    note = "pass the function's name, without calling it; if its attribute has `pool`, remove that",
    note = "settings such as `rate_of` take that function too, and not its consumer's name",
    note = "a method has to take `&self` or `self: Arc<Self>`, outside `#[async_trait]`; put what it changes into a `Mutex`"
)]
pub trait Handler<DB: Backend, P, Kind>: Send + Sync + 'static {
    /// Runs one delivery.
    #[doc(hidden)]
    fn call(&self, source: On<Workers<DB>>, parameters: P) -> BoxFuture<'static, Result<HandlerRun, HandlerError>>;
}

impl<DB, H, P, Kind> Handler<DB, P, Kind> for H
where
    DB: Backend,
    H: Function<DB, P, Call: Deliver<Kind>> + Send + Sync + 'static,
{
    fn call(&self, source: On<Workers<DB>>, parameters: P) -> BoxFuture<'static, Result<HandlerRun, HandlerError>> {
        self.start(source, parameters).deliver()
    }
}

/// The shape of a [`Handler`].
pub trait Function<DB: Backend, P> {
    type Call;

    fn start(&self, source: On<Workers<DB>>, parameters: P) -> Self::Call;
}

/// A call of a [`Handler`] that can run in a task of its own.
pub trait Deliver<Kind> {
    fn deliver(self) -> Delivering;
}

/// The future of a handler that borrows nothing.
pub struct Started<F>(pub(super) F);

impl<F: Future<Output: Returned<Kind>> + Send + 'static, Kind> Deliver<Kind> for Started<F> {
    fn deliver(self) -> Delivering {
        Box::pin(async { self.0.await.erase() })
    }
}

/// The result of a [`Handler`].
#[diagnostic::on_unimplemented(
    message = "a router cannot use this handler's result, a `{Self}`",
    label = "its error has to be `Send`, and to expose its text and its sources",
    note = "return `anyhow::Result`, `sqlx::Result`, or a `Result` with `Box<dyn Error + Send + Sync>` or with your own type that implements `std::error::Error`",
    note = "if your type wraps `anyhow::Error`, implement `AsRef<dyn std::error::Error + Send + Sync>` for it instead"
)]
pub trait Returned<Kind> {
    fn erase(self) -> Result<HandlerRun, HandlerError>;
}

#[diagnostic::do_not_recommend]
impl<T: Handled, E: AsError<Kind> + Send + 'static, Kind: 'static> Returned<Kind> for Result<T, E> {
    fn erase(self) -> Result<HandlerRun, HandlerError> {
        let ran = |value: T| HandlerRun {
            has_run: value.has_run(),
            fresh: value.fresh_of_batch().to_vec(),
        };
        self.map(ran).map_err(HandlerError::new)
    }
}

/// The parameter of a handler at position `N`. Implement [`FromMessage`] instead.
pub trait Parameter<S, const N: usize>: Sized {
    #[doc(hidden)]
    const SCOPE: Scope = Scope::Message;

    /// See [`FromMessage::from_message`].
    #[doc(hidden)]
    fn take(messages: Messages<'_>, state: &S) -> Result<Self, ExtractorError>;
}

/// The messages that a handler is called with: the first one and, for a batch, the rest.
pub(super) type Messages<'a> = (&'a Content, &'a [&'a Content]);

/// The index of the message that an extractor refused, and the extractor's error.
pub(super) type ExtractorError = (usize, Marked);

impl<S, T: FromMessage<S>, const N: usize> Parameter<S, N> for T {
    const SCOPE: Scope = T::SCOPE;

    fn take(messages: Messages<'_>, state: &S) -> Result<Self, ExtractorError> {
        let (first, others) = messages;
        T::from_batch(first, others, state).map_err(|(index, fault)| (index, Marked::permanent(fault)))
    }
}

/// A handler's parameters, other than the transaction. For a method, `Via` says how the state provides its receiver.
pub trait Parameters<S, Via = ()>: Sized {
    #[doc(hidden)]
    const SCOPES: &[Scope];

    /// Takes each parameter in turn.
    #[doc(hidden)]
    fn take(messages: Messages<'_>, state: &S) -> Result<Self, ExtractorError>;
}

macro_rules! functions {
    ($($parameter:ident $position:literal),*) => {
        impl<S, $($parameter: Parameter<S, $position>),*> Parameters<S> for ($($parameter,)*) {
            const SCOPES: &[Scope] = &[$($parameter::SCOPE),*];

            #[allow(unused_variables, reason = "a handler may have no parameters")]
            fn take(messages: Messages<'_>, state: &S) -> Result<Self, ExtractorError> {
                Ok(($($parameter::take(messages, state)?,)*))
            }
        }

        #[diagnostic::do_not_recommend]
        impl<DB, Func, Fut, $($parameter),*> Function<DB, ($($parameter,)*)> for Func
        where
            DB: Backend,
            Func: Fn(On<Workers<DB>>, $($parameter),*) -> Fut,
            Fut: Future,
        {
            type Call = Started<Fut>;

            #[allow(non_snake_case, reason = "each value has the name of its type")]
            fn start(&self, source: On<Workers<DB>>, ($($parameter,)*): ($($parameter,)*)) -> Self::Call {
                Started(self(source, $($parameter),*))
            }
        }
    };
}

/// Calls a macro with each list of parameters that a handler may have, and their positions.
macro_rules! for_each_arity {
    ($implement:ident) => {
        $implement!();
        $implement!(A 2);
        $implement!(A 2, B 3);
        $implement!(A 2, B 3, C 4);
        $implement!(A 2, B 3, C 4, D 5);
        $implement!(A 2, B 3, C 4, D 5, E 6);
        $implement!(A 2, B 3, C 4, D 5, E 6, F 7);
        $implement!(A 2, B 3, C 4, D 5, E 6, F 7, G 8);
        $implement!(A 2, B 3, C 4, D 5, E 6, F 7, G 8, H 9);
    };
}
pub(super) use for_each_arity;

for_each_arity!(functions);

/// The result of a successful call: whether the handler's body ran, or the message was skipped as a duplicate.
pub struct HandlerRun {
    pub(super) has_run: bool,
    /// For a batch, the indexes of the messages that were not duplicates.
    pub(super) fresh: Vec<usize>,
}

impl Handled for HandlerRun {
    fn has_run(&self) -> bool {
        self.has_run
    }
}

/// Any handler's error. It is not wrapped in another error, so the policy's rules still see its own type.
pub struct HandlerError(Box<dyn AsError<()> + Send>);

struct OfKind<E, Kind>(E, PhantomData<fn() -> Kind>);

impl HandlerError {
    pub(super) fn new<E: AsError<Kind> + Send + 'static, Kind: 'static>(error: E) -> Self {
        Self(Box::new(OfKind(error, PhantomData)))
    }
}

impl<E: AsError<Kind>, Kind> AsError<()> for OfKind<E, Kind> {
    fn as_error(&self) -> &(dyn StdError + 'static) {
        self.0.as_error()
    }
}

impl AsError<()> for HandlerError {
    fn as_error(&self) -> &(dyn StdError + 'static) {
        self.0.as_error()
    }
}

/// A handler without the types of its parameters.
pub(super) type ErasedHandler<DB, S = ()> =
    Arc<dyn Fn(On<Workers<DB>>, Messages<'_>, &S) -> Result<Delivering, ExtractorError> + Send + Sync>;

pub(super) type Delivering = BoxFuture<'static, Result<HandlerRun, HandlerError>>;

/// Wraps a handler in a closure that runs its extractors and then calls it.
pub(super) fn erase<DB: Backend, S, P: Parameters<S, Via>, Kind, Via>(
    handler: impl Handler<DB, P, Kind>,
) -> ErasedHandler<DB, S> {
    Arc::new(move |source, messages, state| Ok(handler.call(source, P::take(messages, state)?)))
}

/// Returns whether the handler takes several messages at a time. Fails if its parameters do not fit its attribute, so
/// that it would get values from messages that it has not claimed.
pub(super) fn takes_batches(declared: &Declared, scopes: &[Scope]) -> Result<bool, String> {
    let name = declared.name;
    let count = |wanted: Scope| scopes.iter().filter(|scope| **scope == wanted).count();
    match (declared.is_batch, count(Scope::Batch), count(Scope::Message)) {
        (true, 1, 0) => Ok(true),
        // Without a `Vec` of messages, `each` iterates over the parts of one message, as in
        // `Json(lines): Json<Vec<Line>>`. Refuse `attempts` in that case.
        (true, 0, _) if declared.attempts.is_some() => Err(format!(
            "`{name}` uses `each` on the parts of one message, so it cannot count that message's `attempts`. Either \
             leave `attempts` out, or take a batch of messages, as in `orders: Vec<Json<Order>>`"
        )),
        (_, 0, _) => Ok(false),
        (true, ..) => Err(format!(
            "`{name}` has `each`, so it takes one `Vec` with everything that it needs from each message, as in \
             `orders: Vec<(MessageId, Json<Order>)>`. Its other parameters can only be `State`"
        )),
        (false, ..) => Err(format!(
            "`{name}` takes a `Vec` of messages, but claims only one; add `each = \"message in messages\"` to its attribute"
        )),
    }
}

/// Finds what the attribute has registered for a function, by the name of its type. Anything other than one clear match
/// is refused.
pub(super) fn declared<H>() -> Result<&'static Declared, String> {
    let name = type_name::<H>();
    match Declared::of_function(name)[..] {
        [declared] => Ok(declared),
        [first, ..] => Err(format!(
            "several handlers have the path `{}`. Rename one of them",
            first.path()
        )),
        [] => Err(format!(
            "`{name}` is not under `#[idempotent]`; pass the handler itself to `on`, not a closure around it"
        )),
    }
}
