//! From the user's closure to a verdict, for single messages and for batches.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all};
use idem::error::{AsError, Marked};
use idem::failures::Handled;
use idem::{Backend, BatchOutcome, Received, Verdict};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use crate::admission::Limit;
use crate::error::describe;
use crate::message::Message;

/// Returns `None` if the user's closure has panicked.
pub(crate) type Handler<DB> = Box<dyn Fn(Message<DB>) -> BoxFuture<'static, Option<Judged>> + Send + Sync>;

pub(crate) struct Judged {
    pub(crate) verdict: Verdict,
    /// Empty after a success.
    pub(crate) error: String,
}

impl Judged {
    fn of<T: Handled, E: AsError<Kind>, Kind>(received: &Received, result: &Result<T, E>) -> Self {
        Self {
            verdict: received.verdict(result),
            error: result
                .as_ref()
                .err()
                .map(|error| describe(error.as_error()))
                .unwrap_or_default(),
        }
    }

    /// A panic is a failed attempt. A handler with `attempts` also finds it to be a crash when it is called again.
    pub(crate) fn panicked(received: &Received) -> Self {
        Self::of(received, &Err::<(), _>(Marked::panicked()))
    }
}

pub(crate) fn single<DB, F, Fut, T, E, Kind>(handler: F) -> Handler<DB>
where
    DB: Backend,
    F: Fn(Message<DB>) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<T, E>> + Send + 'static,
    T: Handled,
    E: AsError<Kind>,
{
    let handler = Arc::new(handler);
    Box::new(move |message| {
        let (handler, received) = (Arc::clone(&handler), message.received.clone());
        let judged = async move { Judged::of(&received, &handler(message).await) };
        AssertUnwindSafe(judged).catch_unwind().map(Result::ok).boxed()
    })
}

/// A handler that hands its messages to the returned future, which delivers them in batches. A batch is whatever has
/// gathered by the time that the limit has a place for it, so no message waits for company.
pub(crate) fn batched<DB, F, Fut, T, E, Kind>(
    handler: F,
    size: usize,
    limit: Limit,
) -> (Handler<DB>, BoxFuture<'static, ()>)
where
    DB: Backend,
    F: Fn(Vec<Message<DB>>) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<BatchOutcome<T>, E>> + Send + 'static,
    T: Send + 'static,
    E: From<idem::Error> + AsError<Kind> + Send + 'static,
    Kind: 'static,
{
    let (sender, mut gathered) = mpsc::unbounded_channel::<(Message<DB>, oneshot::Sender<Option<Judged>>)>();
    let handler = Arc::new(handler);
    let handler: Batch<DB> = Arc::new(move |messages| {
        let handler = Arc::clone(&handler);
        let judged = async move {
            let results = idem::batch(messages.clone(), move |messages| handler(messages)).await;
            let results = messages.iter().zip(results);
            results.map(|(message, result)| Judged::of(message, &result)).collect()
        };
        AssertUnwindSafe(judged).catch_unwind().map(Result::ok).boxed()
    });
    let batches = async move {
        let mut running = JoinSet::new();
        while let Some(first) = gathered.recv().await {
            let place = limit.enter().await;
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
                drop(place);
            });
            while running.try_join_next().is_some() {}
        }
    };
    let handler: Handler<DB> = Box::new(move |message| {
        let (answer, judged) = oneshot::channel();
        sender.send((message, answer)).ok();
        judged.map(|judged| judged.ok().flatten()).boxed()
    });
    (handler, batches.boxed())
}

/// Returns `None` if the user's closure has panicked.
type Batch<DB> = Arc<dyn Fn(Vec<Message<DB>>) -> BoxFuture<'static, Option<Vec<Judged>>> + Send + Sync>;

/// A panic takes all results of its batch along. Delivered alone, the innocent messages turn out to be duplicates.
async fn isolate<DB: Backend>(handler: &Batch<DB>, messages: Vec<Message<DB>>) -> Vec<Option<Judged>> {
    match handler(messages.clone()).await {
        Some(judged) => judged.into_iter().map(Some).collect(),
        None if messages.len() == 1 => vec![None],
        None => {
            let mut judged = Vec::new();
            for message in messages {
                judged.push(handler(vec![message]).await.and_then(|mut judged| judged.pop()));
            }
            judged
        }
    }
}
