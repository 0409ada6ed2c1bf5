//! Turns an `#[idempotent]` function into something that a router can store and call.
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
use idem::retention::{Handler as Declared, handlers};

use crate::service::content::Content;
use crate::service::extract::{FromMessage, Scope};

/// A function that a [`Router`](super::Router) can call: one under `#[idempotent]` whose first parameter is the
/// transaction, and which has up to eight more. `P` is the tuple of their types.
#[diagnostic::on_unimplemented(
    message = "this is not a handler that a router can call",
    label = "expected an `#[idempotent]` function, with the transaction first and at most eight more parameters",
    note = "pass the function's name, without calling it; it cannot have `pool`",
    note = "settings such as `rate_of` take that function too, and not its consumer's name",
    note = "a method cannot be a handler; write a function whose parameter `State(app): State<App>` replaces `self`"
)]
pub trait Handler<DB: Backend, P, Kind>: Send + Sync + 'static {
    /// Runs one delivery.
    #[doc(hidden)]
    fn call(&self, source: On<Workers<DB>>, parameters: P) -> BoxFuture<'static, Result<HandlerRun, HandlerError>>;
}

impl<DB, H, P, Kind> Handler<DB, P, Kind> for H
where
    DB: Backend,
    H: Function<DB, P, Future: Send + 'static + Future<Output: Returned<Kind>>> + Send + Sync + 'static,
{
    fn call(&self, source: On<Workers<DB>>, parameters: P) -> BoxFuture<'static, Result<HandlerRun, HandlerError>> {
        let delivery = self.start(source, parameters);
        Box::pin(async { delivery.await.erase() })
    }
}

/// The shape of a [`Handler`].
pub trait Function<DB: Backend, P> {
    type Future: Future;

    fn start(&self, source: On<Workers<DB>>, parameters: P) -> Self::Future;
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

/// A handler's parameters after the transaction, as a tuple.
pub trait Parameters<S>: Sized {
    #[doc(hidden)]
    const SCOPES: &[Scope];

    /// Takes each parameter in turn.
    #[doc(hidden)]
    fn take(messages: Messages<'_>, state: &S) -> Result<Self, ExtractorError>;
}

macro_rules! arities {
    ($(($($parameter:ident $position:literal),*))*) => {$(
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
            type Future = Fut;

            #[allow(non_snake_case, reason = "each value has the name of its type")]
            fn start(&self, source: On<Workers<DB>>, ($($parameter,)*): ($($parameter,)*)) -> Fut {
                self(source, $($parameter),*)
            }
        }
    )*};
}

arities! {
    ()
    (A 2)
    (A 2, B 3)
    (A 2, B 3, C 4)
    (A 2, B 3, C 4, D 5)
    (A 2, B 3, C 4, D 5, E 6)
    (A 2, B 3, C 4, D 5, E 6, F 7)
    (A 2, B 3, C 4, D 5, E 6, F 7, G 8)
    (A 2, B 3, C 4, D 5, E 6, F 7, G 8, H 9)
}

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
pub(super) fn erase<DB: Backend, S, P: Parameters<S>, Kind>(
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
///
/// A typed link is not possible while programs pass the function itself to `on`: a function's type can have no trait of
/// its own. Nor can the attribute register that type's id, because it cannot name the function: it does not see whether
/// the function is free or in an `impl`, and the function is generic over its source.
pub(super) fn declared<H>() -> Result<&'static Declared, String> {
    // Remove everything in angle brackets: a method's path may begin with `<Type as Trait>`, and the arguments of a
    // generic function follow its name.
    let mut depth = 0_usize;
    let outside_brackets = type_name::<H>().chars().filter(|character| {
        depth += usize::from(*character == '<');
        let is_outside = depth == 0;
        depth = depth.saturating_sub(usize::from(*character == '>'));
        is_outside
    });
    let path: String = outside_brackets.collect();

    // A type's name has no raw identifiers, but a module's path has, as in `shop::r#type`.
    let module_of = |handler: &Declared| handler.module.replace("r#", "");
    let is_named = |handler: &&Declared| {
        let scope = path
            .strip_suffix(handler.name.trim_start_matches("r#"))
            .filter(|scope| scope.ends_with("::"));
        scope.is_some_and(|scope| {
            scope
                .strip_prefix(&module_of(handler))
                .is_some_and(|rest| rest.starts_with("::"))
        })
    };
    // A handler with the same name in a parent module matches too, so take the one in the innermost module.
    let innermost = handlers().filter(is_named).map(|handler| handler.module.len()).max();
    let mut found = handlers()
        .filter(is_named)
        .filter(|handler| Some(handler.module.len()) == innermost);
    match (found.next(), found.next()) {
        (Some(declared), None) => Ok(declared),
        (Some(_), Some(_)) => Err(format!(
            "several handlers in the same module have the name `{path}`. Rename one of them"
        )),
        (None, _) => Err(format!(
            "`{path}` is not a free function under `#[idempotent]`; pass the handler itself to `on`, not a closure around it"
        )),
    }
}
