//! The trait bounds on what an effect's `read`, `call` and `find` return. Each mistake of a user breaks exactly one of
//! them, and so gets one compiler error.
//!
//! The bounds are on methods without arguments. Otherwise rustc would infer an argument's type from a bound, and report
//! a plain mismatch in place of the advice.

use std::marker::PhantomData;

use futures_util::future::BoxFuture;

use crate::backend::Backend;
use crate::expansion::effects::Storable;
use crate::features::effects::effect::{Call, Effect, Failed, Found, Json, unfit};
use crate::features::effects::read::Reads;
use crate::message::replay::Codec;

/// The type of the value that a `call` returns. rustc infers it from the call before it looks at the parameter, so a
/// parameter of the wrong type is not also reported as one that cannot be stored, or that `find` does not return.
pub struct Answer<V>(PhantomData<fn() -> V>);

pub fn answer<V>() -> Answer<V> {
    Answer(PhantomData)
}

/// Passes the closure through, which lets rustc infer the type of its argument and check it here.
pub fn calling<'a, R, F: FnOnce(Call<R>) -> Fut, Fut>(
    (codec, request): (Codec<R>, impl Into<Option<&'a R>>),
    call: F,
) -> (Present<'a, R>, F) {
    ((codec, request.into()), call)
}

type Present<'a, R> = (Codec<R>, Option<&'a R>);

/// The closure of a `read`. Its second argument only tells rustc that what the closure borrows outlives its future.
pub struct Reading<'a, F, R>(F, PhantomData<fn(&'a ()) -> &'a R>);

type Read<'t, R> = BoxFuture<'t, Result<Option<R>, Failed>>;

/// Wraps the closure, which lets rustc infer the types of its arguments.
pub fn reading<'a, DB: Backend, R, F>(read: F) -> Reading<'a, F, R>
where
    F: for<'t> Fn(&'t mut DB::Connection, [&'t &'a (); 0]) -> Read<'t, R>,
{
    Reading(read, PhantomData)
}

/// Boxes the future of a `read`, which has to be `Send`.
pub fn boxed<'t, T>(future: impl Future<Output = T> + Send + 't) -> BoxFuture<'t, T> {
    Box::pin(future)
}

impl<'a, F: 'a, R: 'a> Reading<'a, F, R> {
    /// Requires that the request can be stored.
    pub fn stored<DB: Backend>(self) -> (Present<'a, R>, Option<Box<dyn Reads<DB> + 'a>>)
    where
        R: Storable,
        F: for<'t> Fn(&'t mut DB::Connection, [&'t &'a (); 0]) -> Read<'t, R> + Send + Sync,
    {
        ((R::codec(), None), Some(Box::new(self)))
    }
}

impl<'a, DB: Backend, F, R: Storable> Reads<DB> for Reading<'a, F, R>
where
    F: for<'t> Fn(&'t mut DB::Connection, [&'t &'a (); 0]) -> Read<'t, R> + Send + Sync,
{
    fn read<'t>(&'t self, conn: &'t mut DB::Connection) -> Read<'t, Json> {
        let read = (self.0)(conn, []);
        let encode = R::codec().encode;
        Box::pin(async move { Ok(read.await?.map(|request| encode(&request).map_err(unfit))) })
    }
}

/// An effect's parameter, of the type `P`.
pub struct Parameter<P, V>(PhantomData<fn(V) -> P>);

pub fn parameter<P, V>(_: &Answer<V>) -> Parameter<P, V> {
    Parameter(PhantomData)
}

type Receive<'a, P, V> = fn(Effect<'a, V>) -> Effect<'a, P>;
type ReceiveOption<P, V> = fn(Option<V>) -> P;

impl<P, V> Parameter<P, V> {
    /// Requires that the parameter has the type of the call's value, and that this value can be stored.
    #[allow(clippy::unused_self, reason = "the receiver carries the types")]
    pub fn stored<'a>(self) -> (Codec<V>, Receive<'a, P, V>)
    where
        (): Receives<P, V>,
    {
        (<() as Receives<P, V>>::codec(), <()>::effect)
    }

    /// Like [`stored`](Self::stored), for an effect that `read` may skip.
    #[allow(clippy::unused_self, reason = "the receiver carries the types")]
    pub fn optional(self) -> (Codec<V>, ReceiveOption<P, V>)
    where
        (): ReceivesOption<P, V>,
    {
        (<() as ReceivesOption<P, V>>::codec(), <()>::value)
    }
}

/// The value that `read`, `call` or `find` returned, before its type is checked.
pub struct Returned<V, R>(R, PhantomData<fn() -> V>);

pub fn returned<V, R>(_: &Answer<V>, returned: R) -> Returned<V, R> {
    Returned(returned, PhantomData)
}

impl<V, R> Returned<V, R> {
    /// Requires that `call` returns a `Result`.
    pub fn called(self) -> Result<V, Failed>
    where
        Result<V, Failed>: CallResult<R>,
    {
        CallResult::of(self.0)
    }

    /// Requires that `find` returns a `Result` of [`Found`].
    pub fn found<A>(self) -> Result<Found<V>, Failed>
    where
        Result<A, Failed>: CallResult<R>,
        Found<V>: FoundBy<A>,
    {
        <Result<A, Failed> as CallResult<R>>::of(self.0).map(FoundBy::of)
    }

    /// Requires that `read` returns a `Result` of an `Option`.
    pub fn read(self) -> Result<Option<V>, Failed>
    where
        (): ReadResult<R, V>,
    {
        <() as ReadResult<R, V>>::of(self.0)
    }
}

/// What `call` and `find` have to return.
#[diagnostic::on_unimplemented(
    message = "an effect's `call` and `find` return a `Result`, and `{R}` is not one",
    label = "expected `Result<{R}, idem::effects::Failed>`",
    note = "an `Err` says that the provider has not acted, or that this is unknown; if the call cannot fail, return `Ok(value)`"
)]
pub trait CallResult<R> {
    fn of(returned: R) -> Self;
}

impl<A, E: CallError> CallResult<Result<A, E>> for Result<A, Failed> {
    fn of(returned: Result<A, E>) -> Self {
        returned.map_err(E::failed)
    }
}

/// Requires that a parameter of the type `P` can take the value `V`. Both are type parameters, and neither is `Self`.
/// If `Self` were `P`, rustc would show this advice in place of [`Storable`]'s. If it were `V`, rustc would not infer a
/// generic call's value from the parameter.
#[diagnostic::on_unimplemented(
    message = "the effect's parameter is declared as `{P}`, but its `call` succeeds with `{V}`",
    label = "write `{V}`",
    note = "the parameter gets the value inside the call's `Ok`; if the call fails, the body does not run, and the handler returns the error",
    note = "to handle a refusal in the body, let the call return it inside its `Ok`, in a type that can be serialized"
)]
pub trait Receives<P, V> {
    fn codec() -> Codec<V>;
    fn effect(effect: Effect<'_, V>) -> Effect<'_, P>;
}

impl<V: Storable> Receives<V, V> for () {
    fn codec() -> Codec<V> {
        V::codec()
    }

    fn effect(effect: Effect<'_, V>) -> Effect<'_, V> {
        effect
    }
}

/// Like [`Receives`], for an effect that `read` may skip.
#[diagnostic::on_unimplemented(
    message = "the effect's parameter is declared as `{P}`, but with `read` it gets an `Option<{V}>`",
    label = "write `Option<{V}>`",
    note = "the parameter is `None` if `read` has skipped the call, and otherwise has the value inside the call's `Ok`"
)]
pub trait ReceivesOption<P, V> {
    fn codec() -> Codec<V>;
    fn value(value: Option<V>) -> P;
}

impl<V: Storable> ReceivesOption<Option<V>, V> for () {
    fn codec() -> Codec<V> {
        V::codec()
    }

    fn value(value: Option<V>) -> Option<V> {
        value
    }
}

/// Requires that `R`, the type that `read` returns, is a `Result` of an `Option` of the request type `V`.
#[diagnostic::on_unimplemented(
    message = "`read` has to return a `Result` of an `Option`, not `{R}`",
    label = "expected `Result<Option<_>, _>`",
    note = "return `Ok(Some(request))` to call the provider, and `Ok(None)` to skip the call, as `fetch_optional` does"
)]
pub trait ReadResult<R, V> {
    fn of(returned: R) -> Result<Option<V>, Failed>;
}

impl<V, E: CallError> ReadResult<Result<Option<V>, E>, V> for () {
    fn of(returned: Result<Option<V>, E>) -> Result<Option<V>, Failed> {
        returned.map_err(E::failed)
    }
}

/// What `find` has to return.
#[diagnostic::on_unimplemented(
    message = "`find` has to succeed with `{Self}`, not with `{A}`",
    label = "expected `Result<{Self}, _>`",
    note = "return `Found::Done(value)` with the value that `call` would have returned, `Found::NotSeen` or `Found::Never`; an `Option` converts with `.into()`"
)]
pub trait FoundBy<A> {
    fn of(answer: A) -> Self;
}

#[diagnostic::do_not_recommend]
impl<V> FoundBy<Self> for Found<V> {
    fn of(answer: Self) -> Self {
        answer
    }
}

/// The error of `read`, `call` or `find`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be the error of an effect's `read`, `call` or `find`",
    label = "needs `Error + Send + Sync + 'static`",
    note = "return `idem::effects::Failed`, `anyhow::Error`, `Box<dyn Error + Send + Sync>`, or your own type that implements `std::error::Error` and holds no `Rc` or `Cell`"
)]
pub trait CallError {
    fn failed(self) -> Failed;
}

#[diagnostic::do_not_recommend]
impl<E: Into<Failed>> CallError for E {
    fn failed(self) -> Failed {
        self.into()
    }
}
