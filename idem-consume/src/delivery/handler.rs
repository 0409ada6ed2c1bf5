//! Calls the user's closure and turns its result into a verdict, for single messages and for batches.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all};
use idem::coalescing::Admission as _;
use idem::delivery::{Abandoned, Watchdog};
use idem::error::{AsError, Marked};
use idem::failures::{Culprit, Handled};
use idem::{Backend, BatchOutcome, Received, Verdict};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use crate::delivery::admission::Limit;
use crate::delivery::place::Place;
use crate::error::describe;
use crate::message::Message;

pub(crate) type Handler<DB> =
    Box<dyn Fn(Message<DB>, Arc<Place>) -> BoxFuture<'static, Result<Judged, Aborted>> + Send + Sync>;

/// Why the user's closure has no result.
#[derive(Clone, Copy)]
pub(crate) enum Aborted {
    Panicked,
    TimedOut(Duration),
    Abandoned(Abandoned),
}

#[derive(Clone)]
pub(crate) struct Judged {
    pub(crate) verdict: Verdict,
    /// The text of the handler's error. Empty after a success.
    pub(crate) error: String,
    pub(crate) culprit: Culprit,
}

impl Judged {
    pub(crate) fn of<T: Handled, E: AsError<Kind>, Kind>(received: &Received, result: &Result<T, E>) -> Self {
        Self::new(received.verdict(result), result)
    }

    pub(crate) fn new<T, E: AsError<Kind>, Kind>(verdict: Verdict, result: &Result<T, E>) -> Self {
        let error = result.as_ref().err().map(AsError::as_error);
        Self {
            verdict,
            error: error.map(describe).unwrap_or_default(),
            culprit: error.map(Culprit::of).unwrap_or_default(),
        }
    }

    pub(crate) fn failed(received: &Received, error: Marked) -> Self {
        Self::of(received, &Err::<(), _>(error))
    }
}

/// Runs the user's code, and catches its panic, its timeout, which `clock` measures, and the loss of its database.
pub(crate) async fn guarded<T, C: Future>(
    watchdog: &Watchdog,
    timeout: Option<Duration>,
    clock: impl FnOnce(Duration) -> C,
    call: impl Future<Output = T>,
) -> Result<T, Aborted> {
    let call = std::pin::pin!(watchdog.watch(AssertUnwindSafe(call).catch_unwind()));
    let ended = match timeout {
        Some(time) => tokio::select! {
            biased;
            ended = call => ended,
            // The call may use up the task's budget at each poll.
            _ = tokio::task::unconstrained(clock(time)) => return Err(Aborted::TimedOut(time)),
        },
        None => call.await,
    };
    ended.map_err(Aborted::Abandoned)?.map_err(|_| Aborted::Panicked)
}

/// The handler for a user's closure, whose error may be any handler's, or none's.
pub(crate) fn of_closure<DB, F, Fut, T, E, Kind>(handler: F, timeout: Option<Duration>) -> Handler<DB>
where
    DB: Backend,
    F: Fn(Message<DB>) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<T, E>> + Send + 'static,
    T: Handled,
    E: AsError<Kind>,
{
    let judged = move |message: Message<DB>| {
        let received = message.received.clone();
        handler(message).map(move |result| Judged::of(&received, &result))
    };
    single(judged, timeout)
}

pub(crate) fn single<DB, F, Fut>(handler: F, timeout: Option<Duration>) -> Handler<DB>
where
    DB: Backend,
    F: Fn(Message<DB>) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Judged> + Send + 'static,
{
    let handler = Arc::new(handler);
    Box::new(move |message, place| {
        let handler = Arc::clone(&handler);
        Box::pin(async move {
            // The message's previous call may have been cancelled while it had stepped aside.
            place.come_back().await;
            let received = message.received.clone();
            let watchdog = message.workers.watchdog().clone();
            let judged = Box::pin(async { handler(message).await });
            guarded(
                &watchdog,
                timeout,
                |time| place.has_run_for(time),
                place.run(&received, judged),
            )
            .await
        })
    })
}

/// Returns a handler, and the future to which it hands its messages and which delivers them in batches. A batch is
/// whatever has gathered by the time that the limit has a permit for it, so no message waits for a batch to fill.
pub(crate) fn batched<DB, F, Fut, T, E, Kind>(
    handler: F,
    size: usize,
    limit: Limit,
    timeout: Option<Duration>,
) -> (Handler<DB>, BoxFuture<'static, ()>)
where
    DB: Backend,
    F: Fn(Vec<Message<DB>>) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<BatchOutcome<T>, E>> + Send + 'static,
    T: Send + 'static,
    E: From<idem::Error> + AsError<Kind> + Send + 'static,
    Kind: 'static,
{
    let (sender, mut gathered) = mpsc::unbounded_channel::<(Message<DB>, oneshot::Sender<Result<Judged, Aborted>>)>();
    let handler = Arc::new(handler);
    let handler: Batch<DB> = Arc::new(move |messages| {
        let handler = Arc::clone(&handler);
        let watchdog = messages.first().map(|message| message.workers.watchdog().clone());
        let judged = async move {
            let results = idem::batch(messages.clone(), move |messages| handler(messages)).await;
            let results = messages.iter().zip(results);
            results.map(|(message, result)| Judged::of(message, &result)).collect()
        };
        Box::pin(async move {
            match watchdog {
                Some(watchdog) => guarded(&watchdog, timeout, tokio::time::sleep, Box::pin(judged)).await,
                None => Ok(Vec::new()),
            }
        })
    });
    let batches = async move {
        let mut running = JoinSet::new();
        while let Some(first) = gathered.recv().await {
            let permit = limit.enter().await;
            let more = std::iter::from_fn(|| gathered.try_recv().ok());
            // A delivery that has been cancelled waits for no answer.
            let wanted = std::iter::once(first)
                .chain(more)
                .filter(|(_, answer)| !answer.is_closed());
            let (messages, mut answers): (Vec<_>, Vec<_>) = wanted.take(size).unzip();
            let handler = Arc::clone(&handler);
            running.spawn(async move {
                let judged = tokio::select! {
                    biased;
                    _ = join_all(answers.iter_mut().map(oneshot::Sender::closed)) => return,
                    judged = isolate(&handler, messages) => judged,
                };
                for (judged, answer) in judged.into_iter().zip(answers) {
                    answer.send(judged).ok();
                }
                drop(permit);
            });
            while running.try_join_next().is_some() {}
        }
    };
    let handler: Handler<DB> = Box::new(move |message, _| {
        let (answer, judged) = oneshot::channel();
        sender.send((message, answer)).ok();
        judged.map(|judged| judged.unwrap_or(Err(Aborted::Panicked))).boxed()
    });
    (handler, batches.boxed())
}

type Batch<DB> = Arc<dyn Fn(Vec<Message<DB>>) -> BoxFuture<'static, Result<Vec<Judged>, Aborted>> + Send + Sync>;

/// Runs a batch. A panic or a timeout loses all its results, so each message then runs alone. The messages that were
/// not the cause succeed, or turn out to be duplicates.
async fn isolate<DB: Backend>(handler: &Batch<DB>, messages: Vec<Message<DB>>) -> Vec<Result<Judged, Aborted>> {
    match handler(messages.clone()).await {
        Ok(judged) => judged.into_iter().map(Ok).collect(),
        Err(aborted) if messages.len() == 1 => vec![Err(aborted)],
        Err(_) => {
            let mut judged = Vec::new();
            for message in messages {
                let alone = handler(vec![message]).await;
                judged.push(alone.and_then(|mut judged| judged.pop().ok_or(Aborted::Panicked)));
            }
            judged
        }
    }
}
