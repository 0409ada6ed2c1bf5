//! The span `consume` for OpenTelemetry: it continues the message's trace, and hands that on to published events.

use idem::failures::Reason;
use idem::{Backend, Received};
use opentelemetry::Context;
use opentelemetry::trace::{SpanContext, SpanId, Status, TraceContextExt as _, TraceFlags, TraceId, TraceState};
use tracing::field::Empty;
use tracing::{Instrument as _, Span};
use tracing_opentelemetry::OpenTelemetrySpanExt as _;

use crate::delivery::handler::{AbortCause, Judgement};
use crate::message::Message;

/// Creates the span for one call of a handler. `attempt` is `None` for the replay of a dead letter.
pub(crate) fn span<DB: Backend>(system: &str, consumer: &str, attempt: Option<u32>, message: &Message<DB>) -> Span {
    let span = tracing::info_span!(
        target: "idem",
        "consume",
        consumer,
        attempt,
        redelivered = message.is_redelivered(),
        otel.kind = "consumer",
        messaging.system = system,
        messaging.operation.name = if attempt.is_some() { "process" } else { "replay" },
        "messaging.operation.type" = "process",
        messaging.destination.name = message.topic(),
        messaging.consumer.group.name = consumer,
        messaging.message.id = if idem::internal::shows_keys() { Some(message.id()) } else { None },
        "error.type" = Empty,
    );
    if !span.is_disabled()
        && let Some(producer) = producer(message)
    {
        span.add_link(producer.clone());
        // Ignore the error: `set_parent` fails if no layer exports the span, which then needs no parent.
        span.set_parent(Context::new().with_remote_span_context(producer)).ok();
    }
    message.trace_events_with(current_span);
    span
}

/// Runs the call in the span, and marks the span as failed if the result has an `error.type`.
pub(crate) async fn run<T>(span: Span, call: impl Future<Output = T>, error_type: fn(&T) -> Option<String>) -> T {
    let result = call.instrument(span.clone()).await;
    if let Some(error_type) = error_type(&result) {
        span.record("error.type", error_type.as_str());
        // Record only the error's type, because its text may quote the payload.
        span.set_status(Status::error(error_type));
    }
    result
}

/// Returns the span's `error.type` for the result of a handler call, or `None` if the call succeeded.
pub(crate) fn error_type(result: &Result<Judgement, AbortCause>) -> Option<String> {
    match result.as_ref().map(|judgement| judgement.verdict.reason()) {
        Ok(Reason::Done | Reason::Snoozed) => None,
        Ok(reason) => Some(reason.to_string()),
        Err(AbortCause::Panicked(_)) => Some("panicked".to_owned()),
        Err(AbortCause::TimedOut(_)) => Some("timed_out".to_owned()),
        Err(AbortCause::Abandoned(_)) => Some("abandoned".to_owned()),
    }
}

/// The message's [trace context](https://www.w3.org/TR/trace-context/), if it has a valid one.
fn producer(received: &Received) -> Option<SpanContext> {
    let parent = str::from_utf8(idem::internal::decode::header(received.headers(), "traceparent")?).ok()?;
    let mut parts = parent.trim_matches([' ', '\t']).split('-');
    let mut hex = |digits: usize| {
        let is_hex = |part: &&str| part.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        parts.next().filter(|part| part.len() == digits).filter(is_hex)
    };
    let version = hex(2)?;
    let trace = hex(32)?;
    let span = hex(16)?;
    let flags = hex(2)?;
    // The specification forbids version `ff`, and allows further parts only in versions after `00`.
    if version == "ff" || (version == "00" && parts.next().is_some()) {
        return None;
    }
    let trace = TraceId::from_hex(trace).ok()?;
    let span = SpanId::from_hex(span).ok()?;
    let flags = TraceFlags::new(u8::from_str_radix(flags, 16).ok()?) & TraceFlags::SAMPLED;
    Some(SpanContext::new(trace, span, flags, true, trace_state(received))).filter(SpanContext::is_valid)
}

/// Joins all `tracestate` headers into one list. Returns an empty list if the result is invalid.
fn trace_state(received: &Received) -> TraceState {
    let lists = received.headers().iter();
    let lists: Vec<_> = lists
        .filter(|(name, _)| name.eq_ignore_ascii_case("tracestate"))
        .filter_map(|(_, list)| str::from_utf8(list).ok())
        .collect();
    lists.join(",").parse().unwrap_or_default()
}

/// Returns the `traceparent` and the `tracestate` of the current span. If the layer's filter hides that span, uses
/// OpenTelemetry's own context, which has the nearest visible span.
fn current_span() -> Option<(String, String)> {
    let headers = |context: &Context| {
        let span = context.span();
        let span = Some(span.span_context()).filter(|span| span.is_valid())?;
        let flags = u8::from(span.is_sampled());
        let parent = format!("00-{}-{}-{flags:02x}", span.trace_id(), span.span_id());
        Some((parent, span.trace_state().header()))
    };
    headers(&Span::current().context()).or_else(|| Context::map_current(headers))
}
