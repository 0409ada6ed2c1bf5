//! A run whose body has to run, and how it finishes.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use crate::database::dialect::{Backend, BoxFuture};
use crate::delivery::outcome::Outcome;
use crate::delivery::tx::Tx;
use crate::error::Error;
use crate::expansion::bounds::{Failed, TransactionParameter};
use crate::expansion::ended::{Ended, Reason};
use crate::expansion::probe::Classify;
use crate::message::replay::Codec;
use crate::message::value::InvalidValue;
use crate::protocol::connection::Undo;
use crate::protocol::request::Request;
use crate::protocol::session::{Level, Session};
use crate::protocol::trace::{SharedSpan, Trace};

/// A delivery whose body has to run.
pub struct Running<'l, DB: Backend, T, E> {
    pub(super) open: Open<'l, DB>,
    pub(super) failed: Failed<E>,
    pub(super) codec: Option<Codec<T>>,
}

impl<'l, DB: Backend, T, E> Running<'l, DB, T, E> {
    /// The handler's transaction, as the type that the handler declares.
    pub fn transaction<P>(&mut self) -> &mut P
    where
        P: TransactionParameter<'l, Database = DB> + ?Sized,
    {
        P::of(&mut self.open.tx)
    }

    /// The delivery's span, for the body to run in.
    pub fn span(&self) -> SharedSpan {
        self.open.trace.share()
    }

    /// The fresh messages of the batch, in order.
    pub fn fresh<M>(&self, messages: Vec<M>) -> Vec<M> {
        let messages = messages.into_iter().zip(&self.open.fresh);
        messages
            .filter_map(|(message, is_fresh)| is_fresh.then_some(message))
            .collect()
    }

    /// After `Ok`, stores the value if there is a codec, seals and commits; otherwise rolls back.
    pub fn finish(mut self, result: Result<T, E>, classify: Classify<E>) -> Finishing<'l, T, E> {
        let body = match &result {
            Ok(value) => {
                self.open.trace.committing();
                Body::Succeeded(self.codec.map(|codec| (codec.encode)(value)))
            }
            Err(error) => Body::Failed(classify(error)),
        };
        Finishing {
            ended: Ended {
                result: result.map(Outcome::Processed).map_err(Reason::Body),
                fresh: std::mem::take(&mut self.open.fresh),
                ..Ended::new(self.failed)
            },
            closing: self.open.close(body),
        }
    }
}

/// The part of a run that does not depend on the handler's types.
pub(super) struct Open<'l, DB: Backend> {
    pub(super) tx: Tx<'l, DB>,
    pub(super) undo: &'l mut Undo<DB>,
    pub(super) level: Level,
    pub(super) trace: Trace,
    pub(super) request: Request<'l>,
    /// Whether each message is fresh.
    pub(super) fresh: Vec<bool>,
}

enum Body {
    /// With the value's JSON, if that is to be stored.
    Succeeded(Option<Result<String, InvalidValue>>),
    /// With whether its error is transient, if the type can tell.
    Failed(Option<bool>),
}

struct Closed {
    /// Why the work of a body that succeeded is not known to be committed.
    error: Option<Error>,
    may_run_again: bool,
}

impl<'l, DB: Backend> Open<'l, DB> {
    fn close(mut self, body: Body) -> BoxFuture<'l, Closed> {
        Box::pin(async move {
            let Self { trace, request, .. } = self;
            let mut session = Session::new(self.tx.transaction.connection(), self.undo, self.level);
            #[cfg(feature = "outbox")]
            session.publishes(&self.tx.events);
            let error = match body {
                Body::Succeeded(json) => {
                    let committed = trace.within(commit(&mut session, request, json)).await;
                    trace.committed(&committed);
                    committed.err()
                }
                Body::Failed(is_transient) => {
                    trace.within(session.roll_back()).await;
                    trace.body_failed(is_transient);
                    None
                }
            };
            Closed {
                error,
                may_run_again: may_run_again(self.level, self.undo),
            }
        })
    }
}

async fn commit<DB: Backend>(
    session: &mut Session<'_, DB>,
    request: Request<'_>,
    json: Option<Result<String, InvalidValue>>,
) -> Result<(), Error> {
    match json {
        Some(json) => {
            let places = request.places_with_value();
            session.commit_with(request.consumer(), &places, json).await
        }
        None => session.commit().await,
    }
}

/// A conflict in the caller's transaction ends that transaction, so the delivery cannot run again.
pub(super) fn may_run_again<DB: Backend>(level: Level, undo: &Undo<DB>) -> bool {
    level.is_outermost() && !undo.close
}

/// The future of [`Running::finish`]. It keeps the body's result outside the box, since that need not be `Send`.
#[must_use]
pub struct Finishing<'l, T, E> {
    closing: BoxFuture<'l, Closed>,
    ended: Ended<T, E>,
}

// The body's result is never pinned.
impl<T, E> Unpin for Finishing<'_, T, E> {}

impl<T, E> Future for Finishing<'_, T, E> {
    type Output = Ended<T, E>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Ended<T, E>> {
        let Closed { error, may_run_again } = ready!(self.closing.as_mut().poll(context));
        let empty = Ended::new(self.ended.failed);
        let mut ended = std::mem::replace(&mut self.ended, empty);
        ended.may_run_again = may_run_again;
        Poll::Ready(match error {
            Some(error) => ended.with(Err(error)),
            None => ended,
        })
    }
}
