//! Sorts what the tables know about one message by time.

use std::time::{Duration, SystemTime};

use idem::failures::{Attempts, Letter};
use idem::operator::{Claim, Record, State};
use idem::replicas::Replicas;
use idem::{effects, inbox, outbox};
use maud::{Markup, html};

use crate::pages::message::story::{Story, cause_of};
use crate::pages::{self, rows};
use crate::params::Params;
use crate::text::{self, count};
use crate::view::parts::{Tone, data, icon, message_link, name, time};
use crate::visit::Visit;

struct Step {
    /// `None` for what is still going on, which comes last.
    at: Option<SystemTime>,
    tone: Tone,
    title: Markup,
    detail: Markup,
}

/// Renders everything that is stored about one message (its `story`) as a list of steps in order of time.
pub(super) fn render(visit: &Visit, story: &Story, replicas: &Replicas) -> Markup {
    // Turn each row into a step. `origin` is the event that the message came from.
    let mut steps: Vec<Step> = story.origin.iter().map(|entry| origin(visit, entry)).collect();
    steps.extend(story.effects.iter().map(|entry| effect(visit, entry)));
    // Leave out an attempt counter that has counted no failure or crash, if its retries are over.
    steps.extend(
        story
            .attempts
            .iter()
            .filter(|counter| counter.failures > 0 || counter.crashes > 0 || !is_over(counter, story))
            .map(|counter| attempts(visit, counter, story)),
    );

    // Leave out the step for a claim in the state "dead-lettered" if the dead letter itself is in the timeline, because
    // that step has more detail.
    let has_letter = |claim: &Claim| story.letters.iter().any(|letter| letter.consumer == claim.consumer);
    let claims = story
        .claims
        .iter()
        .filter(|claim| claim.state != State::GivenUp || !has_letter(claim));
    steps.extend(claims.map(|row| claim(visit, row)));
    steps.extend(story.letters.iter().map(|row| letter(visit, row)));
    steps.extend(story.events.iter().map(|entry| event(visit, entry, &story.received)));
    steps.extend(story.records.iter().rev().map(|row| record(visit, row)));
    steps.extend(story.waiting.iter().map(|entry| waiting(visit, entry, replicas)));

    // A step without a time is still going on, and comes last.
    steps.sort_by_key(|step| (step.at.is_none(), step.at));

    html! {
        ol.timeline {
            @for step in steps {
                li {
                    (icon(step.tone))
                    div.main {
                        p.title { (step.title) }
                        div.detail { (step.detail) }
                        @if let Some(at) = step.at { div.meta { span { (text::utc(at)) " UTC" } (time(at)) } }
                    }
                }
            }
        }
    }
}

fn origin(visit: &Visit, entry: &outbox::Entry) -> Step {
    Step {
        at: Some(entry.event.published_at()),
        tone: Tone::Plain,
        title: html! {
            "Began as the event " a href=(rows::event_url(visit, entry)) { (name(entry.event.name())) }
            " " (rows::state(rows::event_state(entry.state)))
        },
        detail: html! { @if let Some(cause) = cause_of(&entry.event) { "Caused by " (message_link(visit, cause)) } },
    }
}

fn effect(visit: &Visit, entry: &effects::Entry) -> Step {
    let status = rows::effect_state(entry);
    Step {
        at: Some(entry.first_at),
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

/// Whether the retries are over, because the handler has since stored a claim for the message. The attempt counter
/// alone does not tell: it stays until the pruner removes it.
fn is_over(attempts: &Attempts, story: &Story) -> bool {
    let mut claims = story.claims.iter();
    attempts.retry.is_none()
        && claims.any(|claim| claim.consumer == attempts.consumer && claim.version >= attempts.version)
}

/// Builds the timeline's step for one handler's failed attempts. While the handler is still retrying, the step also
/// shows the last error and the time of the next attempt.
fn attempts(visit: &Visit, attempts: &Attempts, story: &Story) -> Step {
    let consumer = &attempts.consumer;
    // Check whether the message waits in the inbox for this handler's retry. The timeline's step for that inbox row
    // shows the same error with a more accurate due time, so this step need not repeat it.
    let has_copy = story
        .waiting
        .iter()
        .any(|entry| entry.handler.as_ref() == Some(consumer) && entry.error.is_some());
    Step {
        at: Some(
            attempts
                .retry
                .as_ref()
                .map_or(attempts.last_at, |retry| retry.failed_at),
        ),
        tone: Tone::Warn,
        title: html! {
            strong { (name(consumer)) }
            @if attempts.failures + attempts.crashes == 0 { " is still trying, and has not used up any attempts" }
            @else { " failed " (count(attempts.failures.into(), "time")) }
            @if attempts.crashes > 0 { " and crashed " (count(attempts.crashes.into(), "time")) }
        },
        detail: html! {
            @if !has_copy && !is_over(attempts, story) {
                @match &attempts.retry {
                    Some(retry) => { p.reason { (data(visit, &retry.error, 2000)) } (next_attempt(retry.due_at)) }
                    None => { "No error is stored, so look in your logs. Errors are kept if the table " code { "idem_errors" } " exists." }
                }
            }
        },
    }
}

fn next_attempt(due: SystemTime) -> Markup {
    html! { p { "Next attempt: " @if due > SystemTime::now() + Duration::from_secs(1) { (time(due)) } @else { "due now" } } }
}

fn waiting(visit: &Visit, entry: &inbox::Entry, replicas: &Replicas) -> Step {
    let page = visit.url_with("/inbox", &Params::single("position", entry.position));
    Step {
        at: None,
        tone: if entry.error.is_some() { Tone::Warn } else { Tone::Plain },
        title: html! {
            "Waiting in " a href=(page) { "the inbox" }
            @if let Some(handler) = &entry.handler { " for " strong { (name(handler)) } }
            " " (pages::inbox::badges(entry.state, &entry.queue, entry.handler.as_deref(), replicas))
        },
        detail: html! {
            @if let Some(error) = &entry.error { p.reason { (data(visit, error, 2000)) } }
            (pages::inbox::holder(visit, entry))
            @if !matches!(entry.state, inbox::State::Taken | inbox::State::Behind) {
                @if let Some(due) = entry.due { (next_attempt(due)) }
            }
        },
    }
}

/// Builds the timeline's step for a claim, which says that a handler has processed or dead-lettered the message.
fn claim(visit: &Visit, claim: &Claim) -> Step {
    let (tone, what) = match claim.state {
        State::Done => (Tone::Good, " processed it"),
        State::Discarded => (
            Tone::Warn,
            " dead-lettered it, and the dead letter was dropped or archived",
        ),
        _ => (Tone::Bad, " dead-lettered it"),
    };

    Step {
        at: Some(text::from_rfc3339(&claim.processed_at.rfc3339)),
        tone,
        title: html! { strong { (name(&claim.consumer)) } (what) },
        detail: html! {
            @if claim.key.starts_with('|') { "The claim is for a business key. " }
            @if let Some(version) = claim.version { "The claim is at version " (version) "; earlier versions are not kept. " }
            @if let Some(result) = &claim.result { "Result " code { (data(visit, result, 200)) } }
        },
    }
}

fn letter(visit: &Visit, letter: &Letter) -> Step {
    let state = rows::letter_state(letter.state);
    Step {
        at: Some(letter.last_at),
        tone: state.tone,
        title: html! {
            strong { (name(&letter.consumer)) } " dead-lettered it after " (count(letter.attempts.into(), "attempt")) ": "
            a href=(visit.url(format!("/letters/{}", letter.id))) { "dead letter #" (letter.id) } " " (rows::state(state))
        },
        detail: html! { p.reason { (data(visit, &letter.error, 500)) } },
    }
}

fn record(visit: &Visit, record: &Record) -> Step {
    let shown = |bytes: &[u8]| data(visit, &String::from_utf8_lossy(bytes), 500);
    Step {
        at: Some(record.at),
        tone: Tone::Info,
        title: html! { strong { (name(&record.who)) } " " (name(&record.summary())) },
        detail: html! {
            @if let Some(replaced) = &record.replaced { p { "Before: " code { (shown(replaced)) } } }
            @if let Some(replacement) = &record.replacement { p { "After: " code { (shown(replacement)) } } }
        },
    }
}

fn event(visit: &Visit, entry: &outbox::Entry, received: &[Claim]) -> Step {
    let state = rows::event_state(entry.state);
    let id = entry.event.id();
    let claims = received.iter().filter(|claim| claim.key == id);
    let consumers: Vec<&str> = claims.map(|claim| claim.consumer.as_str()).collect();
    Step {
        at: Some(entry.event.published_at()),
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
