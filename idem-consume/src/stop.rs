//! How a consumer or a service is stopped: the program's request, and the deadline for the running deliveries.

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Completes when the program's own stop future does, with its output.
pub(crate) type StopSignal<T> = BoxFuture<'static, T>;

/// Runs the work with a signal that stands for `stop`.
///
/// `stop` may be neither `Send` nor `'static`, so it cannot be boxed for the work. And work that was generic over it
/// would be compiled again for each stop future. It is polled from the signal's first poll until the signal is dropped.
pub(crate) async fn with_signal<T: Send + 'static, Work: Future>(
    stop: impl Future<Output = T>,
    work: impl FnOnce(StopSignal<T>) -> Work,
) -> Work::Output {
    let (signal, request) = signal();
    let mut stop = pin!(stop);
    let forward = async {
        if let Ok(mut reply) = request.await {
            tokio::select! {
                biased;
                () = reply.closed() => {}
                output = &mut stop => drop(reply.send(output)),
            }
        }
        pending().await
    };
    tokio::select! {
        biased;
        never = forward => never,
        ended = work(signal) => ended,
    }
}

/// Returns a signal that, at its first poll, sends the receiver a channel on which it expects its output.
fn signal<T: Send + 'static>() -> (StopSignal<T>, oneshot::Receiver<oneshot::Sender<T>>) {
    let (request_tx, request_rx) = oneshot::channel();
    let signal = async move {
        let (reply_tx, reply_rx) = oneshot::channel();
        request_tx.send(reply_tx).ok();
        match reply_rx.await {
            Ok(output) => output,
            Err(_) => pending().await,
        }
    };
    (Box::pin(signal), request_rx)
}

/// When a stopping consumer cancels its deliveries, or `None` while it is not stopping. Deliveries read this, so that
/// they start no call to an external API that would be cut off. It is on tokio's clock, which tests can advance.
#[derive(Default)]
pub(crate) struct Deadline(Mutex<Option<Instant>>);

impl Deadline {
    pub(crate) fn get(&self) -> Option<Instant> {
        *self.0.lock()
    }

    pub(crate) fn set(&self, deadline: Option<Instant>) {
        *self.0.lock() = deadline;
    }
}

impl idem::internal::Deadline for Deadline {
    fn time_left(&self) -> Option<Duration> {
        Some(self.get()?.saturating_duration_since(Instant::now()))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::task::yield_now;

    use super::*;

    #[tokio::test]
    async fn the_stop_future_is_polled_only_while_the_work_waits_for_its_signal() {
        let polls = Cell::new(0);
        let stop = std::future::poll_fn(|context| {
            polls.set(polls.get() + 1);
            context.waker().wake_by_ref();
            std::task::Poll::<()>::Pending
        });
        let work = async |mut signal: StopSignal<()>| {
            yield_now().await;
            assert_eq!(polls.get(), 0);

            assert!(futures_util::FutureExt::now_or_never(&mut signal).is_none());
            yield_now().await;
            let while_waiting = polls.get();
            assert!(while_waiting > 0);

            drop(signal);
            yield_now().await;
            assert_eq!(polls.get(), while_waiting);
        };
        with_signal(stop, work).await;
    }

    #[tokio::test]
    async fn the_signal_yields_the_output_of_the_stop_future() {
        assert_eq!(with_signal(async { 7 }, |signal| signal).await, 7);
    }
}
