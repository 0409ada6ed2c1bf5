//! Small pieces that several pages share.

use std::time::SystemTime;

use maud::{Html, html};

use crate::params::Params;
use crate::text::{self, clipped, visible};
use crate::visit::Visit;

/// The colour of a badge, an icon or a banner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tone {
    Good,
    Warn,
    Bad,
    Info,
    Plain,
}

impl Tone {
    pub(crate) fn class(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::Warn => "warn",
            Self::Bad => "bad",
            Self::Info => "info",
            Self::Plain => "plain",
        }
    }
}

pub(crate) fn badge(tone: Tone, label: &str) -> Html {
    html! { span class={ "badge " (tone.class()) } { (label) } }
}

pub(crate) fn icon(tone: Tone) -> Html {
    let path = match tone {
        Tone::Good => "M5.5 10.5l3 3 6-7",
        Tone::Warn | Tone::Bad => "M10 5v6M10 14.6v.1",
        Tone::Info => "M10 9v6M10 5.3v.1",
        Tone::Plain => "M5 10h10M11 6l4 4-4 4",
    };
    html! { span class={ "icon " (tone.class()) } { svg viewBox="0 0 20 20" aria-hidden="true" { path d=(path) {} } } }
}

/// Renders text in which backticks mark code.
pub(crate) fn prose(text: &str) -> Html {
    html! {
        @for (index, part) in visible(text).split('`').enumerate() {
            @if index % 2 == 0 { (part) } @else { code { (part) } }
        }
    }
}

pub(crate) fn banner(tone: Tone, text: &str) -> Html {
    html! { p class={ "banner " (tone.class()) } { (prose(text)) } }
}

/// Renders an action's consequences, the first in bold, and then its warnings.
pub(crate) fn consequences(consequences: &[String], warnings: &[String]) -> Html {
    html! {
        @for (index, sentence) in consequences.iter().enumerate() {
            @if index == 0 { p { strong { (prose(sentence)) } } } @else { p { (prose(sentence)) } }
        }
        @for warning in warnings { (banner(Tone::Bad, warning)) }
    }
}

/// A page's heading, below the link to its section.
pub(crate) fn heading(back: Option<(String, &str)>, title: &Html, actions: &Html) -> Html {
    html! {
        div.heading {
            div {
                @if let Some((url, label)) = back { a.back href=(url) { "← " (label) } }
                h1 { (title) }
            }
            div.actions { (actions) }
        }
    }
}

pub(crate) fn empty(tone: Tone, title: &str, text: &str) -> Html {
    html! { div.empty { (icon(tone)) strong { (title) } p { (prose(text)) } } }
}

/// Renders a placeholder for data that is still loading. The page's script sees it, and reloads soon.
pub(crate) fn loading(text: &str) -> Html {
    html! { p.loading data-loading { (text) } }
}

pub(crate) fn time(time: SystemTime) -> Html {
    let utc = text::utc(time);
    html! { time datetime={ (utc) "Z" } title={ (utc) " UTC" } { (text::relative(time)) } }
}

pub(crate) fn exact_time(at: SystemTime) -> Html {
    html! { (format!("{:.19} UTC", text::utc(at))) " " (time(at)) }
}

/// A name from the program, such as a consumer's or a topic's.
pub(crate) fn name(name: &str) -> Html {
    html! { bdi { (visible(name)) } }
}

pub(crate) fn hidden() -> Html {
    html! { span.withheld { "hidden" } }
}

/// Renders up to `bytes` of text that may be personal, or "hidden" if the console hides data.
pub(crate) fn data(visit: &Visit, text: &str, bytes: usize) -> Html {
    if visit.shows_data() {
        name(&clipped(text, bytes))
    } else {
        hidden()
    }
}

/// Renders a message's key as a link to the page with that message's timeline.
pub(crate) fn message_link(visit: &Visit, key: &str) -> Html {
    if !visit.shows_data() {
        return hidden();
    }
    html! { a.mono href=(visit.url_with("/message", &Params::single("id", key))) { (name(&clipped(key, 200))) } }
}

/// Renders a handler's name as a link to its page.
pub(crate) fn handler_link(visit: &Visit, handler: &str) -> Html {
    html! { a href=(visit.url_with("/handler", &Params::single("name", handler))) { (name(handler)) } }
}

pub(crate) fn fact(label: &str, value: &Html) -> Html {
    html! { div { dt { (label) } dd { (value) } } }
}

pub(crate) fn error_card(visit: &Visit, error: &str) -> Html {
    html! { section.card { h2 { "Last error" } pre.error { (data(visit, error, 16 << 10)) } } }
}

pub(crate) fn headers_card(visit: &Visit, headers: &[(&str, &[u8])]) -> Html {
    const MOST: usize = 100;
    html! {
        section.card {
            h2 { "Headers" }
            @if !visit.shows_data() { p.pad { (hidden()) } }
            @else if headers.is_empty() { p.pad.faint { "There are none." } }
            @else {
                dl.facts.mono {
                    @for (header, value) in headers.iter().take(MOST) {
                        @let value = str::from_utf8(value).map_or_else(|_| format!("0x{}", hex::encode(value)), str::to_owned);
                        div { dt { (data(visit, header, 200)) } dd { (data(visit, &value, 2000)) } }
                    }
                }
                @if headers.len() > MOST { p.pad.faint { "Only the first " (MOST) " are shown." } }
            }
        }
    }
}

pub(crate) fn hidden_fields(params: &Params) -> Html {
    html! { @for (name, value) in params.fields() { input type="hidden" name=(name) value=(value); } }
}

/// Renders a form with a single button, for a change that needs no confirmation.
pub(crate) fn post_button(action: &str, fields: &Params, class: &str, label: &str) -> Html {
    html! { form method="post" action=(action) { (hidden_fields(fields)) button class=(class) { (label) } } }
}

/// A drop-down list of values and their labels.
pub(crate) fn select(visit: &Visit, label: &str, field: &str, options: &[(String, String)]) -> Html {
    let chosen = visit.params.get(field).unwrap_or_default();
    html! {
        label.field { (label)
            select name=(field) {
                @for (value, label) in options { option value=(value) selected[value == chosen] { (visible(label)) } }
                @if options.iter().all(|(value, _)| value != chosen) { option value=(chosen) selected { (visible(chosen)) } }
            }
        }
    }
}

/// Links that set one field of this page's filter.
pub(crate) fn tabs(visit: &Visit, filter: &Params, field: &str, tabs: &[(String, Html)]) -> Html {
    let chosen = filter.get(field).unwrap_or_default();
    html! {
        nav.tabs aria-label="Filter" {
            @for (value, label) in tabs {
                @let filter = if value.is_empty() { filter.without(field) } else { filter.with(field, value) };
                @let current = if value == chosen { Some("true") } else { None };
                a href=(visit.url_with(&visit.path, &filter)) aria-current=[current] { (label) }
            }
        }
    }
}

/// Truncates `rows`, which were read with `limit + 1`. Returns the page's last row if another page follows.
pub(crate) fn split_page<T>(rows: &mut Vec<T>, limit: u32) -> Option<&T> {
    let has_more = rows.len() > limit as usize;
    rows.truncate(limit as usize);
    if has_more { rows.last() } else { None }
}

/// The links to the first page, and to the one after the row `next`.
pub(crate) fn pager(visit: &Visit, next: Option<String>) -> Html {
    let first = visit.params.without("after");
    let is_first = visit.params.get("after").is_none();
    html! {
        @if !is_first || next.is_some() {
            div.pager {
                @if !is_first { a.button href=(visit.url_with(&visit.path, &first)) { "First page" } }
                @if let Some(next) = next {
                    a.button rel="next" href=(visit.url_with(&visit.path, &first.with("after", next))) { "Next page →" }
                }
            }
        }
    }
}
