//! The overview: what needs attention, each handler's rate, and the services' consumers and processes.

mod declarations;
mod handlers;
mod ignored;
pub(crate) mod pause;
mod programs;
mod replicas;
pub(super) mod schedules;
mod webhooks;

use idem::Backend;
use idem::doctor::{Report, Severity};
use idem::health::Condition;
use idem::replicas::{Process, Replicas};
use maud::{Html, html};

use crate::app::App;
use crate::cache::Reading;
use crate::loops::Loop;
use crate::params::Params;
use crate::reply::{Answer, Reply};
use crate::summary::replicas::PUBLISH_AGAIN;
use crate::summary::{Concern, Tables};
use crate::text::{clipped, count};
use crate::view::parts::{Tone, badge, data, empty, heading, hidden, icon, loading, name, post_button, prose, time};
use crate::visit::Visit;

/// Renders the overview: what needs attention, the consumers and processes, and each handler's rate. The page refreshes
/// itself every five seconds.
pub(crate) async fn show<DB: Backend>(app: &App<DB>, visit: &Visit) -> Answer {
    // Read four cached results: the problems in the tables, the processes' status rows, the handlers' rates, and the
    // doctor's report. Each is `None` while it is still loading, and may hold an error.
    let pool = app.pool.clone();
    let (table_reading, replica_reading, rates, report) = tokio::join!(
        app.concerns.get(async move { Ok(Tables::read(&pool).await) }),
        app.read_replicas(),
        app.rates.get(handlers::read_rates(app.pool.clone())),
        app.doctor.get(app.examine()),
    );

    // Unwrap the results that were read successfully.
    let statuses = replica_reading
        .as_ref()
        .and_then(|reading| reading.result.as_ref().ok());
    let tables = table_reading.as_ref().and_then(|reading| reading.result.as_ref().ok());
    let inbox = tables.and_then(|tables| Some(&tables.inbox.as_ref()?.groups[..]));
    let has_reports = statuses.is_some_and(|statuses| statuses.live().next().is_some());

    // Get the state of this process's own loops (consumers, relay and so on) from memory. List them only if one is
    // paused, or is missing from the status rows in the database, which the page shows anyway.
    let loops = app.loops.as_ref().map_or_default(|loops| loops.loops());
    let is_reported = |state: &Loop| {
        let processes = statuses.iter().flat_map(|replicas| replicas.live());
        let mut parts = processes.flat_map(|process| &process.report.parts);
        parts.any(|part| part.name == state.name)
    };

    let loops = if loops.iter().any(|state| state.is_paused == Some(true)) || !loops.iter().all(is_reported) {
        loops
    } else {
        Vec::new()
    };

    // Collect what needs attention: first in this process's loops, and then in the tables and the status rows. If one
    // of those is still loading, use an empty value in its place.
    let mut all: Vec<Concern> = loops.iter().filter_map(loop_concern).collect();
    all.extend(stalls_concern(loops.iter().filter(|state| !is_reported(state))));
    match (table_reading.as_ref().map(|reading| &reading.result), &replica_reading) {
        (Some(Err(problem)), _) => all.push(Concern::from_problem(problem)),
        (_, Some(reading)) => all.extend(tables.unwrap_or(&Tables::default()).concerns(&reading.result)),
        (_, None) => all.extend(
            tables
                .iter()
                .flat_map(|tables| tables.concerns(&Ok(Replicas::default()))),
        ),
    }

    let is_stalled = |process: &Process| process.report.parts.iter().any(|part| part.stall.is_some());
    let processes = if table_reading.is_none() || replica_reading.is_none() {
        Processes::Loading
    } else if statuses.is_some_and(|statuses| statuses.live().any(is_stalled)) {
        Processes::Stalled
    } else if has_reports || !loops.is_empty() {
        Processes::Healthy
    } else {
        Processes::Unknown
    };

    let checked = html! { @if let Some(reading) = &table_reading { span.faint { "Checked " (time(reading.at)) } } };
    let body = html! {
        div id="live" data-refresh="5" {
            (heading(None, &html! { "Overview" }, &checked))
            (attention(visit, all, report.as_deref(), processes))
            @if let Some(statuses) = statuses { (replicas::consumers(visit, statuses, inbox)) }
            div.columns {
                div {
                    (handlers::card(visit, rates.as_deref(), statuses, inbox.unwrap_or_default(), tables.map_or(&[], |tables| &tables.letters)))
                    @if let Some(statuses) = statuses { (webhooks::card(statuses)) (ignored::card(statuses)) }
                    @if let Some(tables) = tables { (declarations::card(&tables.records)) }
                    (doctor(report.as_deref()))
                }
                div {
                    @if let Some(statuses) = statuses { (replicas::processes(visit, statuses)) (programs::card(statuses)) (schedules::card(&statuses.schedules())) }
                    @if !loops.is_empty() {
                        section.card id="loops" {
                            div.head { h2 { "Loops" } span.faint { "in this process" } }
                            ul.rows { @for state in &loops { (one_loop(visit, state)) } }
                        }
                    }
                }
            }
        }
    };
    Ok(Reply::page("Overview", body))
}

/// What is known about the running processes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Processes {
    Loading,
    /// None reports to this database.
    Unknown,
    /// At least one has a stall.
    Stalled,
    Healthy,
}

/// Renders the card "Needs attention".
///
/// `all` has the problems that were found so far. The errors in the doctor's `report` are added to them.
fn attention(visit: &Visit, mut all: Vec<Concern>, report: Option<&Reading<Report>>, processes: Processes) -> Html {
    // If the database is unreadable, leave out the findings of the doctor's checks, which would only repeat that
    // problem.
    let is_unreadable = all.iter().any(|concern| concern.kind == "unreadable");
    if !is_unreadable {
        match report.map(|report| &report.result) {
            Some(Ok(report)) => all.extend(Concern::of_report(report)),
            Some(Err(problem)) => all.push(Concern::from_problem(problem)),
            None => {}
        }
    }

    let is_complete = processes != Processes::Loading && report.is_some();
    html! {
        section.card id="attention" {
            @if !all.is_empty() {
                div.head { h2 { "Needs attention" } (badge(Tone::Bad, &all.len().to_string())) }
                ul.rows { @for concern in &all { (self::concern(visit, concern, &links(visit, concern))) } }
            } @else if is_complete && processes == Processes::Healthy {
                (empty(Tone::Good, "Nothing needs attention", "Every process that reports is healthy, and nothing is stuck."))
            } @else if is_complete && processes == Processes::Stalled {
                (empty(Tone::Info, "Nothing needs attention yet", "A handler is waiting for a brief outage to end. It \
                    will be listed here if the outage lasts."))
            } @else if is_complete {
                (empty(Tone::Info, "Nothing in the tables needs attention", "No process reports to this database, so \
                    this page cannot tell whether your messages are being processed."))
            }
            @if processes == Processes::Loading { (loading("Checking processes, dead letters, effects and the outbox…")) }
            @else if !is_complete && all.is_empty() { (loading("Nothing so far. The doctor is still running…")) }
        }
    }
}

fn loop_concern(state: &Loop) -> Option<Concern> {
    let (kind, what, next_step) = match (&state.stall, state.is_paused) {
        (None, _) if state.last_loss.is_some() => ("loss", "has lost messages at its broker", PUBLISH_AGAIN),
        (None, Some(true)) => (
            "paused",
            "is paused",
            "This process does not take any of its messages until you resume it.",
        ),
        _ => return None,
    };
    Some(Concern::new(kind, format!("`{}` {what}", state.name), next_step))
}

/// Merges all stalled loops into one concern, because a database outage stalls them all at once.
fn stalls_concern<'a>(loops: impl Iterator<Item = &'a Loop>) -> Option<Concern> {
    let stalled: Vec<&Loop> = loops.filter(|state| state.stall.is_some()).collect();
    let what = match stalled[..] {
        [] => return None,
        [only] => format!("`{}` is stalled", only.name),
        _ => format!("{} of this process are stalled", count(stalled.len() as u64, "loop")),
    };
    Some(Concern::new("stalled", what, "The list of loops below says why."))
}

/// Renders one problem in the card "Needs attention", with its cause, the next step, and these links. Mild problems get
/// a warning icon, and all others an error icon.
pub(super) fn concern(visit: &Visit, concern: &Concern, links: &Html) -> Html {
    let is_mild = [
        "refused_events",
        "outbox_lag",
        "marked_letters",
        "no_replayer",
        "paused",
        "silent_process",
        "unaccepted_change",
    ]
    .contains(&concern.kind);

    html! {
        li.concern {
            (icon(if is_mild { Tone::Warn } else { Tone::Bad }))
            div.main {
                @if concern.kind == "doctor" {
                    strong.title { "The doctor has found an error" }
                    p.small { (prose(&concern.what)) }
                } @else { strong.title { (prose(&concern.what)) } }
                @if let Some(cause) = &concern.cause { p.reason { @if visit.shows_data() { (prose(&clipped(cause, 500))) } @else { (hidden()) } } }
                p.faint { (prose(&concern.next_step)) }
            }
            (links)
        }
    }
}

/// Renders the links to the pages that show more about a problem.
fn links(visit: &Visit, concern: &Concern) -> Html {
    html! {
        @if let Some(handler) = &concern.handler {
            a.button href=(visit.url_with("/handler", &Params::single("name", handler))) { "See the handler" }
        }
        @if let Some((page, label)) = concern.page { a.button href=(visit.url(page)) { (label) } }
    }
}

/// Renders the card with the doctor's warnings and notes. `report` is `None` while the doctor is still running. Its
/// errors, and a failure to run it, are left to the card "Needs attention".
fn doctor(report: Option<&Reading<Report>>) -> Html {
    let Some(reading) = report else {
        return html! { section.card { (loading("The doctor is checking the database…")) } };
    };

    let Ok(report) = &reading.result else { return html! {} };
    let advice: Vec<_> = report
        .findings
        .iter()
        .filter(|finding| finding.severity != Severity::Error)
        .collect();

    html! {
        @if !advice.is_empty() {
            details.card id="doctor" {
                summary {
                    strong { "Doctor" } span.faint { (count(advice.len() as u64, "remark")) }
                    span.faint.end { (time(reading.at)) }
                }
                ul.rows {
                    @for finding in advice {
                        li {
                            (icon(if finding.severity == Severity::Warning { Tone::Warn } else { Tone::Info }))
                            div.main { p { (prose(&finding.what)) } p.faint { (prose(&finding.remedy)) } }
                        }
                    }
                }
            }
        }
    }
}

/// Renders the row for one background loop of this process, such as a consumer or the relay: its state, the reasons for
/// it, and a button to pause or resume it. `state.is_paused` is `None` for a loop that cannot be paused.
fn one_loop(visit: &Visit, state: &Loop) -> Html {
    let (tone, label) = match (&state.stall, state.is_paused, &state.wait) {
        (Some(_), ..) => (Tone::Bad, "stalled"),
        (_, Some(true), _) => (Tone::Warn, "paused"),
        (.., Some(_)) => (Tone::Info, "waiting"),
        _ => (Tone::Good, "healthy"),
    };

    // Render the reason with `data`, which hides it if the console hides personal data. It may quote a handler's error.
    let reason = |condition: &Condition| {
        html! { p.faint.small { (data(visit, &condition.reason, 500)) " · " (time(condition.since)) } }
    };

    html! {
        li {
            div.main {
                strong.title { (name(&state.name)) " " (badge(tone, label)) }
                @for condition in [&state.stall, &state.wait, &state.last_loss].into_iter().flatten() { (reason(condition)) }
            }
            @if visit.may_change() {
                @if let Some(is_paused) = state.is_paused {
                    @let fields = Params::single("name", &state.name).with("paused", !is_paused);
                    (post_button(&visit.url("/loops"), &fields, "small", if is_paused { "Resume" } else { "Pause" }))
                }
            }
        }
    }
}
