//! Renders a dead letter, an effect and an outbox event as a row of a list, and names their states.

use idem::failures::Letter;
use idem::{effects, failures, outbox};
use maud::{Html, html};

use crate::params::Params;
use crate::text::count;
use crate::view::parts::{Tone, badge, data, message_link, name, time};
use crate::visit::Visit;

/// The colour and the word with which a page shows a state.
#[derive(Clone, Copy)]
pub(super) struct StateLabel {
    pub(super) tone: Tone,
    pub(super) label: &'static str,
}

impl StateLabel {
    fn new(tone: Tone, label: &'static str) -> Self {
        Self { tone, label }
    }
}

pub(super) fn letter_state(state: failures::State) -> StateLabel {
    match state {
        failures::State::Waiting => StateLabel::new(Tone::Warn, "waiting"),
        failures::State::Replay => StateLabel::new(Tone::Info, "marked for replay"),
        failures::State::Archived => StateLabel::new(Tone::Plain, "archived"),
        _ => StateLabel::new(Tone::Bad, "dead"),
    }
}

pub(super) fn effect_state(entry: &effects::Entry) -> StateLabel {
    if entry.is_undone() {
        StateLabel::new(Tone::Plain, "undone")
    } else {
        effect_status(entry.status)
    }
}

pub(super) fn effect_status(status: effects::Status) -> StateLabel {
    match status {
        effects::Status::InFlight => StateLabel::new(Tone::Info, "in flight"),
        effects::Status::Unanswered => StateLabel::new(Tone::Warn, "unanswered"),
        effects::Status::TooOld => StateLabel::new(Tone::Bad, "too old"),
        effects::Status::Stranded => StateLabel::new(Tone::Bad, "stranded"),
        effects::Status::NotDone => StateLabel::new(Tone::Plain, "not done"),
        effects::Status::Applied => StateLabel::new(Tone::Good, "applied"),
        effects::Status::Replaced => StateLabel::new(Tone::Plain, "replaced"),
        _ => StateLabel::new(Tone::Bad, "uncertain"),
    }
}

pub(super) fn event_state(state: outbox::State) -> StateLabel {
    let tone = match state {
        outbox::State::Dead => Tone::Bad,
        outbox::State::Refused => Tone::Warn,
        outbox::State::Sent => Tone::Good,
        _ => Tone::Plain,
    };
    StateLabel::new(tone, state.name())
}

pub(super) fn state(state: StateLabel) -> Html {
    badge(state.tone, state.label)
}

/// The key under which a dead letter's message is known.
pub(super) fn key_of(letter: &Letter) -> Option<&str> {
    let keys = [&letter.key, &letter.message_id, &letter.business_key];
    keys.into_iter().find_map(Option::as_deref)
}

pub(super) fn letter(visit: &Visit, letter: &Letter) -> Html {
    html! {
        div.main {
            a.title href=(visit.url(format!("/letters/{}", letter.id))) {
                span.faint { "#" (letter.id) " " } (data(visit, &letter.error, 300))
            }
            div.meta {
                span { (name(&letter.consumer)) }
                @if let Some(key) = key_of(letter) { span { (message_link(visit, key)) } }
                span { (count(letter.attempts.into(), "attempt")) }
                (time(letter.last_at))
            }
        }
        (state(letter_state(letter.state)))
    }
}

pub(super) fn effect(visit: &Visit, entry: &effects::Entry) -> Html {
    html! {
        div.main {
            a.title href=(visit.url(format!("/effects/{}", entry.key))) {
                (name(&entry.effect)) " " span.faint.mono { (data(visit, &entry.request, 100)) }
            }
            div.meta {
                span { (name(&entry.consumer)) }
                span { (message_link(visit, &entry.message)) }
                (time(entry.first_at))
            }
        }
        (state(effect_state(entry)))
    }
}

/// Returns the parameters that select the event's table. Sent events have their own table, whose positions overlap with
/// the outbox's.
pub(super) fn table_of(entry: &outbox::Entry) -> Params {
    match entry.state {
        outbox::State::Sent => Params::single("state", entry.state),
        _ => Params::default(),
    }
}

pub(super) fn event_url(visit: &Visit, entry: &outbox::Entry) -> String {
    visit.url_with(format!("/outbox/{}", entry.position), &table_of(entry))
}

pub(super) fn event(visit: &Visit, entry: &outbox::Entry) -> Html {
    let event = &entry.event;
    html! {
        div.main {
            a.title href=(event_url(visit, entry)) { span.faint { "#" (entry.position) " " } (name(event.name())) }
            @if let Some(error) = &entry.error { p.reason { (data(visit, error, 300)) } }
            div.meta {
                @if event.topic() != event.name() { span { "to " (name(event.topic())) } }
                @if let Some(key) = event.key() { span { "ordering key " span.mono { (data(visit, key, 100)) } } }
                (time(event.published_at()))
                @if let Some(due) = entry.due_at { span { "next attempt " (time(due)) } }
            }
        }
        (state(event_state(entry.state)))
    }
}

/// Links to the message that an event became, and names the consumers that claimed it.
pub(super) fn became(visit: &Visit, id: &str, consumers: &[&str]) -> Html {
    html! {
        @if consumers.is_empty() { span.faint { "No handler in this database has a claim under its id." } }
        @else {
            "Became " a href=(visit.url_with("/message", &Params::single("id", id))) { "a message" } " of "
            @for (index, consumer) in consumers.iter().enumerate() { @if index > 0 { ", " } strong { (name(consumer)) } }
        }
    }
}

pub(super) fn checkbox(visit: &Visit, field: &str, value: i64) -> Html {
    html! { @if visit.may_change() { input type="checkbox" name=(field) value=(value) aria-label={ "Select #" (value) }; } }
}
