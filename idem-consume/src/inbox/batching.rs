//! Joins the requests of many tasks into few statements, which take one connection at a time.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use idem::Backend;
use idem::inbox::{NewRow, Queue};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::error::describe;

/// How long a request may take, including its wait for earlier ones.
const DEADLINE: Duration = Duration::from_secs(15);
const LATE: &str = "the database did not respond in time";
const MOST_REQUESTS: usize = 500;

type Run<T, R> = Box<dyn Fn(Vec<T>) -> BoxFuture<'static, Result<R, idem::Error>> + Send + Sync>;
type Request<T, R> = (T, oneshot::Sender<Result<R, String>>);

/// A request always goes into a batch that begins after it was made. All requests of a batch get the same answer.
pub(crate) struct Batches<T, R> {
    queued: Mutex<VecDeque<Request<T, R>>>,
    turn: tokio::sync::Mutex<()>,
    bytes: fn(&T) -> usize,
    run: Run<T, R>,
}

impl Batches<NewRow, ()> {
    /// Inserts rows into this queue.
    pub(crate) fn inserting<DB: Backend>(queue: Queue<DB>) -> Arc<Self> {
        let put = move |rows: Vec<NewRow>| -> BoxFuture<'static, _> {
            let queue = queue.clone();
            Box::pin(async move { queue.put(&rows).await })
        };
        Self::new(NewRow::bytes, Box::new(put))
    }
}

impl<T: Send + 'static, R: Clone + Send + 'static> Batches<T, R> {
    pub(crate) fn new(bytes: fn(&T) -> usize, run: Run<T, R>) -> Arc<Self> {
        Arc::new(Self {
            queued: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
            bytes,
            run,
        })
    }

    /// After an error, the request may or may not have been carried out.
    pub(crate) async fn submit(self: &Arc<Self>, request: T) -> Result<R, String> {
        let (sender, answer) = oneshot::channel();
        let queued = || self.queued.lock().unwrap_or_else(PoisonError::into_inner);
        queued().push_back((request, sender));
        // A batch has a task of its own, so that a caller who gives up does not cancel the others' requests.
        tokio::spawn(Arc::clone(self).run_next());
        let answer = timeout(DEADLINE, answer).await.ok().and_then(Result::ok);
        answer.unwrap_or_else(|| Err(LATE.to_owned()))
    }

    async fn run_next(self: Arc<Self>) {
        let _turn = self.turn.lock().await;
        let (requests, senders) = self.next_batch();
        if !requests.is_empty() {
            let answer = match timeout(DEADLINE, (self.run)(requests)).await {
                Ok(answer) => answer.map_err(|error| describe(&error)),
                Err(_) => Err(LATE.to_owned()),
            };
            for sender in senders {
                sender.send(answer.clone()).ok();
            }
        }
    }

    fn next_batch(&self) -> (Vec<T>, Vec<oneshot::Sender<Result<R, String>>>) {
        let mut queued = self.queued.lock().unwrap_or_else(PoisonError::into_inner);
        queued.retain(|(_, sender)| !sender.is_closed());
        let mut bytes = 0;
        let fits = |(request, _): &&Request<T, R>| {
            bytes += (self.bytes)(request);
            bytes <= NewRow::MAX_BYTES
        };
        let count = queued.iter().take(MOST_REQUESTS).take_while(fits).count();
        let count = count.max(1).min(queued.len());
        queued.drain(..count).unzip()
    }
}
