//! Logs a handler that blocks its thread, which also keeps the health routes from answering.

use std::future::poll_fn;
use std::time::Instant;

use futures_util::FutureExt as _;
use idem::health::thresholds::MOMENT;

use crate::log::announce;

/// Times each poll of a handler's call. A slow poll is logged when it ends, because nothing else may run until then.
pub(crate) fn watch<F: Future + Unpin>(handler: &'static str, mut call: F) -> impl Future<Output = F::Output> {
    poll_fn(move |context| {
        let began = Instant::now();
        let polled = call.poll_unpin(context);
        if began.elapsed() >= MOMENT {
            let seconds = began.elapsed().as_secs();
            let remedy = "move its blocking work into `tokio::task::spawn_blocking`";
            announce!(WARN, "a handler has blocked its thread", handler, seconds, remedy);
        }
        polled
    })
}
