//! Batches the requests of many tasks, so that one call serves several of them.
//!
//! A batch starts as soon as the concurrency limit allows, with the requests that are queued by then. So no request
//! waits for a batch to fill. A request may belong to lanes, each of which is in only one running batch at a time.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::{Arc, Weak};

use futures_util::future::{BoxFuture, join_all};
use idem::internal::erased;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::delivery::places::Share;

/// Queues requests of type `T`, runs them in batches, and gives each caller its answer of type `R`.
///
/// A request always goes into a batch that begins after it was made. Each batch runs in its own task, so a caller that
/// gives up does not cancel the other requests.
pub(crate) struct Gatherer<T, R> {
    limit: Share,
    bounds: Bounds<T>,
    run: Box<Run<T, R>>,
    queue: Mutex<Queue<T, R>>,
}

type Run<T, R> = dyn Fn(Vec<T>, Callers<R>) -> BoxFuture<'static, ()> + Send + Sync;

/// Which requests a batch may have. Its first request is taken whatever its size.
pub(crate) struct Bounds<T> {
    pub(crate) most_requests: usize,
    pub(crate) most_bytes: usize,
    pub(crate) bytes: fn(&T) -> usize,
    /// The lanes in which a request must not overtake an earlier one.
    pub(crate) lanes: fn(&T) -> Vec<i64>,
}

struct Queue<T, R> {
    waiting: VecDeque<Waiting<T, R>>,
    /// For each lane, the token that its last batch holds while it runs.
    running: HashMap<i64, Weak<()>>,
    /// Points to a token that the collector task holds while it is starting batches. A plain flag would stay set
    /// forever if that task's runtime were shut down.
    collector: Weak<()>,
}

struct Waiting<T, R> {
    request: T,
    lanes: Vec<i64>,
    caller: oneshot::Sender<R>,
}

/// The reply channels of a batch, in the order of its requests.
pub(crate) struct Callers<R>(Vec<oneshot::Sender<R>>);

impl<R> Callers<R> {
    /// Completes once every caller has dropped its receiver.
    pub(crate) async fn gone(&mut self) {
        join_all(self.0.iter_mut().map(oneshot::Sender::closed)).await;
    }

    /// Sends each caller its answer. `answers` must be in the order of the requests.
    pub(crate) fn answer(self, answers: impl IntoIterator<Item = R>) {
        for (caller, answer) in self.0.into_iter().zip(answers) {
            caller.send(answer).ok();
        }
    }
}

impl<T: Send + 'static, R: Send + 'static> Gatherer<T, R> {
    /// Creates a gatherer that calls `run` for each batch. `limit` bounds how many batches run at once.
    pub(crate) fn new<F>(
        limit: Share,
        bounds: Bounds<T>,
        run: impl Fn(Vec<T>, Callers<R>) -> F + Send + Sync + 'static,
    ) -> Arc<Self>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        Arc::new(Self {
            limit,
            bounds,
            run: Box::new(move |requests, callers| Box::pin(run(requests, callers))),
            queue: Mutex::new(Queue {
                waiting: VecDeque::new(),
                running: HashMap::new(),
                collector: Weak::new(),
            }),
        })
    }

    /// Queues a request, which is withdrawn if the result is dropped before its batch begins.
    pub(crate) fn submit(self: &Arc<Self>, request: T) -> oneshot::Receiver<R> {
        let (caller, answer) = oneshot::channel();
        let lanes = (self.bounds.lanes)(&request);
        self.queue.lock().waiting.push_back(Waiting { request, lanes, caller });
        self.start_collector();
        answer
    }

    /// Spawns the collector task, unless it is running or has nothing to do.
    fn start_collector(self: &Arc<Self>) {
        let mut queue = self.queue.lock();
        if queue.collector.strong_count() == 0 && !queue.waiting.is_empty() {
            let token = Arc::new(());
            queue.collector = Arc::downgrade(&token);
            drop(queue);
            tokio::spawn(erased(Arc::clone(self).collect(token)));
        }
    }

    /// Starts batches until no request can start.
    async fn collect(self: Arc<Self>, _token: Arc<()>) {
        loop {
            let permit = self.limit.enter().await;
            let token = Arc::new(());
            let Some((requests, callers)) = self.next_batch(&token) else {
                return;
            };
            let batch = (self.run)(requests, callers);
            let gatherer = Arc::clone(&self);
            tokio::spawn(erased(async move {
                batch.await;
                drop(token);
                drop(permit);
                // Requests may have waited for this batch's lanes.
                gatherer.start_collector();
            }));
        }
    }

    /// Takes the next batch from the queue. Its lanes are taken until `token` is dropped. If no request can start, this returns
    /// `None` and clears `collector` under the same lock, so that the next request or the end of a batch spawns a new task.
    fn next_batch(&self, token: &Arc<()>) -> Option<(Vec<T>, Callers<R>)> {
        let mut queue = self.queue.lock();
        queue.running.retain(|_, batch| batch.strong_count() > 0);
        let mut blocked: HashSet<i64> = queue.running.keys().copied().collect();
        let mut skipped = Vec::new();
        let mut requests = Vec::new();
        let mut callers = Vec::new();
        let mut bytes = 0;
        while requests.len() < self.bounds.most_requests
            && let Some(next) = queue.waiting.pop_front()
        {
            // Drop a request whose caller has stopped waiting.
            if next.caller.is_closed() {
                continue;
            }

            // A request that waits in one of its lanes holds up the others too.
            if next.lanes.iter().any(|lane| blocked.contains(lane)) {
                blocked.extend(&next.lanes);
                skipped.push(next);
                continue;
            }

            // Leave a request that exceeds the byte limit for the next batch, unless it is the first, which would never
            // fit.
            bytes += (self.bounds.bytes)(&next.request);
            if bytes > self.bounds.most_bytes && !requests.is_empty() {
                skipped.push(next);
                break;
            }
            for lane in next.lanes {
                queue.running.insert(lane, Arc::downgrade(token));
            }
            requests.push(next.request);
            callers.push(next.caller);
        }
        for waiting in skipped.into_iter().rev() {
            queue.waiting.push_front(waiting);
        }

        if requests.is_empty() {
            queue.collector = Weak::new();
            return None;
        }
        Some((requests, Callers(callers)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::delivery::entrance::Limit;

    /// Each request is its own size, and is answered with its whole batch.
    fn echo() -> Arc<Gatherer<usize, Vec<usize>>> {
        let bounds = Bounds {
            most_requests: 3,
            most_bytes: 10,
            bytes: |size| *size,
            lanes: |_| Vec::new(),
        };
        Gatherer::new(Limit::new(1).share(""), bounds, async |requests, callers| {
            callers.answer(std::iter::repeat(requests));
        })
    }

    #[tokio::test]
    async fn queued_requests_run_in_order_in_bounded_batches_without_the_cancelled_ones() {
        let gatherer = echo();
        let mut answers = Vec::from([1, 9, 2, 3, 4, 7, 11].map(|size| gatherer.submit(size)));
        drop(answers.remove(1));
        let mut batches: Vec<_> = join_all(answers).await.into_iter().flatten().collect();
        batches.dedup();
        assert_eq!(batches, [vec![1, 2, 3], vec![4], vec![7], vec![11]]);
        assert_eq!(gatherer.submit(5).await, Ok(vec![5]));
    }

    #[test]
    fn a_gatherer_still_answers_after_the_runtime_of_its_first_request_was_dropped() -> std::io::Result<()> {
        let gatherer = echo();
        let runtime = || {
            tokio::runtime::Builder::new_current_thread()
                .enable_time()
                .start_paused(true)
                .build()
        };
        runtime()?.block_on(async { drop(gatherer.submit(1)) });
        let answer = runtime()?
            .block_on(async { tokio::time::timeout(std::time::Duration::from_secs(1), gatherer.submit(2)).await });
        assert_eq!(answer, Ok(Ok(vec![2])));
        Ok(())
    }
}
