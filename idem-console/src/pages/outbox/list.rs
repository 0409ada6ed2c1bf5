//! The outbox: its lag, its relays, the keys that are blocked, and a page of events.

use idem::Backend;
use idem::outbox::{Entry, Filter, RANGES, State, Status};
use maud::{Html, html};

use crate::app::App;
use crate::pages::outbox::filter::{self, FIELDS};
use crate::pages::rows;
use crate::params::Params;
use crate::problem::Problem;
use crate::reply::{Answer, Reply};
use crate::summary::outbox_concerns;
use crate::text::{self, MOST_COUNTED, at_least, count, number};
use crate::view::parts::{
    Tone, banner, data, empty, heading, hidden_fields, name, pager, post_button, split_page, tabs, time,
};
use crate::visit::Visit;

const MOST_BLOCKED: u32 = 5;
/// How many events of a blocked key are counted.
const MOST_BEHIND: u32 = 1000;

/// Renders the outbox's page: its lag and relays, the keys that a failed event blocks, and one page of events with a
/// tab for each state.
pub(crate) async fn show<DB: Backend>(app: &App<DB>, visit: &Visit) -> Answer {
    let filter = filter::read(&visit.params)?;
    let limit = visit.params.limit()?;
    let state = visit.params.choice("state", &State::ALL)?;
    let page = visit.params.parsed("after")?;
    let status = app.outbox.status().await?;
    let blocked = blocked_keys(app, visit, status).await?;
    let total = app.outbox.count_up_to(&filter, MOST_COUNTED).await?;
    let mut entries = Vec::new();
    if total > 0 {
        // Limit the query to the count, so that it stops scanning at the last matching event.
        let most = (limit + 1).min(total.try_into().unwrap_or(u32::MAX));
        entries = app.outbox.list(&filter.after(page.unwrap_or(0)), most).await?;
    }

    let next = split_page(&mut entries, limit).map(|entry| entry.position.to_string());
    let fields = visit.params.only(&FIELDS);

    // Each tab has its value in the URL, and its label.
    let mut all = vec![(String::new(), html! { "all unsent" })];
    all.extend(State::ALL.map(|state| (state.to_string(), html! { (state) })));

    let body = html! {
        (heading(None, &html! { "Outbox" }, &html! {}))
        @for concern in outbox_concerns(status).iter().filter(|concern| concern.kind == "no_relay") {
            (banner(Tone::Bad, &format!("{}. {}", concern.what, concern.next_step)))
        }
        (figures(status))
        (blocked)
        div.toolbar { (tabs(visit, &fields, "state", &all)) (filters(visit, &fields)) }
        @if entries.is_empty() { section.card { (nothing(state, &fields, total)) } }
        @else { (list(visit, &fields, state, &entries, total)) }
        (pager(visit, next))
    };
    Ok(Reply::page("Outbox", body))
}

/// Renders the outbox's key figures, and highlights those that indicate a problem.
fn figures(status: Status) -> Html {
    let figure = |label: &str, value: u64| html! { div.alarm[value > 0] { dt { (label) } dd { (number(value)) } } };
    html! {
        dl.card.figures {
            div { dt { "Lag" } dd { (status.oldest.map_or_else(|| "none".to_owned(), text::duration)) } }
            // Having no relay is only a problem while an event is waiting.
            div.alarm[status.relays == 0 && status.oldest.is_some()] {
                dt { "Relays" }
                dd {
                    (status.relays)
                    // The relays divide the events' keys into ranges. Nobody sends the events of a range without an
                    // owner.
                    @if status.relays > 0 && status.ranges_without_owner > 0 {
                        small { " " (status.ranges_without_owner) " of " (RANGES) " ranges idle" }
                    }
                }
            }
            (figure("Blocked ordering keys", status.held_keys))
            (figure("Refused", status.refused))
            (figure("Dead", status.dead))
        }
    }
}

/// Renders the keys whose first event blocks their later ones. Returns nothing on later pages and on unrelated tabs.
async fn blocked_keys<DB: Backend>(app: &App<DB>, visit: &Visit, status: Status) -> Result<Html, Problem> {
    let is_elsewhere = matches!(visit.params.get("state"), Some("waiting" | "later" | "sent"));
    if status.held_keys == 0 || is_elsewhere || visit.params.get("after").is_some() {
        return Ok(html! {});
    }

    // For each of the first few blocking events, count the later events with its key.
    let mut blocked = Vec::new();
    for entry in app.outbox.list(&Filter::all().holding_key(), MOST_BLOCKED).await? {
        let later = Filter::all()
            .key(entry.event.key().unwrap_or_default())
            .after(entry.position);
        let behind = app.outbox.count_up_to(&later, MOST_BEHIND).await?;
        blocked.push(blocked_key(visit, &entry, behind));
    }

    Ok(html! {
        section.card id="blocked" {
            div.head { h2 { "Blocked ordering keys" } span.faint { "later events wait until the first is sent or dropped" } }
            ul.rows { @for row in &blocked { (row) } }
            @if status.held_keys > MOST_BLOCKED.into() {
                p.pad.faint { "And " (count(status.held_keys - u64::from(MOST_BLOCKED), "more ordering key")) ", under Refused and Dead." }
            }
        }
    })
}

/// Renders the row for a key whose first event, `entry`, has failed. `behind` is the number of later events that wait
/// for it, counted up to `MOST_BEHIND`.
fn blocked_key(visit: &Visit, entry: &Entry, behind: u64) -> Html {
    let only = Params::single("position", entry.position);
    html! {
        li.concern {
            div.main {
                a.title.mono href=(rows::event_url(visit, entry)) { (data(visit, entry.event.key().unwrap_or_default(), 200)) }
                @if let Some(error) = &entry.error { p.reason { (data(visit, error, 300)) } }
                div.meta {
                    span { (name(entry.event.name())) }
                    @if behind > 0 { span { (at_least(behind, behind == u64::from(MOST_BEHIND), "event")) " behind it" } }
                    (time(entry.event.published_at()))
                }
            }
            @if visit.may_change() {
                div.actions {
                    a.button.small.danger href=(visit.url_with("/outbox/drop", &only)) { "Drop…" }
                    (post_button(&visit.url("/outbox/retry"), &only, "small primary", "Retry"))
                }
            }
        }
    }
}

fn filters(visit: &Visit, fields: &Params) -> Html {
    html! {
        form.filters action=(visit.url("/outbox")) {
            (hidden_fields(&fields.only(&["state"])))
            input type="text" name="topic" value=[fields.get("topic")] placeholder="Topic" aria-label="Topic";
            input type="text" name="key" value=[fields.get("key")] placeholder="Ordering key" aria-label="Ordering key";
            button { "Filter" }
        }
    }
}

/// Explains why a page has no events.
fn nothing(state: Option<State>, fields: &Params, total: u64) -> Html {
    if total > 0 {
        return empty(
            Tone::Info,
            "No more results",
            "The first page shows the events that are left.",
        );
    }

    if state == Some(State::Sent) {
        empty(
            Tone::Info,
            "No copy matches",
            "Sent events are only kept if the relay has `keep_sent`.",
        )
    } else if fields.fields().is_empty() {
        empty(Tone::Good, "The outbox is empty", "Every event has been sent.")
    } else {
        empty(Tone::Info, "No event matches", "Try another tab, or a broader filter.")
    }
}

/// Renders one page of events as a form, with a checkbox for each, and buttons that act on the selected events or on
/// all matches. `fields` has the current filter, and `state` is the current tab.
fn list(visit: &Visit, fields: &Params, state: Option<State>, entries: &[Entry], total: u64) -> Html {
    let is_sent = state == Some(State::Sent);
    let (path, verb) = if is_sent {
        ("/outbox/resend", "Resend")
    } else {
        ("/outbox/drop", "Drop")
    };

    let has_failed = matches!(state, Some(State::Dead | State::Refused));
    html! {
        form.card id="events" action=(visit.url(path)) {
            // `ticked` makes an empty selection an error. Without it, the form would mean all matching events.
            (hidden_fields(&fields.with("ticked", 1)))
            div.head {
                @if visit.may_change() { input type="checkbox" data-all aria-label="Select all on this page"; }
                h2 { (at_least(total, total == u64::from(MOST_COUNTED), "event")) }
                @if visit.may_change() {
                    div.actions.end {
                        @if has_failed || state.is_none() {
                            button.small data-needs-ticks formmethod="post" formaction=(visit.url("/outbox/retry")) { "Retry selected" }
                        }
                        button.small.danger[!is_sent] data-needs-ticks { (verb) " selected…" }
                        @if has_failed { button.small form="retry-all" { "Retry all" } }
                        a.button.small.danger[!is_sent] href=(visit.url_with(path, &fields.all_matching())) { (verb) " all…" }
                    }
                }
            }
            ul.rows {
                @for entry in entries { li { (rows::checkbox(visit, "position", entry.position)) (rows::event(visit, entry)) } }
            }
        }
        // "Retry all" submits this separate form, which has no checkboxes.
        @if has_failed && visit.may_change() {
            form id="retry-all" method="post" action=(visit.url("/outbox/retry")) { (hidden_fields(fields)) }
        }
    }
}
