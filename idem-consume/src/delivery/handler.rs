//! Calls the user's closure and turns its result into a verdict, for single messages and for batches.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use idem::error::{AsError, Marked};
use idem::failures::{Handled, Reason};
use idem::internal::HealthText;
use idem::internal::{Abandoned, Admission as _, Culprit, Watchdog, asks_for_delay, panic_message};
use idem::{Backend, BatchOutcome, Received, Verdict};

use crate::delivery::places::Share;
use crate::delivery::running::Place;
use crate::delivery::settlement::DEADLINE;
use crate::error::describe_failure;
use crate::gather::{Bounds, Gatherer};
use crate::message::Message;

/// A user's closure or routed function, boxed so that the consumer can call all handlers in the same way.
pub(crate) type HandlerFn<DB> =
    Box<dyn Fn(Message<DB>, Arc<Place>) -> BoxFuture<'static, Result<Judgement, AbortCause>> + Send + Sync>;

/// Why the user's closure ended without returning a result.
#[derive(Clone)]
pub(crate) enum AbortCause {
    /// The closure panicked, with this message.
    Panicked(String),
    TimedOut(Duration),
    Abandoned(Abandoned),
}

impl AbortCause {
    /// A batch's task has died without an answer, which only a panic can cause.
    fn lost_batch() -> Self {
        Self::Panicked("its batch has ended without a result".to_owned())
    }
}

/// The result of one call of a handler: whether to acknowledge, retry or dead-letter the message, and what went wrong.
#[derive(Clone)]
pub(crate) struct Judgement {
    pub(crate) verdict: Verdict,
    /// The text of the handler's error. Empty after a success.
    pub(crate) error: String,
    /// What the routes without a login show in place of that text, unless it is idem's own.
    pub(crate) open_error: Option<String>,
    pub(crate) culprit: Culprit,
    /// Set if the handler has given the message's key up, now or earlier.
    pub(crate) given_up: Option<GivenUp>,
    /// Whether the error itself has chosen the retry delay.
    pub(crate) asks_for_delay: bool,
    /// Whether a routed handler has skipped the message.
    pub(crate) is_duplicate: bool,
}

/// Returns what the routes without a login may show of a handler's error. That is only an error of connecting, or one of
/// idem's that comes before the body, and so quotes no data.
fn open_text(error: &(dyn std::error::Error + 'static)) -> String {
    use idem::Error::{Database, EffectFailed, InFlight, OutOfTurn, Schema, SharedConsumer, Suspended, Unfit};
    use idem::error::Step::{Acquire, Begin};

    match idem::Error::find(error) {
        Some(
            own @ (Database {
                step: Acquire | Begin, ..
            }
            | InFlight(_)
            | OutOfTurn { .. }
            | Schema(_)
            | SharedConsumer { .. }
            | Suspended(_)
            | Unfit { .. }),
        ) => return own.to_string(),
        Some(EffectFailed { effect, .. }) => {
            return format!("the effect `{effect}` has failed, and `idem status` shows its error");
        }
        _ => {}
    }
    let mut sources = std::iter::successors(Some(error), |error| (*error).source());
    match sources.find_map(<dyn std::error::Error>::downcast_ref) {
        Some(
            own @ (sqlx::Error::Io(_) | sqlx::Error::Tls(_) | sqlx::Error::PoolTimedOut | sqlx::Error::PoolClosed),
        ) => own.to_string(),
        _ => HealthText::WITHHELD.to_owned(),
    }
}

/// What has become of a key that its handler has given up.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum GivenUp {
    DeadLetter,
    Discarded,
}

impl Judgement {
    /// Whether the handler is retried after an error that keeps later messages of its key waiting, although one of them
    /// may be what it needs.
    pub(crate) fn may_wait_for_later_message(&self) -> bool {
        let is_retried = matches!(self.verdict.reason(), Reason::Failed | Reason::Undecided);
        is_retried && matches!(self.culprit, Culprit::Other)
    }

    pub(crate) fn from_result<T: Handled, E: AsError<Kind>, Kind>(received: &Received, result: &Result<T, E>) -> Self {
        Self::new(received, received.verdict(result), result)
    }

    pub(crate) fn new<T, E: AsError<Kind>, Kind>(received: &Received, verdict: Verdict, result: &Result<T, E>) -> Self {
        let error = result.as_ref().err().map(AsError::as_error);
        Self {
            verdict,
            error: error.map_or_default(describe_failure),
            open_error: error.map(open_text),
            culprit: error.map_or_default(|error| received.culprit(error)),
            given_up: match error.and_then(idem::Error::find) {
                Some(idem::Error::GivenUp { is_discarded: true, .. }) => Some(GivenUp::Discarded),
                Some(idem::Error::GivenUp { .. }) => Some(GivenUp::DeadLetter),
                _ => None,
            },
            asks_for_delay: error.is_some_and(asks_for_delay),
            is_duplicate: false,
        }
    }

    /// Corrects the result of a call that has only recorded a timeout or a panic, so that it describes that failure.
    pub(crate) fn of_aborted_call(mut self, received: &Received) -> Self {
        if let Some(failure) = received.last_failure() {
            self.error = failure;
            if !received.has_panicked() {
                self.open_error = None;
            }
            if self.verdict.reason() != Reason::Outage {
                self.culprit = Culprit::Other;
            }
        }
        self
    }

    /// Judges a call that the consumer has ended for a reason of its own.
    pub(crate) fn failed(received: &Received, error: Marked) -> Self {
        Self {
            open_error: None,
            ..Self::from_result(received, &Err::<(), _>(error))
        }
    }
}

/// Runs the user's code, and returns an error if it panics, if it exceeds `timeout`, or if the watchdog finds that its
/// database is gone. `clock` completes once the call has run for the given time.
pub(crate) async fn guarded<T, C: Future>(
    watchdog: &Watchdog,
    timeout: Option<Duration>,
    clock: impl FnOnce(Duration) -> C,
    call: impl Future<Output = T>,
) -> Result<T, AbortCause> {
    let call = std::pin::pin!(watchdog.watch(AssertUnwindSafe(call).catch_unwind()));
    let ended = match timeout {
        Some(time) => tokio::select! {
            biased;
            ended = call => ended,
            // Poll the timer outside tokio's cooperative budget, which the call may use up at each poll.
            _ = tokio::task::unconstrained(clock(time)) => return Err(AbortCause::TimedOut(time)),
        },
        None => call.await,
    };
    let returned = ended.map_err(AbortCause::Abandoned)?;
    returned.map_err(|panic| AbortCause::Panicked(panic_message(&*panic).to_owned()))
}

/// Wraps the closure of `Consumer::run`. The closure may call any `#[idempotent]` function, or none, so its own result
/// decides whether the message is acknowledged, retried or dead-lettered.
pub(crate) fn for_closure<DB, F, Fut, T, E, Kind>(handler: F, timeout: Option<Duration>) -> HandlerFn<DB>
where
    DB: Backend,
    F: Fn(Message<DB>) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<T, E>> + Send + 'static,
    T: Handled,
    E: AsError<Kind>,
{
    let judge = move |message: Message<DB>| {
        let received = message.received.clone();
        handler(message).map(move |result| Judgement::from_result(&received, &result))
    };
    single(judge, timeout)
}

/// Wraps a function that handles one message, and adds the timeout and the protection against panics.
pub(crate) fn single<DB, F, Fut>(handler: F, timeout: Option<Duration>) -> HandlerFn<DB>
where
    DB: Backend,
    F: Fn(Message<DB>) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Judgement> + Send + 'static,
{
    let handler = Arc::new(handler);
    Box::new(move |message, place| {
        let handler = Arc::clone(&handler);
        Box::pin(async move {
            // Acquire a concurrency permit again if the message has none. Its previous call may have released the
            // permit to wait for a shared transaction, and then been cancelled.
            if !place.counts_transactions() {
                place.come_back().await;
            }
            let received = message.received.clone();
            let watchdog = place.entrance.watchdog(&message.workers);
            let call = Box::pin(async { handler(message).await });

            // A call that only records a timeout or a panic is the database's work, which may take longer than a body may.
            let timeout = timeout.map(|time| {
                if received.was_aborted() {
                    time.max(DEADLINE)
                } else {
                    time
                }
            });

            // The watchdog ends the call if its database is gone. `place` keeps the timeout from running while the call
            // waits for a shared transaction, and frees its permit meanwhile.
            guarded(
                &watchdog,
                timeout,
                |time| place.has_run_for(time),
                place.run(&received, call),
            )
            .await
        })
    })
}

/// Wraps a closure that takes batches of up to `size` messages. `limit` bounds the batches that run at once. Returns a
/// function that takes one message, adds it to the next batch, and returns that message's result.
pub(crate) fn batched<DB, F, Fut, T, E, Kind>(
    handler: F,
    size: usize,
    limit: Share,
    timeout: Option<Duration>,
) -> HandlerFn<DB>
where
    DB: Backend,
    F: Fn(Vec<Message<DB>>) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<BatchOutcome<T>, E>> + Send + 'static,
    T: Send + 'static,
    E: From<idem::Error> + AsError<Kind> + Send + 'static,
    Kind: 'static,
{
    let handler = Arc::new(handler);

    // Run one batch, with a verdict for each message. The whole batch is aborted by a panic, by the timeout, or by the
    // watchdog if the database is gone.
    let handler: BatchFn<DB> = Arc::new(move |messages| {
        let handler = Arc::clone(&handler);
        let watchdog = messages.first().map(|message| message.workers.watchdog().clone());
        let running = async move {
            let results = idem::batch(messages.clone(), move |messages| handler(messages)).await;
            let results = messages.iter().zip(results);
            results
                .map(|(message, result)| Judgement::from_result(message, &result))
                .collect()
        };
        Box::pin(async move {
            match watchdog {
                Some(watchdog) => guarded(&watchdog, timeout, tokio::time::sleep, Box::pin(running)).await,
                None => Ok(Vec::new()),
            }
        })
    });

    let bounds = Bounds {
        most_requests: size,
        // A batch needs no limit in bytes, because the consumer's memory budget already bounds the messages.
        most_bytes: usize::MAX,
        bytes: |_| 0,
        lanes: |_| Vec::new(),
    };

    // The gatherer collects single messages into batches. If a batch is aborted, `isolate` runs each of its messages
    // alone.
    let gatherer = Gatherer::new(limit, bounds, move |messages, mut callers| {
        let handler = Arc::clone(&handler);
        async move {
            tokio::select! {
                biased;
                // Drop the batch once all of its deliveries have been cancelled.
                () = callers.gone() => {}
                results = isolate(&handler, messages) => callers.answer(results),
            }
        }
    });

    Box::new(move |message, _| {
        let answer = gatherer.submit(message);
        answer
            .map(|judgement| judgement.unwrap_or_else(|_| Err(AbortCause::lost_batch())))
            .boxed()
    })
}

type BatchFn<DB> =
    Arc<dyn Fn(Vec<Message<DB>>) -> BoxFuture<'static, Result<Vec<Judgement>, AbortCause>> + Send + Sync>;

/// Runs a batch, and returns a result for each message. A panic or a timeout loses all results, so each message is then
/// run alone. The messages that were not the cause then succeed, or turn out to be duplicates.
async fn isolate<DB: Backend>(handler: &BatchFn<DB>, messages: Vec<Message<DB>>) -> Vec<Result<Judgement, AbortCause>> {
    match handler(messages.clone()).await {
        Ok(judgements) => judgements.into_iter().map(Ok).collect(),
        Err(aborted) if messages.len() == 1 => vec![Err(aborted)],
        Err(_) => {
            let mut results = Vec::new();
            for message in messages {
                let alone = handler(vec![message]).await;
                results.push(alone.and_then(|mut judgements| judgements.pop().ok_or_else(AbortCause::lost_batch)));
            }
            results
        }
    }
}
