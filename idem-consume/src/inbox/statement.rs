//! Batches the inbox queries of many tasks into one statement, so that together they use few database connections.

use std::sync::Arc;
use std::time::Duration;

use idem::Backend;
use idem::inbox::Queue;
use idem::internal::NewRow;
use tokio::time::timeout;

use crate::delivery::entrance::Limit;
use crate::error::describe;
use crate::gather::{Bounds, Gatherer};

/// How long a request may take, including its wait for earlier ones.
const DEADLINE: Duration = Duration::from_secs(15);
pub(crate) const LATE: &str = "the database did not respond in time";
pub(crate) const MOST_REQUESTS: usize = 500;

/// Batches concurrent requests into one run of a statement. All requests of a batch get the same answer.
pub(crate) struct SharedStatement<T, R>(Arc<Gatherer<T, Result<R, String>>>);

impl SharedStatement<Vec<NewRow>, ()> {
    /// Creates a statement that inserts rows into this queue. Those of one request are committed together, and those of one
    /// key in the order of their requests.
    pub(crate) fn inserting<DB: Backend>(queue: Queue<DB>, connections: usize) -> Self {
        let bounds = Bounds {
            most_requests: MOST_REQUESTS,
            most_bytes: NewRow::MAX_BYTES,
            bytes: |rows: &Vec<NewRow>| rows.iter().map(NewRow::bytes).sum(),
            lanes: |rows| rows.iter().filter_map(NewRow::lane).collect(),
        };
        Self::with_bounds(connections, bounds, move |requests| {
            let queue = queue.clone();
            async move { queue.store(requests.into_iter().flatten().collect()).await }
        })
    }
}

impl<T: Send + 'static, R: Clone + Send + 'static> SharedStatement<T, R> {
    /// Creates a statement for small requests, which takes one connection.
    pub(crate) fn new<F>(run: impl Fn(Vec<T>) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<R, idem::Error>> + Send + 'static,
    {
        let bounds = Bounds {
            most_requests: MOST_REQUESTS,
            most_bytes: usize::MAX,
            bytes: |_| 0,
            lanes: |_| Vec::new(),
        };
        Self::with_bounds(1, bounds, run)
    }

    /// Creates a statement whose batches take up to this many connections.
    pub(crate) fn with_bounds<F>(
        connections: usize,
        bounds: Bounds<T>,
        run: impl Fn(Vec<T>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<R, idem::Error>> + Send + 'static,
    {
        let limit = Limit::new(connections).share("");
        Self(Gatherer::new(limit, bounds, move |requests, callers| {
            let running = bounded(run(requests));
            async move { callers.answer(std::iter::repeat(running.await)) }
        }))
    }

    /// Adds a request to the next batch, and waits for the answer. After an error, the request may or may not have been
    /// carried out.
    pub(crate) async fn submit(&self, request: T) -> Result<R, String> {
        match timeout(DEADLINE, self.0.submit(request)).await {
            Ok(Ok(answer)) => answer,
            _ => Err(LATE.to_owned()),
        }
    }
}

impl<T, R> Clone for SharedStatement<T, R> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

/// Runs a statement with a deadline, and describes its error.
pub(crate) async fn bounded<R>(statement: impl Future<Output = Result<R, idem::Error>>) -> Result<R, String> {
    match timeout(DEADLINE, statement).await {
        Ok(answer) => answer.map_err(|error| describe(&error)),
        Err(_) => Err(LATE.to_owned()),
    }
}
