//! The page that groups the dead letters by their error, and lists them.

use std::time::SystemTime;

use idem::Backend;
use idem::failures::{Group, Letter, State};
use idem::replicas::Replicas;
use maud::{Html, html};

use crate::app::App;
use crate::pages::letters::filter::{self, FIELDS, STATES};
use crate::pages::letters::job;
use crate::pages::rows;
use crate::params::Params;
use crate::reply::{Answer, Reply};
use crate::summary::letters::{START_A_REPLAYER, need_replayer};
use crate::text::{at_least, count, number};
use crate::view::parts::{Tone, banner, empty, heading, hidden_fields, name, pager, select, split_page, time};
use crate::visit::Visit;

/// How many of the newest dead letters are grouped, unless the visitor asks for all.
const NEWEST: u32 = 20_000;
const MOST_GROUPS: usize = 30;

/// Renders the page of dead letters: the filter, the matches grouped by error, and one page of them as a list.
pub(crate) async fn show<DB: Backend>(app: &App<DB>, visit: &Visit) -> Answer {
    let filter = filter::read(&visit.params, SystemTime::now())?;
    let limit = visit.params.limit()?;
    let after = visit.params.parsed("after")?;

    // Group only the newest dead letters, unless the visitor asks for all, which reads the whole table.
    let counts_all = visit.params.get("all").is_some();
    let groups = if counts_all {
        app.letters.groups(&filter).await?
    } else {
        app.letters.newest_groups(&filter, NEWEST).await?
    };

    let total: u64 = groups.iter().map(|group| group.letters).sum();
    let is_partial = !counts_all && total == u64::from(NEWEST);
    // Limit the list to the groups' range of ids, so that its query does not search the whole table.
    let before = groups.iter().map(|group| group.first_id - 1).min().unwrap_or(0);
    let last = groups.iter().map(|group| group.last_id).max().unwrap_or(0);
    let page = filter.after(after.unwrap_or(before)).up_to(last);
    let mut letters = app.letters.list(&page, limit + 1).await?;
    let next = split_page(&mut letters, limit).map(|letter| letter.id.to_string());

    // Count at most one dead letter per consumer and state. That is enough to name the consumers, and to warn if some
    // dead letters are marked for replay while nothing replays them.
    let backlogs = app.letters.backlog(1).await?;
    let replicas = Replicas::read(&app.pool).await.unwrap_or_default();
    let lacks_replayer = need_replayer(&backlogs, &replicas) && !app.letters.has_active_worker().await?;
    let consumers: Vec<String> = backlogs.into_iter().map(|backlog| backlog.consumer).collect();

    // Each unfinished bulk replay or drop gets a banner.
    let jobs = app.actions(visit).open_jobs().await?;
    let fields = visit.params.only(&FIELDS);
    let title = html! { "Dead letters " @if total > 0 { span.faint { (number(total)) @if is_partial { "+" } } } };

    let body = html! {
        (heading(None, &title, &html! { @if total > 0 { (all_that_match(visit, &fields)) } }))
        @if lacks_replayer {
            (banner(Tone::Warn, &format!("Dead letters are marked for replay, but no replayer has started on any yet. {START_A_REPLAYER}")))
        }
        (job::banners(visit, &jobs))
        (filters(visit, &fields, &consumers))
        @if is_partial { (partial(visit, &fields, before)) }
        @if total > 0 {
            (by_error(visit, &fields, &groups, is_partial))
            (list(visit, &fields, &letters))
            (pager(visit, next))
        } @else if fields.fields().is_empty() {
            section.card { (empty(Tone::Good, "No dead letters", "A message appears here once it has been dead-lettered.")) }
        } @else {
            section.card { (empty(Tone::Info, "No dead letter matches", "They may have been replayed or dropped. Try a broader filter.")) }
        }
    };
    Ok(Reply::page("Dead letters", body))
}

fn may_replay(visit: &Visit) -> bool {
    visit.may_change() && visit.params.get("state") != Some(&State::Archived.to_string())
}

fn all_that_match(visit: &Visit, fields: &Params) -> Html {
    html! {
        @if visit.may_change() { a.button.danger href=(visit.url_with("/letters/drop", &fields.all_matching())) { "Drop all that match…" } }
        @if may_replay(visit) { a.button.primary href=(visit.url_with("/letters/replay", &fields.all_matching())) { "Replay all that match…" } }
    }
}

/// Renders the form that filters dead letters by handler, state and time. `fields` has the current filter.
fn filters(visit: &Visit, fields: &Params, consumers: &[String]) -> Html {
    let option = |value: &str, label: &str| (value.to_owned(), label.to_owned());
    let mut names = vec![option("", "All")];
    let mut states = vec![option("", "All but archived")];
    names.extend(consumers.iter().map(|name| option(name, name)));
    states.extend(STATES.map(|state| option(&state.to_string(), rows::letter_state(state).label)));

    // The values are hours.
    let times = [
        ("", "Any time"),
        ("1", "In the last hour"),
        ("24", "In the last day"),
        ("168", "In the last week"),
    ];

    html! {
        form.filters action=(visit.url("/letters")) {
            (hidden_fields(&fields.only(&["group", "up_to"])))
            (select(visit, "Handler", "consumer", &names))
            (select(visit, "State", "state", &states))
            (select(visit, "Last failure", "within", &times.map(|(value, label)| option(value, label))))
            button { "Filter" }
            // These filters are set by links. They have no control in the form, only a chip that removes them.
            @for (field, label) in [("group", "One error"), ("unmarked", "Not marked for replay"), ("up_to", "Older dead letters")] {
                @if fields.get(field).is_some() {
                    a.chip href=(visit.url_with("/letters", &fields.without(field))) title="Remove this filter" { (label) " ✕" }
                }
            }
        }
    }
}

fn partial(visit: &Visit, fields: &Params, older: i64) -> Html {
    html! {
        p.banner.info {
            "This page covers the newest " (number(NEWEST.into())) " dead letters that match. "
            a href=(visit.url_with("/letters", &fields.with("up_to", older))) { "See older ones" } ", or "
            a href=(visit.url_with("/letters", &fields.with("all", 1))) { "count them all" } ", which reads the whole table."
        }
    }
}

/// Renders the card with a row for each group of dead letters that have the same handler and error. `fields` has the
/// current filter. `is_partial` means that only the newest dead letters were counted.
fn by_error(visit: &Visit, fields: &Params, groups: &[Group], is_partial: bool) -> Html {
    html! {
        section.card id="groups" {
            div.head { h2 { "By error" } span.faint { (at_least(groups.len() as u64, is_partial, "group")) } }
            ul.rows {
                @for group in groups.iter().take(MOST_GROUPS) {
                    @let fields = fields.with("consumer", &group.consumer).with("group", &group.id);
                    li.group {
                        span.figure { (number(group.letters)) @if is_partial { "+" } }
                        div.main {
                            a.title href=(visit.url_with("/letters", &fields)) {
                                // If the console hides data, show the group's id instead of its error text. Only quoted
                                // values are masked in that text, so it may still contain personal data.
                                @if visit.shows_data() { (name(&group.error)) } @else { "Group " (group.id) }
                            }
                            div.meta {
                                span { (name(&group.consumer)) }
                                span { "first " (time(group.first_at)) }
                                span { "last " (time(group.last_at)) }
                            }
                        }
                        @if may_replay(visit) { a.button.small href=(visit.url_with("/letters/replay", &fields)) { "Replay…" } }
                    }
                }
            }
            @if groups.len() > MOST_GROUPS {
                p.pad.faint { "And " (count((groups.len() - MOST_GROUPS) as u64, "smaller group")) ". Choose a handler to see them." }
            }
        }
    }
}

fn list(visit: &Visit, fields: &Params, letters: &[Letter]) -> Html {
    html! {
        form.card id="letters" action=(visit.url("/letters/replay")) {
            (hidden_fields(&fields.only(&["state"]).with("ticked", 1)))
            div.head {
                @if visit.may_change() { input type="checkbox" data-all aria-label="Select all on this page"; }
                h2 { "Dead letters" }
                div.actions.end {
                    @if may_replay(visit) { button.small data-needs-ticks { "Replay selected…" } }
                    @if visit.may_change() {
                        button.small.danger data-needs-ticks formaction=(visit.url("/letters/drop")) { "Drop selected…" }
                    }
                }
            }
            ul.rows { @for letter in letters { li { (rows::checkbox(visit, "id", letter.id)) (rows::letter(visit, letter)) } } }
        }
    }
}
