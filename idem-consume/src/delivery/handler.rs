//! Calls the user's closure and turns its result into a verdict, for single messages and for batches.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use idem::coalescing::Admission as _;
use idem::delivery::{Abandoned, Watchdog};
use idem::error::{AsError, Marked};
use idem::failures::{Culprit, Handled};
use idem::{Backend, BatchOutcome, Received, Verdict};

use crate::delivery::admission::Limit;
use crate::delivery::place::Place;
use crate::error::describe;
use crate::gather::{Bounds, Gatherer};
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

/// The handler for a user's closure that takes batches. `limit` bounds the batches that run at once.
pub(crate) fn batched<DB, F, Fut, T, E, Kind>(
    handler: F,
    size: usize,
    limit: Limit,
    timeout: Option<Duration>,
) -> Handler<DB>
where
    DB: Backend,
    F: Fn(Vec<Message<DB>>) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<BatchOutcome<T>, E>> + Send + 'static,
    T: Send + 'static,
    E: From<idem::Error> + AsError<Kind> + Send + 'static,
    Kind: 'static,
{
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
    let bounds = Bounds {
        most_requests: size,
        // The consumer's budget has counted the bytes.
        most_bytes: usize::MAX,
        bytes: |_| 0,
    };
    let gatherer = Gatherer::new(limit, bounds, move |messages, mut callers| {
        let handler = Arc::clone(&handler);
        async move {
            tokio::select! {
                biased;
                // All of its deliveries have been cancelled.
                () = callers.gone() => {}
                judged = isolate(&handler, messages) => callers.answer(judged),
            }
        }
    });
    Box::new(move |message, _| {
        let answer = gatherer.submit(message);
        answer.map(|judged| judged.unwrap_or(Err(Aborted::Panicked))).boxed()
    })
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
