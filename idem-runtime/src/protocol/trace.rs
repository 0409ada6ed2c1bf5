//! What a delivery reports to the features `metrics` and `tracing`.
//!
//! A `Trace` is started, marked with `claimed` and `committing` if the delivery has these phases, and ended by
//! `processed`, `skipped`, `failed`, `body_failed` or `withdrawn`. Dropping it earlier reports a cancellation or a
//! panic.
#![cfg_attr(
    not(all(feature = "metrics", feature = "tracing")),
    allow(
        unused_variables,
        unused_mut,
        clippy::unused_self,
        reason = "each feature uses some of it"
    )
)]

#[cfg(any(feature = "metrics", feature = "tracing"))]
use std::time::Instant;

use crate::backend::group::Hazard;
use crate::error::Error;
use crate::error::body::BodyError;
use crate::protocol::decide::Decision;
use crate::protocol::request::Request;
#[cfg(any(feature = "metrics", feature = "tracing"))]
use crate::telemetry::ending::{Ending, ErrorFields};
#[cfg(feature = "tracing")]
use crate::telemetry::log::{self, Log};
#[cfg(feature = "metrics")]
use crate::telemetry::meter::{self, Meter};

/// One run of a delivery, which is reported exactly once, however it ends.
pub(crate) struct Trace {
    #[cfg(feature = "tracing")]
    log: Log,
    #[cfg(feature = "metrics")]
    meter: Meter,
    /// `None` once the run has been reported.
    #[cfg(any(feature = "metrics", feature = "tracing"))]
    started: Option<Instant>,
}

impl Trace {
    pub(crate) fn start(request: Request<'_>) -> Self {
        Self {
            #[cfg(feature = "tracing")]
            log: Log::new(Some(request.consumer()), Some(&request.name())),
            #[cfg(feature = "metrics")]
            meter: Meter::new(
                request.consumer(),
                match request {
                    Request::Batch(_) => Some(request.len()),
                    Request::Message(_) => None,
                },
            ),
            #[cfg(any(feature = "metrics", feature = "tracing"))]
            started: Some(Instant::now()),
        }
    }

    /// If `is_logged`, logs this delivery's failure at a lower level, because the `Service` logs that failure itself,
    /// with its error.
    pub(crate) fn logged_by_service(mut self, is_logged: bool) -> Self {
        #[cfg(feature = "tracing")]
        {
            self.log.is_detail = is_logged;
        }
        self
    }

    pub(crate) fn share(&self) -> SharedSpan {
        SharedSpan {
            #[cfg(feature = "tracing")]
            span: self.log.span.clone(),
        }
    }

    pub(crate) fn within<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
        self.share().within(future)
    }

    /// Marks the start of the body. For a batch, `fresh` says which messages the body gets.
    pub(crate) fn claimed(&mut self, fresh: &[bool]) {
        #[cfg(feature = "metrics")]
        self.meter.claimed(fresh);
    }

    /// Marks the end of a body that has succeeded.
    pub(crate) fn committing(&mut self) {
        #[cfg(feature = "metrics")]
        self.meter.committing();
    }

    pub(crate) fn processed(&mut self) {
        #[cfg(any(feature = "metrics", feature = "tracing"))]
        self.end(Ending::Processed, None);
    }

    /// Ends a delivery that has no body to run.
    pub(crate) fn skipped(mut self, decision: &Decision) {
        #[cfg(any(feature = "metrics", feature = "tracing"))]
        self.end(
            match decision {
                Decision::Duplicate(earlier) if earlier.value.is_some() => Ending::Replayed,
                Decision::Stale => Ending::Stale,
                _ => Ending::Duplicate,
            },
            None,
        );
    }

    pub(crate) fn failed(&mut self, error: &Error) {
        #[cfg(any(feature = "metrics", feature = "tracing"))]
        self.end(Ending::Failed, Some(ErrorFields::from_error(error)));
    }

    pub(crate) fn body_failed(&mut self, error: BodyError) {
        #[cfg(any(feature = "metrics", feature = "tracing"))]
        if error.is_snooze {
            self.end(Ending::Snoozed, None);
        } else {
            self.end(Ending::Failed, Some(ErrorFields::from_body(error)));
        }
    }

    /// Ends the trace without recording metrics or logs. The message was started before the previous message of its key
    /// had succeeded, and is delivered again later.
    pub(crate) fn withdrawn(&mut self) {
        #[cfg(any(feature = "metrics", feature = "tracing"))]
        self.started.take();
    }

    /// Reports a delivery that has no valid request to start a trace with.
    pub(crate) fn refused(name: &str, error: &Error) {
        #[cfg(any(feature = "metrics", feature = "tracing"))]
        let name = if crate::message::consumer::check(name).is_ok() {
            Some(name)
        } else {
            None
        };
        #[cfg(any(feature = "metrics", feature = "tracing"))]
        let failure = ErrorFields::from_error(error);
        #[cfg(feature = "tracing")]
        Log::new(name, None).end(Ending::Failed, Some(failure), std::time::Duration::ZERO);
        #[cfg(feature = "metrics")]
        meter::refused(name, failure);
    }

    /// Reports a failure that has no consumer, such as that of an outer transaction.
    pub(crate) fn failed_outside(error: &Error) {
        #[cfg(feature = "tracing")]
        log::failed(None, None, ErrorFields::from_error(error), false);
        #[cfg(feature = "metrics")]
        meter::failed(ErrorFields::from_error(error));
    }

    /// Reports the end of a shared transaction. If it was rolled back, `fallback` names the reason.
    pub(crate) fn group_ended(consumer: &str, size: usize, fallback: Option<&'static str>) {
        #[cfg(feature = "metrics")]
        meter::group_ended(consumer, size, fallback);
    }

    pub(crate) fn groups_ruled_out(consumer: &str, Hazard { kind, subject }: &Hazard) {
        #[cfg(feature = "tracing")]
        tracing::warn!(target: "idem", consumer, reason = kind.name, subject, remedy = kind.remedy, "{}", kind.what);
    }

    /// Reports a delivery with `coalesce` that runs in a transaction of its own, because sharing one was found to be
    /// unsafe.
    pub(crate) fn group_refused(consumer: &str, reason: &'static str) {
        #[cfg(feature = "metrics")]
        meter::group_refused(consumer, reason);
    }

    pub(crate) fn claims_again(consumer: &str) {
        #[cfg(feature = "metrics")]
        meter::retried(Some(consumer), "claim");
    }

    pub(crate) fn runs_again(consumer: Option<&str>) {
        #[cfg(feature = "metrics")]
        meter::retried(consumer, "delivery");
    }

    #[cfg(any(feature = "metrics", feature = "tracing"))]
    fn end(&mut self, ending: Ending, failure: Option<ErrorFields<'_>>) {
        let Some(started) = self.started.take() else {
            return;
        };
        let now = Instant::now();
        #[cfg(feature = "tracing")]
        self.log.end(ending, failure, now - started);
        #[cfg(feature = "metrics")]
        self.meter.end(ending, failure, started, now);
    }
}

#[cfg(any(feature = "metrics", feature = "tracing"))]
impl Drop for Trace {
    fn drop(&mut self) {
        let (ending, transient) = if std::thread::panicking() {
            (Ending::Panicked, None)
        } else {
            (Ending::Cancelled, Some(true))
        };
        self.end(ending, Some(ErrorFields::new(ending.name(), transient)));
    }
}

#[cfg(not(any(feature = "metrics", feature = "tracing")))]
const _: () = assert!(size_of::<(Trace, SharedSpan)>() == 0 && !std::mem::needs_drop::<Trace>());

/// The delivery's span, for parts of the delivery to run in.
pub struct SharedSpan {
    #[cfg(feature = "tracing")]
    span: tracing::Span,
}

impl SharedSpan {
    #[cfg(feature = "tracing")]
    pub fn within<F: Future>(self, future: F) -> tracing::instrument::Instrumented<F> {
        tracing::Instrument::instrument(future, self.span)
    }

    #[cfg(not(feature = "tracing"))]
    pub fn within<F>(self, future: F) -> F {
        future
    }
}
