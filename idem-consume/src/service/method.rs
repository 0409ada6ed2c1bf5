//! Lets an `#[idempotent]` method be a handler, whose receiver comes from the service's state.

use std::marker::PhantomData;
use std::sync::Arc;

use axum::extract::FromRef;
use idem::Backend;
use idem::delivery::Workers;
use idem::failures::On;

use crate::service::extract::Scope;
use crate::service::handler::{
    Deliver, Delivering, ExtractorError, Function, Messages, Parameters, Returned, Started, for_each_arity,
};

/// A method's receiver, and its parameters after the transaction. `How` is [`ByRef`] or [`ByArc`].
pub struct WithReceiver<T, P, How> {
    receiver: Arc<T>,
    parameters: P,
    how: PhantomData<How>,
}

/// The method takes `&self`.
pub struct ByRef;

/// The method takes `self: Arc<Self>`.
pub struct ByArc;

/// A type whose methods can be handlers of a service with the state `S`. `Via` is [`Owned`] or [`Shared`].
#[diagnostic::on_unimplemented(
    message = "this handler is a method of `{Self}`, which the service's state `{S}` cannot provide",
    label = "the method's `self` has to come from the state",
    note = "if `{Self}` is the state, call `.state(Arc::new(value))` before you add the handler",
    note = "if it is a part of the state, implement `axum::extract::FromRef<{S}>` for `{Self}`; if the state is your own struct and no `Arc`, you can implement it for `Arc<{Self}>` instead"
)]
pub trait Receiver<S, Via> {
    fn from_state(state: &S) -> Arc<Self>;
}

/// The state provides the receiver itself.
pub struct Owned;

/// The state provides an `Arc` of the receiver.
pub struct Shared;

#[diagnostic::do_not_recommend]
impl<S, T: FromRef<S>> Receiver<S, Owned> for T {
    fn from_state(state: &S) -> Arc<Self> {
        Arc::new(T::from_ref(state))
    }
}

#[diagnostic::do_not_recommend]
impl<S, T> Receiver<S, Shared> for T
where
    Arc<T>: FromRef<S>,
{
    fn from_state(state: &S) -> Arc<Self> {
        Arc::from_ref(state)
    }
}

impl<S, T: Receiver<S, Via>, P: Parameters<S>, How, Via> Parameters<S, Via> for WithReceiver<T, P, How> {
    const SCOPES: &[Scope] = P::SCOPES;

    fn take(messages: Messages<'_>, state: &S) -> Result<Self, ExtractorError> {
        Ok(Self {
            parameters: P::take(messages, state)?,
            receiver: T::from_state(state),
            how: PhantomData,
        })
    }
}

/// The shape of a method whose future borrows its receiver for `'r`.
pub trait Borrowing<'r, DB: Backend, T, P> {
    type Future: Future;

    fn start(&self, receiver: &'r T, source: On<Workers<DB>>, parameters: P) -> Self::Future;
}

/// A call of such a method, which owns the receiver.
pub struct BorrowingCall<M, DB: Backend, T, P> {
    method: M,
    source: On<Workers<DB>>,
    arguments: WithReceiver<T, P, ByRef>,
}

#[diagnostic::do_not_recommend]
impl<M, DB: Backend, T, P> Function<DB, WithReceiver<T, P, ByRef>> for M
where
    M: for<'r> Borrowing<'r, DB, T, P> + Copy,
{
    type Call = BorrowingCall<M, DB, T, P>;

    fn start(&self, source: On<Workers<DB>>, arguments: WithReceiver<T, P, ByRef>) -> Self::Call {
        BorrowingCall {
            method: *self,
            source,
            arguments,
        }
    }
}

impl<M, DB, T, P, R, Kind> Deliver<Kind> for BorrowingCall<M, DB, T, P>
where
    M: for<'r> Borrowing<'r, DB, T, P, Future: Future<Output = R> + Send> + Send + 'static,
    DB: Backend,
    T: Send + Sync + 'static,
    P: Send + 'static,
    R: Returned<Kind>,
{
    fn deliver(self) -> Delivering {
        let Self {
            method,
            source,
            arguments,
        } = self;
        Box::pin(async move {
            let delivery = Borrowing::start(&method, &*arguments.receiver, source, arguments.parameters);
            delivery.await.erase()
        })
    }
}

macro_rules! methods {
    ($($parameter:ident $position:literal),*) => {
        impl<'r, M, DB, T: 'r, Fut, $($parameter),*> Borrowing<'r, DB, T, ($($parameter,)*)> for M
        where
            DB: Backend,
            M: Fn(&'r T, On<Workers<DB>>, $($parameter),*) -> Fut,
            Fut: Future,
        {
            type Future = Fut;

            #[allow(non_snake_case, reason = "each value has the name of its type")]
            fn start(&self, receiver: &'r T, source: On<Workers<DB>>, ($($parameter,)*): ($($parameter,)*)) -> Fut {
                self(receiver, source, $($parameter),*)
            }
        }

        #[diagnostic::do_not_recommend]
        impl<M, DB, T, Fut, $($parameter),*> Function<DB, WithReceiver<T, ($($parameter,)*), ByArc>> for M
        where
            DB: Backend,
            M: Fn(Arc<T>, On<Workers<DB>>, $($parameter),*) -> Fut,
            Fut: Future,
        {
            type Call = Started<Fut>;

            #[allow(non_snake_case, reason = "each value has the name of its type")]
            fn start(&self, source: On<Workers<DB>>, arguments: WithReceiver<T, ($($parameter,)*), ByArc>) -> Self::Call {
                let ($($parameter,)*) = arguments.parameters;
                Started(self(arguments.receiver, source, $($parameter),*))
            }
        }
    };
}

for_each_arity!(methods);
