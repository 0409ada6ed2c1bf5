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
use crate::service::extract::FromMessage;

/// A function that a [`Router`](super::Router) can call: one under `#[idempotent]` whose first parameter is the
/// transaction, and which has up to eight more. `P` is the tuple of their types.
#[diagnostic::on_unimplemented(
    message = "this is not a handler that a router can call",
    label = "expected an `#[idempotent]` function, with the transaction first and at most eight more parameters",
    note = "pass the function's name, without calling it; it can have neither `pool` nor `each`"
)]
pub trait Handler<DB: Backend, P, Kind>: Send + Sync + 'static {
    /// Runs one delivery.
    #[doc(hidden)]
    fn call(&self, source: On<Workers<DB>>, parameters: P) -> BoxFuture<'static, Result<Ran, HandlerError>>;
}

impl<DB, H, P, Kind> Handler<DB, P, Kind> for H
where
    DB: Backend,
    H: Function<DB, P, Future: Send + 'static + Future<Output: Returned<Kind>>> + Send + Sync + 'static,
{
    fn call(&self, source: On<Workers<DB>>, parameters: P) -> BoxFuture<'static, Result<Ran, HandlerError>> {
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
    note = "return `anyhow::Result`, `sqlx::Result`, or a `Result` with `Box<dyn Error + Send + Sync>` or with your own type that implements `std::error::Error`"
)]
pub trait Returned<Kind> {
    fn erase(self) -> Result<Ran, HandlerError>;
}

#[diagnostic::do_not_recommend]
impl<T: Handled, E: AsError<Kind> + Send + 'static, Kind: 'static> Returned<Kind> for Result<T, E> {
    fn erase(self) -> Result<Ran, HandlerError> {
        self.map(|value| Ran(value.has_run())).map_err(HandlerError::new)
    }
}

/// The parameter of a handler at position `N`. Implement [`FromMessage`] instead.
pub trait Parameter<S, const N: usize>: Sized {
    /// See [`FromMessage::from_message`].
    #[doc(hidden)]
    fn take(message: &Content, state: &S) -> Result<Self, Marked>;
}

impl<S, T: FromMessage<S>, const N: usize> Parameter<S, N> for T {
    fn take(message: &Content, state: &S) -> Result<Self, Marked> {
        T::from_message(message, state).map_err(Marked::permanent)
    }
}

/// A handler's parameters after the transaction, as a tuple.
pub trait Parameters<S>: Sized {
    /// Takes each parameter in turn.
    #[doc(hidden)]
    fn take(message: &Content, state: &S) -> Result<Self, Marked>;
}

macro_rules! arities {
    ($(($($parameter:ident $position:literal),*))*) => {$(
        impl<S, $($parameter: Parameter<S, $position>),*> Parameters<S> for ($($parameter,)*) {
            #[allow(unused_variables, reason = "a handler may have no parameters")]
            fn take(message: &Content, state: &S) -> Result<Self, Marked> {
                Ok(($($parameter::take(message, state)?,)*))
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

/// Whether a handler's body has run.
pub struct Ran(bool);

impl Handled for Ran {
    fn has_run(&self) -> bool {
        self.0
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
pub(super) type Erased<DB, S> = Arc<
    dyn Fn(On<Workers<DB>>, &Content, &S) -> Result<BoxFuture<'static, Result<Ran, HandlerError>>, Marked>
        + Send
        + Sync,
>;

pub(super) fn erase<DB: Backend, S, P: Parameters<S>, Kind>(handler: impl Handler<DB, P, Kind>) -> Erased<DB, S> {
    Arc::new(move |source, message, state| Ok(handler.call(source, P::take(message, state)?)))
}

/// Finds what the attribute has registered for a function, by the name of its type. Anything other than one clear match
/// is refused.
///
/// A typed link is not possible while programs pass the function itself to `on`: a function's type can have no trait of
/// its own. Nor can the attribute register that type's id, because it cannot name the function: it does not see whether
/// the function is free or in an `impl`, and the function is generic over its source.
pub(super) fn declared<H>() -> Result<&'static Declared, String> {
    // A method's path may begin with `<Type as Trait>`, and the arguments of a generic function follow its name.
    let mut depth = 0_usize;
    let outside_brackets = type_name::<H>().chars().filter(|character| {
        depth += usize::from(*character == '<');
        let is_outside = depth == 0;
        depth = depth.saturating_sub(usize::from(*character == '>'));
        is_outside
    });
    let path: String = outside_brackets.collect();
    let is_named = |it: &&Declared| {
        let scope = path
            .strip_suffix(it.name.trim_start_matches("r#"))
            .filter(|scope| scope.ends_with("::"));
        scope.is_some_and(|scope| scope.strip_prefix(it.module).is_some_and(|rest| rest.starts_with("::")))
    };
    let innermost = handlers().filter(is_named).map(|it| it.module.len()).max();
    let mut found = handlers()
        .filter(is_named)
        .filter(|it| Some(it.module.len()) == innermost);
    match (found.next(), found.next()) {
        (Some(declared), None) => Ok(declared),
        (Some(_), Some(_)) => Err(format!(
            "several handlers in the module of `{path}` have its name; rename one"
        )),
        (None, _) => Err(format!(
            "`{path}` is not a free function under `#[idempotent]`; pass the handler itself to `on`, not a closure around it"
        )),
    }
}
