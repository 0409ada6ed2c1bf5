//! Futures that do not complete.

use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::task::Poll;
use std::time::Duration;

use idem_tests::poll_times;
use tokio::time::sleep;

use crate::program::Cancel;

/// Drops the future when its polls are used up.
pub(super) async fn within<F: Future>(cancel: Option<Cancel>, future: F) -> Option<F::Output> {
    let mut future = Box::pin(future);
    let Some(Cancel { polls, pauses }) = cancel else {
        return Some(future.await);
    };
    let ended = poll_times(polls.into(), future.as_mut()).await;
    if ended.is_none() && pauses {
        sleep(Duration::from_millis(2)).await;
    }
    ended
}

/// `None` for a future that panics.
pub(super) async fn caught<F: Future>(future: F) -> Option<F::Output> {
    let mut future = Box::pin(future);
    std::future::poll_fn(|context| {
        let polled = catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(context)));
        polled.map_or(Poll::Ready(None), |polled| polled.map(Some))
    })
    .await
}
