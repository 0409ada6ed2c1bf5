//! The runs of a delivery under the attribute, and how each begins.
//!
//! The compiler checks and compiles an `async fn` again for each handler that awaits it, down to the last future that
//! it contains. So the steps return boxed futures, and what they do is generic over the database alone.

use std::any::TypeId;
use std::future::poll_fn;
use std::task::Poll;

use sqlx::Transaction;

use crate::database::dialect::{Backend, BoxFuture};
use crate::delivery::outcome::Outcome;
use crate::delivery::tx::{Held, Tx};
use crate::error::Error;
use crate::expansion::bounds::Failed;
use crate::expansion::ended::Ended;
use crate::expansion::running::{Open, Running, may_run_again};
use crate::failures::attempt::Attempt;
use crate::message::replay::Codec;
use crate::protocol::connection::{Link, Undo};
use crate::protocol::decide::Decision;
use crate::protocol::line::Line;
use crate::protocol::recall::OnCommit;
use crate::protocol::request::{MessageRequest, Request};
use crate::protocol::session::begin::{after_transaction, begin_parked, begin_transaction};
use crate::protocol::session::{Level, Session};
use crate::protocol::source::{Connecting, Source};
use crate::protocol::trace::Trace;

/// The runs of one delivery: more than one only with `retries`. It holds the connection between them.
pub struct Runs<'c, DB: Backend> {
    pub(super) line: Line<'c, DB>,
    on_commit: Option<OnCommit>,
    /// Under `attempts`.
    pub(super) attempt: Option<Box<Attempt<DB>>>,
    number: u32,
    /// Whether the handler can run on a parked connection, where there is no `sqlx::Transaction`.
    parks: bool,
}

impl<'c, DB: Backend> Runs<'c, DB> {
    /// For a handler that declares its transaction as a `P`. A bound on `P` would report a wrong type once more.
    #[must_use]
    pub fn of<P: ?Sized + 'static>() -> Self {
        Self {
            line: Line::new(),
            on_commit: None,
            attempt: None,
            number: 0,
            parks: TypeId::of::<P>() != TypeId::of::<Transaction<'static, DB>>(),
        }
    }

    /// Begins and claims. The first run takes the source. With a codec, a duplicate returns the stored value.
    ///
    /// # Errors
    ///
    /// The result of a delivery that has no body to run.
    pub fn begin<'l, S, T: 'l, E: 'l>(
        &'l mut self,
        source: Option<S>,
        request: Result<Request<'l>, Error>,
        failed: Failed<E>,
        codec: Option<Codec<T>>,
    ) -> BoxFuture<'l, Begun<'l, DB, T, E>>
    where
        S: Source<'c, Database = DB> + 'l,
    {
        Box::pin(async move {
            let request = match request {
                Ok(request) if request.len() > 0 => request,
                Ok(_) => return Err(Ended::new(failed)),
                Err(error) => return Err(Ended::new(failed).with(Err(error))),
            };
            let taken = self.take(source, request);
            let (result, may_run_again) = match self.start(taken, request).await {
                Start::Open(open) => return Ok(Running { open, failed, codec }),
                Start::Skipped(decision, trace) => (Outcome::of(&decision, codec, trace), false),
                Start::Failed { error, may_run_again } => (Err(error), may_run_again),
            };
            let ended = Ended {
                fresh: vec![false; request.len()],
                may_run_again,
                ..Ended::new(failed)
            };
            Err(ended.with(result))
        })
    }

    /// Counts the run, takes its connection, begins and claims.
    async fn start<'l>(&'l mut self, taken: Taken<'c, DB>, request: Request<'l>) -> Start<'l, DB> {
        self.number += 1;
        if self.number > 1 {
            Trace::runs_again(Some(request.consumer()));
        }
        let mut trace = Trace::start(request);
        let opened = match trace.within(self.open(taken, request)).await {
            Ok(Some(decision)) => return Start::Skipped(decision, trace),
            opened => opened,
        };
        let (on_commit, mut received, mut may_retry) = (self.on_commit.take(), None, false);
        let route = self.line.route.clone();
        let started = trace.within(async {
            opened?;
            let link = self.line.link().await?;
            received.clone_from(&link.received);
            let (transaction, undo, level, decision) = claim(link, request, on_commit).await?;
            may_retry = may_run_again(level, undo);
            Ok((transaction, undo, level, decision?))
        });
        let (transaction, undo, level, decision) = match started.await {
            Ok(started) => started,
            Err(error) => {
                trace.failed(&error);
                return Start::Failed {
                    error,
                    may_run_again: may_retry,
                };
            }
        };
        let fresh = match decision {
            Decision::Fresh => vec![true],
            Decision::FreshOf(fresh) if fresh.contains(&true) => fresh,
            decision => return Start::Skipped(decision, trace),
        };
        trace.claimed(&fresh);
        if let Some(attempt) = &mut self.attempt {
            attempt.has_run_body = true;
        }
        Start::Open(Open {
            tx: Tx {
                transaction,
                consumer: request.consumer(),
                keys: request.names(&fresh),
                business_key: request.business_key(),
                attempt: self.number,
                received,
                #[cfg(feature = "outbox")]
                events: request.pending(&fresh, route.clone()),
                route,
            },
            undo,
            level,
            trace,
            request,
            fresh,
        })
    }

    /// Asks the source for its connection, unless it already knows the decision.
    pub(super) fn take<S: Source<'c, Database = DB>>(
        &mut self,
        source: Option<S>,
        request: Request<'_>,
    ) -> Taken<'c, DB> {
        let Some(source) = source else {
            return Taken::Nothing;
        };
        match source.recall(request).unknown() {
            Ok(on_commit) => self.on_commit = on_commit,
            Err(decision) => return Taken::Known(decision),
        }
        Taken::Connecting(if self.parks {
            source.connect_parked()
        } else {
            source.connect()
        })
    }

    /// Waits for the connection. Returns the decision if the source knew it.
    pub(super) async fn open(&mut self, taken: Taken<'c, DB>, request: Request<'_>) -> Result<Option<Decision>, Error> {
        let connecting = match taken {
            Taken::Nothing => return Ok(None),
            Taken::Known(decision) => return Ok(Some(decision)),
            Taken::Connecting(connecting) => connecting,
        };
        let link = match (&mut self.attempt, request) {
            (Some(attempt), Request::Message(message)) => start_attempt(attempt, connecting, message).await?,
            _ => connecting.await?,
        };
        self.line.open(link);
        Ok(None)
    }

    /// Ends the delivery, after its last run.
    pub fn end(&mut self) -> BoxFuture<'_, ()> {
        match &mut self.line.link {
            Some(link) => Box::pin(after_transaction(link)),
            // This future has no size, so a duplicate from memory allocates nothing for it.
            None => Box::pin(poll_fn(|_| Poll::Ready(()))),
        }
    }
}

type Begun<'l, DB, T, E> = Result<Running<'l, DB, T, E>, Ended<T, E>>;

/// What a run got from the delivery's source.
pub(super) enum Taken<'c, DB: Backend> {
    /// An earlier run or an effect has taken the source.
    Nothing,
    Known(Decision),
    Connecting(Connecting<'c, DB>),
}

/// How far a run got before its body.
enum Start<'l, DB: Backend> {
    Open(Open<'l, DB>),
    Skipped(Decision, Trace),
    Failed { error: Error, may_run_again: bool },
}

/// A transaction that has begun, and the result of its claim.
type Claimed<'l, DB> = (Held<'l, DB>, &'l mut Undo<DB>, Level, Result<Decision, Error>);

/// Boxed, since its future is large, and a duplicate from memory does not need it.
fn claim<'l, DB: Backend>(
    link: &'l mut Link<'_, DB>,
    request: Request<'l>,
    on_commit: Option<OnCommit>,
) -> BoxFuture<'l, Result<Claimed<'l, DB>, Error>> {
    Box::pin(async move {
        let (mut transaction, undo, level) = if let Some(level) = begin_parked(link, request) {
            let (conn, undo) = link.split();
            (Held::Parked(conn), undo, level)
        } else {
            let (transaction, undo, level) = begin_transaction(link, request).await?;
            (Held::Begun(transaction), undo, level)
        };
        undo.on_commit = on_commit;
        let decision = Session::new(transaction.connection(), undo, level).claim(request).await;
        Ok((transaction, undo, level, decision))
    })
}

/// Boxed for the same reason.
fn start_attempt<'a, 'c: 'a, DB: Backend>(
    attempt: &'a mut Attempt<DB>,
    connecting: Connecting<'c, DB>,
    message: &'a MessageRequest<'_>,
) -> BoxFuture<'a, Result<Link<'c, DB>, Error>> {
    Box::pin(attempt.start(connecting, message))
}
