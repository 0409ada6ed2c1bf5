//! The overview: what needs a person, each consumer's rate, and the service's loops.

use idem::Backend;
use idem::doctor::{Report, Severity};
use idem::health::Condition;
use idem::operator::{Operator, Rate};
use maud::{Markup, html};
use sqlx::Pool;

use crate::app::App;
use crate::cache::Reading;
use crate::loops::Loop;
use crate::params::Params;
use crate::problem::Problem;
use crate::reply::{Answer, Reply};
use crate::summary::{Concern, concerns};
use crate::text::{count, number};
use crate::view::chart;
use crate::view::parts::{Tone, badge, data, empty, heading, icon, loading, name, post_button, prose, time};
use crate::visit::Visit;

const MINUTES: u16 = 30;
const MOST_CONSUMERS: usize = 100;

pub(crate) async fn show<DB: Backend>(app: &App<DB>, visit: &Visit) -> Answer {
    let first = app.pool.clone();
    let (found, rates, report) = tokio::join!(
        app.concerns.get(async move { Ok(concerns(&first).await) }),
        app.rates.get(read_rates(app.pool.clone())),
        app.doctor.get(app.examine()),
    );
    let loops = app.loops.as_ref().map(|loops| loops.loops()).unwrap_or_default();
    let checked = html! { @if let Some(found) = &found { span.faint { "Checked " (time(found.at)) } } };
    let body = html! {
        div id="live" data-refresh="5" {
            (heading(None, &html! { "Overview" }, &checked))
            (attention(visit, found.as_deref(), report.as_deref(), &loops))
            div.columns[!loops.is_empty()] {
                div { (consumers(rates.as_deref())) (doctor(report.as_deref())) }
                @if !loops.is_empty() {
                    section.card id="loops" {
                        div.head { h2 { "Loops" } span.faint { "in this process" } }
                        ul.rows { @for state in &loops { (one_loop(visit, state)) } }
                    }
                }
            }
        }
    };
    Ok(Reply::page("Overview", body))
}

pub(crate) fn set_paused<DB: Backend>(app: &App<DB>, visit: &Visit) -> Answer {
    let (name, is_paused): (String, bool) = (visit.params.required("name")?, visit.params.required("paused")?);
    if !app
        .loops
        .as_ref()
        .is_some_and(|loops| loops.set_paused(&name, is_paused))
    {
        return Err(Problem::not_found(
            "No such loop can be paused",
            "Only the consumers of this process can.",
        ));
    }
    let done = if is_paused { "paused" } else { "resumed" };
    app.changed(visit, format!("{done} {name}"));
    Ok(Reply::Redirect(visit.url_with("/", &Params::of("notice", done))))
}

/// Adds up the two tables of claims, since a consumer may be moving from one to the other.
async fn read_rates<DB: Backend>(pool: Pool<DB>) -> Result<Vec<Rate>, Problem> {
    let (operator, mut all) = (Operator::new(&pool), Vec::<Rate>::new());
    for table in operator.shape().await?.tables() {
        for rate in operator.rates(table, MOST_CONSUMERS, MINUTES).await? {
            match all.iter_mut().find(|known| known.consumer == rate.consumer) {
                Some(known) => known
                    .claims
                    .iter_mut()
                    .zip(rate.claims)
                    .for_each(|(sum, more)| *sum += more),
                None => all.push(rate),
            }
        }
    }
    Ok(all)
}

fn attention(
    visit: &Visit,
    found: Option<&Reading<Vec<Concern>>>,
    report: Option<&Reading<Report>>,
    loops: &[Loop],
) -> Markup {
    let mut all: Vec<Concern> = loops.iter().filter_map(of_loop).collect();
    match found.map(|found| &found.result) {
        Some(Ok(concerns)) => all.extend(concerns.iter().cloned()),
        Some(Err(problem)) => all.push(Concern::of_problem(problem)),
        None => {}
    }
    match report.map(|report| &report.result) {
        // The doctor would only repeat why nothing can be read.
        _ if all.iter().any(|concern| concern.kind == "unreadable") => {}
        Some(Ok(report)) => all.extend(Concern::of_report(report)),
        Some(Err(problem)) => all.push(Concern::of_problem(problem)),
        None => {}
    }
    let is_complete = found.is_some() && report.is_some();
    html! {
        section.card id="attention" {
            @if !all.is_empty() {
                div.head { h2 { "Needs attention" } (badge(Tone::Bad, &all.len().to_string())) }
                ul.rows { @for concern in &all { (self::concern(visit, concern)) } }
            } @else if is_complete {
                (empty(Tone::Good, "Nothing needs attention", "No dead letters, no effects in doubt, and no stuck events."))
            }
            @if found.is_none() { (loading("Looking at the letters, the effects and the outbox…")) }
            @else if !is_complete && all.is_empty() { (loading("Nothing so far. The doctor is still looking…")) }
        }
    }
}

fn of_loop(state: &Loop) -> Option<Concern> {
    let (kind, what, next_step) = match (&state.stall, state.is_paused) {
        (Some(_), _) => ("stalled", "is stalled", "The list of loops below says why."),
        (None, Some(true)) => (
            "paused",
            "is paused",
            "This process takes none of its messages until you resume it.",
        ),
        _ => return None,
    };
    Some(Concern::new(kind, format!("`{}` {what}", state.name), next_step))
}

fn concern(visit: &Visit, concern: &Concern) -> Markup {
    let is_mild = [
        "refused_events",
        "outbox_lag",
        "marked_letters",
        "no_replayer",
        "paused",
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
                p.faint { (prose(&concern.next_step)) }
            }
            @if let Some((page, label)) = concern.page { a.button href=(visit.url(page)) { (label) } }
        }
    }
}

fn consumers(rates: Option<&Reading<Vec<Rate>>>) -> Markup {
    html! {
        section.card id="rates" {
            div.head {
                h2 { "Consumers" }
                span.faint { "claims per minute, last " (MINUTES) " minutes" }
                @if let Some(rates) = rates { span.faint.end { (time(rates.at)) } }
            }
            @match rates.map(|rates| &rates.result) {
                None => { (loading("Counting claims…")) }
                Some(Err(problem)) => { p.pad.faint { (problem.title) "." } }
                Some(Ok(rates)) if rates.is_empty() => {
                    (empty(Tone::Info, "No claims yet", "A consumer appears here once it has processed a message."))
                }
                Some(Ok(rates)) => {
                    ul.rows {
                        @for rate in rates {
                            li.rate {
                                strong { (name(&rate.consumer)) }
                                (chart::bars(&rate.claims))
                                span.figure { (number(rate.claims.last().copied().unwrap_or(0))) small { " /min" } }
                            }
                        }
                    }
                    @if rates.len() >= MOST_CONSUMERS { p.pad.faint { "Only the first " (MOST_CONSUMERS) " are shown." } }
                }
            }
        }
    }
}

fn doctor(report: Option<&Reading<Report>>) -> Markup {
    let Some(reading) = report else {
        return html! { section.card { (loading("The doctor is looking at the database…")) } };
    };
    let Ok(report) = &reading.result else { return html! {} };
    let advice: Vec<_> = report
        .findings
        .iter()
        .filter(|it| it.severity != Severity::Error)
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

fn one_loop(visit: &Visit, state: &Loop) -> Markup {
    let (tone, label) = match (&state.stall, state.is_paused, &state.wait) {
        (Some(_), ..) => (Tone::Bad, "stalled"),
        (_, Some(true), _) => (Tone::Warn, "paused"),
        (.., Some(_)) => (Tone::Info, "waiting"),
        _ => (Tone::Good, "healthy"),
    };
    // A reason may quote a handler's error.
    let reason = |it: &Condition| html! { p.faint.small { (data(visit, &it.reason, 500)) " · " (time(it.since)) } };
    html! {
        li {
            div.main {
                strong.title { (name(&state.name)) " " (badge(tone, label)) }
                @for condition in [&state.stall, &state.wait, &state.last_loss].into_iter().flatten() { (reason(condition)) }
            }
            @if let Some(is_paused) = state.is_paused.filter(|_| visit.may_change()) {
                @let fields = Params::of("name", &state.name).with("paused", !is_paused);
                (post_button(&visit.url("/loops"), &fields, "small", if is_paused { "Resume" } else { "Pause" }))
            }
        }
    }
}
