//! The steps of a delivery under the attribute: begin, run the body, finish.

use std::any::TypeId;

use sqlx::Transaction;

use crate::database::dialect::{Backend, BoxFuture};
use crate::delivery::outcome::Outcome;
use crate::delivery::tx::{Held, Tx};
use crate::error::Error;
use crate::expansion::bounds::{Failed, TransactionParameter};
use crate::expansion::ended::{Ended, Reason};
use crate::expansion::probe::Classify;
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
use crate::protocol::trace::{SharedSpan, Trace};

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
    pub async fn begin<'l, S, T, E>(
        &'l mut self,
        source: Option<S>,
        request: Result<Request<'l>, Error>,
        failed: Failed<E>,
        codec: Option<Codec<T>>,
    ) -> Result<Running<'l, DB, T, E>, Ended<T, E>>
    where
        S: Source<'c, Database = DB>,
    {
        let mut ended = Ended::new(failed);
        let request = match request {
            Ok(request) if request.len() > 0 => request,
            Ok(_) => return Err(ended),
            Err(error) => return Err(ended.with(Err(error))),
        };
        ended.fresh = vec![false; request.len()];
        self.number += 1;
        if self.number > 1 {
            Trace::runs_again(Some(request.consumer()));
        }
        let mut trace = Trace::start(request);
        let opened = match trace.within(self.open(source, request)).await {
            Ok(Some(decision)) => return Err(ended.with(Outcome::of(&decision, codec, trace))),
            opened => opened,
        };
        let (on_commit, mut received) = (self.on_commit.take(), None);
        let started = trace.within(async {
            opened?;
            let link = self.line.link().await?;
            received.clone_from(&link.received);
            let (transaction, undo, level, decision) = claim(link, request, on_commit).await?;
            ended.may_run_again = may_run_again(level, undo);
            Ok((transaction, undo, level, decision?))
        });
        let (transaction, undo, level, decision) = match started.await {
            Ok(started) => started,
            Err(error) => {
                trace.failed(&error);
                return Err(ended.with(Err(error)));
            }
        };
        let fresh = match decision {
            Decision::Fresh => vec![true],
            Decision::FreshOf(fresh) if fresh.contains(&true) => fresh,
            decision => return Err(ended.with(Outcome::of(&decision, codec, trace))),
        };
        trace.claimed(&fresh);
        if let Some(attempt) = &mut self.attempt {
            attempt.has_run_body = true;
        }
        Ok(Running {
            tx: Tx {
                transaction,
                consumer: request.consumer(),
                keys: request.names(&fresh),
                attempt: self.number,
                received,
                #[cfg(feature = "outbox")]
                events: request.pending(&fresh),
            },
            undo,
            level,
            trace,
            request,
            fresh,
            failed,
            codec,
        })
    }

    /// Takes the source's connection, unless the source already knows the decision.
    pub(super) async fn open<S: Source<'c, Database = DB>>(
        &mut self,
        source: Option<S>,
        request: Request<'_>,
    ) -> Result<Option<Decision>, Error> {
        let Some(source) = source else {
            return Ok(None);
        };
        match source.recall(request).unknown() {
            Ok(on_commit) => self.on_commit = on_commit,
            Err(decision) => return Ok(Some(decision)),
        }
        let connecting = if self.parks {
            source.connect_parked()
        } else {
            source.connect()
        };
        let link = match (&mut self.attempt, request) {
            (Some(attempt), Request::Message(message)) => start(attempt, connecting, message).await?,
            _ => connecting.await?,
        };
        self.line.open(link);
        Ok(None)
    }

    /// Ends the delivery, after its last run.
    pub async fn end(&mut self) {
        if let Some(link) = &mut self.line.link {
            after_transaction(link).await;
        }
    }
}

/// A transaction that has begun, and the result of its claim.
type Claimed<'l, DB> = (Held<'l, DB>, &'l mut Undo<DB>, Level, Result<Decision, Error>);

/// Boxed, which keeps the claim's large future out of each handler's.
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
fn start<'a, 'c: 'a, DB: Backend>(
    attempt: &'a mut Attempt<DB>,
    connecting: Connecting<'c, DB>,
    message: &'a MessageRequest<'_>,
) -> BoxFuture<'a, Result<Link<'c, DB>, Error>> {
    Box::pin(attempt.start(connecting, message))
}

/// A conflict in the caller's transaction ends that transaction, so the delivery cannot run again.
fn may_run_again<DB: Backend>(level: Level, undo: &Undo<DB>) -> bool {
    level.is_outermost() && !undo.close
}

/// A delivery whose body has to run.
pub struct Running<'l, DB: Backend, T, E> {
    tx: Tx<'l, DB>,
    undo: &'l mut Undo<DB>,
    level: Level,
    trace: Trace,
    request: Request<'l>,
    /// Whether each message is fresh.
    fresh: Vec<bool>,
    failed: Failed<E>,
    codec: Option<Codec<T>>,
}

impl<'l, DB: Backend, T, E> Running<'l, DB, T, E> {
    /// The handler's transaction, as the type that the handler declares.
    pub fn transaction<P>(&mut self) -> &mut P
    where
        P: TransactionParameter<'l, Database = DB> + ?Sized,
    {
        P::of(&mut self.tx)
    }

    /// The delivery's span, for the body to run in.
    pub fn span(&self) -> SharedSpan {
        self.trace.share()
    }

    /// The fresh messages of the batch, in order.
    pub fn fresh<M>(&self, messages: Vec<M>) -> Vec<M> {
        let messages = messages.into_iter().zip(&self.fresh);
        messages
            .filter_map(|(message, is_fresh)| is_fresh.then_some(message))
            .collect()
    }

    /// After `Ok`, stores the value if there is a codec, seals and commits; otherwise rolls back.
    pub async fn finish(self, result: Result<T, E>, classify: Classify<E>) -> Ended<T, E> {
        let Self {
            mut tx,
            undo,
            level,
            mut trace,
            request,
            fresh,
            failed,
            codec,
        } = self;
        let mut session = Session::new(tx.transaction.connection(), undo, level);
        #[cfg(feature = "outbox")]
        session.publishes(&tx.events);
        if result.is_ok() {
            trace.committing();
        }
        let result = trace.within(async {
            let value = match result {
                Ok(value) => value,
                Err(error) => {
                    session.roll_back().await;
                    return Err(Reason::Body(error));
                }
            };
            let committed = match codec {
                Some(codec) => {
                    let (places, json) = (request.places_with_value(), (codec.encode)(&value));
                    session.commit_with(request.consumer(), &places, json).await
                }
                None => session.commit().await,
            };
            committed.map(|()| value).map_err(Reason::Library)
        });
        let result = result.await;
        match &result {
            Ok(_) => trace.processed(),
            Err(Reason::Library(error)) => trace.failed(error),
            Err(Reason::Body(error)) => trace.body_failed(classify(error)),
        }
        Ended {
            result: result.map(Outcome::Processed),
            fresh,
            failed,
            may_run_again: may_run_again(level, undo),
        }
    }
}
