//! Renders the steps of a trace, and the events that go with it.

use std::time::{Duration, SystemTime};

use idem::failures::{Attempts, Letter};
use idem::operator::{CallOutcome, Cancellation, Claim, Finished, FinishedCall, Record, State, Trace};
use idem::replicas::Replicas;
use idem::{effects, inbox, outbox};
use maud::{Html, html};

use crate::pages::message::story::{Story, cause_of};
use crate::pages::{self, rows};
use crate::params::Params;
use crate::steps::{Step, is_over, steps};
use crate::text::{self, count};
use crate::view::parts::{Tone, data, icon, message_link, name, time};
use crate::visit::Visit;

struct Item {
    tone: Tone,
    title: Html,
    detail: Html,
}

/// Renders everything that is stored about one message (its `story`) as a list of steps in order of time.
pub(super) fn render(visit: &Visit, story: &Story, replicas: &Replicas) -> Html {
    // `origin` is the event that the message came from.
    let mut items: Vec<_> = story
        .origin
        .iter()
        .map(|entry| (Some(entry.event.published_at()), origin(visit, entry)))
        .collect();
    let trace = &story.trace;
    for (at, step) in steps(trace) {
        let item = match step {
            Step::Sent(message) => sent(visit, message),
            Step::Ignored(message) => ignored(visit, message),
            Step::Cancelled(cancellation) => cancelled(visit, cancellation),
            Step::Call(message, row) => call(visit, message, row, story),
            Step::Effect(entry) => effect(visit, entry),
            Step::Attempts(counter) => attempts(visit, counter, trace),
            Step::FirstFailure(handler) => first_failure(handler),
            Step::Letter(row) => letter(visit, row),
            Step::Claim(row) => claim(visit, row),
            Step::Record(row) => record(visit, row),
            Step::Waiting(entry) => waiting(visit, entry, replicas),
        };
        items.push((at, item));
    }
    for entry in &story.events {
        items.push((Some(entry.event.published_at()), event(visit, entry, &story.received)));
    }

    // A step without a time is still going on, and comes last.
    items.sort_by_key(|(at, _)| (at.is_none(), *at));

    html! {
        ol.timeline {
            @for (at, item) in items {
                li {
                    (icon(item.tone))
                    div.main {
                        p.title { (item.title) }
                        div.detail { (item.detail) }
                        @if let Some(at) = at { div.meta { span { (text::utc(at)) " UTC" } (time(at)) } }
                    }
                }
            }
        }
    }
}

fn origin(visit: &Visit, entry: &outbox::Entry) -> Item {
    Item {
        tone: Tone::Plain,
        title: html! {
            "Began as the event " a href=(rows::event_url(visit, entry)) { (name(entry.event.name())) }
            " " (rows::state(rows::event_state(entry.state)))
        },
        detail: html! { @if let Some(cause) = cause_of(&entry.event) { "Caused by " (message_link(visit, cause)) } },
    }
}

fn effect(visit: &Visit, entry: &effects::Entry) -> Item {
    let status = rows::effect_state(entry);
    Item {
        tone: status.tone,
        title: html! {
            strong { (name(&entry.consumer)) } " called "
            a href=(visit.url(format!("/effects/{}", entry.key))) { (name(&entry.effect)) } " " (rows::state(status))
        },
        detail: html! {
            "Request " code { (data(visit, &entry.request, 200)) }
            @if let Some(result) = &entry.result { ", result " code { (data(visit, result, 200)) } }
        },
    }
}

fn sent(visit: &Visit, message: &Finished) -> Item {
    Item {
        tone: Tone::Plain,
        title: html! { strong { (data(visit, &message.message_type, 200)) } " was sent to " code { (name(&message.source)) } },
        detail: html! {
            p {
                "Id " (message_link(visit, &message.id))
                @if let Some(key) = &message.key { ", ordering key " (message_link(visit, &String::from_utf8_lossy(key))) }
            }
            @if message.bytes.is_some() { p { code { (data(visit, &String::from_utf8_lossy(&message.payload_start), 500)) } } }
            @else if !message.is_ignored { p { "Its payload was too large to keep, or has been erased." } }
        },
    }
}

fn ignored(visit: &Visit, message: &Finished) -> Item {
    Item {
        tone: Tone::Plain,
        title: html! { (data(visit, &message.message_type, 200)) " was ignored" },
        detail: html! { (message_link(visit, &message.id)) },
    }
}

fn cancelled(visit: &Visit, cancellation: &Cancellation) -> Item {
    Item {
        tone: Tone::Plain,
        title: html! {
            strong { (data(visit, &cancellation.message_type, 200)) } " was cancelled by " (message_link(visit, &cancellation.by))
        },
        detail: html! { "Id " (message_link(visit, &cancellation.id)) },
    }
}

fn call(visit: &Visit, message: &Finished, call: &FinishedCall, story: &Story) -> Item {
    let (tone, verb, reason) = match call.outcome {
        CallOutcome::Processed => (Tone::Good, " processed ", ""),
        CallOutcome::Skipped => (Tone::Plain, " skipped ", ", as a duplicate or an old version"),
        _ => (Tone::Bad, " dead-lettered ", ""),
    };
    Item {
        tone,
        title: html! { strong { (name(&call.handler)) } (verb) (data(visit, &message.message_type, 200)) (reason) },
        detail: html! {
            (message_link(visit, &message.id))
            @if let Some(release) = &call.release { ", release " code { (name(release)) } }
            @if visit.may_change() && message.bytes.is_some() && has_made_claim(call, &story.trace) {
                @let fields = visit.params.only(&["id"]).with("handler", &call.handler).with("digest", &message.digest);
                @let fields = fields.with("as_of", story.as_of);
                " " a.button.small href=(visit.url_with("/message/rerun", &fields)) { "Rerun…" }
            }
            @if message.is_corrected && message.bytes.is_some() {
                p { "Corrected to " code { (data(visit, &String::from_utf8_lossy(&message.payload_start), 500)) } }
            }
        },
    }
}

/// Whether this call stands for a claim that still exists. A message that was redelivered after a crash may only be kept as skipped.
fn has_made_claim(call: &FinishedCall, trace: &Trace) -> bool {
    let is_same = |handler: &str, key: &String| handler == call.handler && call.keys.contains(key);
    let mut claims = trace.claims.iter();
    let has_claim = claims.any(|claim| claim.state == State::Done && is_same(&claim.consumer, &claim.key));
    let mut processed = trace
        .finished
        .iter()
        .flat_map(|message| &message.calls)
        .filter(|other| other.outcome == CallOutcome::Processed);
    match call.outcome {
        CallOutcome::Processed => has_claim,
        CallOutcome::Skipped => {
            has_claim && !processed.any(|other| other.keys.iter().any(|key| is_same(&other.handler, key)))
        }
        _ => false,
    }
}

fn first_failure(handler: &str) -> Item {
    Item {
        tone: Tone::Warn,
        title: html! { strong { (name(handler)) } " first failed" },
        detail: html! {},
    }
}

/// Builds the timeline's step for one handler's failed attempts. While the handler is still retrying, the step also
/// shows the last error and the time of the next attempt.
fn attempts(visit: &Visit, attempts: &Attempts, trace: &Trace) -> Item {
    let consumer = &attempts.consumer;
    // Check whether the message waits in the inbox for this handler's retry. The timeline's step for that inbox row
    // shows the same error with a more accurate due time, so this step need not repeat it.
    let has_copy = trace
        .waiting
        .iter()
        .any(|entry| entry.handler.as_ref() == Some(consumer) && entry.error.is_some());
    Item {
        tone: Tone::Warn,
        title: html! {
            strong { (name(consumer)) }
            @if attempts.failures + attempts.crashes == 0 { " is still trying, and has not used up any attempts" }
            @else { " failed " (count(attempts.failures.into(), "time")) }
            @if attempts.crashes > 0 { " and crashed " (count(attempts.crashes.into(), "time")) }
        },
        detail: html! {
            @if !has_copy && !is_over(attempts, trace) {
                @match &attempts.retry {
                    Some(retry) => { p.reason { (data(visit, &retry.error, 2000)) } (next_attempt(retry.due_at)) }
                    None => { "No error is stored, so look in your logs. Errors are kept if the table " code { "idem_errors" } " exists." }
                }
            }
        },
    }
}

fn next_attempt(due: SystemTime) -> Html {
    html! { p { "Next attempt: " @if due > SystemTime::now() + Duration::from_secs(1) { (time(due)) } @else { "due now" } } }
}

fn waiting(visit: &Visit, entry: &inbox::Entry, replicas: &Replicas) -> Item {
    let page = visit.url_with("/inbox", &Params::single("position", entry.position));
    Item {
        tone: if entry.error.is_some() { Tone::Warn } else { Tone::Plain },
        title: html! {
            "Waiting in " a href=(page) { "the inbox" }
            @if let Some(handler) = &entry.handler { " for " strong { (name(handler)) } }
            " " (pages::inbox::badges(entry.state, &entry.queue, entry.handler.as_deref(), replicas))
        },
        detail: html! {
            p { (data(visit, &entry.topic, 200)) " " (message_link(visit, &entry.id)) }
            @if let Some(error) = &entry.error { p.reason { (data(visit, error, 2000)) } }
            (pages::inbox::holder(visit, entry))
            @if !matches!(entry.state, inbox::State::Taken | inbox::State::Behind) {
                @if let Some(due) = entry.due { (next_attempt(due)) }
            }
        },
    }
}

/// Builds the timeline's step for a claim, which says that a handler has processed or dead-lettered the message.
fn claim(visit: &Visit, claim: &Claim) -> Item {
    let (tone, what) = match claim.state {
        State::Done => (Tone::Good, " processed it"),
        State::Discarded => (
            Tone::Warn,
            " never processed it: its dead letter was dropped or archived",
        ),
        _ => (Tone::Bad, " dead-lettered it"),
    };

    Item {
        tone,
        title: html! { strong { (name(&claim.consumer)) } (what) },
        detail: html! {
            (message_link(visit, &claim.key)) " "
            @if claim.key.starts_with('|') { "The claim is for a business key. " }
            @if let Some(version) = claim.version { "The claim is at version " (version) "; earlier versions are not kept. " }
            @if let Some(result) = &claim.result { "Result " code { (data(visit, result, 200)) } }
        },
    }
}

fn letter(visit: &Visit, letter: &Letter) -> Item {
    let state = rows::letter_state(letter.state);
    Item {
        tone: state.tone,
        title: html! {
            strong { (name(&letter.consumer)) } " dead-lettered it after " (count(letter.attempts.into(), "attempt")) ": "
            a href=(visit.url(format!("/letters/{}", letter.id))) { "dead letter #" (letter.id) } " " (rows::state(state))
        },
        detail: html! { p.reason { (data(visit, &letter.error, 500)) } },
    }
}

fn record(visit: &Visit, record: &Record) -> Item {
    let shown = |bytes: &[u8]| data(visit, &String::from_utf8_lossy(bytes), 500);
    Item {
        tone: Tone::Info,
        title: html! { strong { (name(&record.who)) } " " (name(&record.summary())) },
        detail: html! {
            @if let Some(replaced) = &record.replaced { p { "Before: " code { (shown(replaced)) } } }
            @if let Some(replacement) = &record.replacement { p { "After: " code { (shown(replacement)) } } }
        },
    }
}

fn event(visit: &Visit, entry: &outbox::Entry, received: &[Claim]) -> Item {
    let state = rows::event_state(entry.state);
    let id = entry.event.id();
    let claims = received.iter().filter(|claim| claim.key == id);
    let consumers: Vec<&str> = claims.map(|claim| claim.consumer.as_str()).collect();
    Item {
        tone: if entry.error.is_some() { state.tone } else { Tone::Plain },
        title: html! {
            "Published " a href=(rows::event_url(visit, entry)) { (name(entry.event.name())) } " " (rows::state(state))
        },
        detail: html! {
            @if let Some(error) = &entry.error { p.reason { (data(visit, error, 500)) } }
            @else { (rows::became(visit, id, &consumers)) }
        },
    }
}
