//! One handler's page: what is running, what waits and why, how long calls take, and what has failed.

use idem::Backend;
use idem::replicas::{HandlerCall, HandlerStatus, Minute, Replicas};
use maud::{Html, html};

use crate::app::App;
use crate::pages::inbox::state_badge;
use crate::pages::overview::pause::handler_switch;
use crate::pages::overview::{concern, schedules};
use crate::params::Params;
use crate::problem::Problem;
use crate::reply::{Answer, Reply};
use crate::summary::{Concern, behind};
use crate::text::{at_least, count, duration, microseconds, number, visible};
use crate::view::chart;
use crate::view::parts::{Tone, badge, data, fact, heading, message_link, name};
use crate::visit::Visit;

pub(crate) async fn show<DB: Backend>(app: &App<DB>, visit: &Visit) -> Answer {
    let handler = visit.params.get("name").unwrap_or_default();
    let replicas = Replicas::read(&app.pool).await?;
    let status = replicas.handler(&app.pool, handler).await?;
    if status.processes == 0 && status.inbox.is_empty() {
        return Err(Problem::not_found(
            "No running process has this handler",
            "Start its service. The overview lists the handlers that are running.",
        ));
    }

    // Its messages may wait for other handlers, so their causes depend on the whole inbox.
    let mut causes = behind::Causes::default();
    if status.inbox.iter().any(behind::is_long) {
        let groups = crate::summary::waiting::first_rows().groups(&app.pool).await?;
        causes = behind::Causes::read(&app.pool, &groups).await?;
    }

    let concerns = Concern::of_handler(&replicas, handler);
    let title = html! {
        (name(handler))
        @if status.processes == 0 { " " (badge(Tone::Bad, "no process")) }
        @if !status.pauses.is_empty() { " " (badge(Tone::Warn, "paused")) }
    };
    let letters = visit.url_with("/letters", &Params::single("consumer", handler));
    let body = html! {
        div id="live" data-refresh="5" {
            (heading(Some((visit.url("/"), "Overview")), &title, &html! { a.button href=(letters) { "Dead letters" } }))
            @if !concerns.is_empty() {
                section.card id="attention" {
                    h2 { "Needs attention" }
                    ul.rows { @for one in &concerns { (concern(visit, one, &html! {})) } }
                }
            }
            (figures(&status))
            div.columns {
                div { (running(visit, &status)) (waiting(visit, &replicas, handler, &status, &causes)) (errors(visit, &status)) }
                div { (routes(visit, &replicas, handler, &status)) (schedules::card(&status.schedules)) (settings(&status)) }
            }
        }
    };
    Ok(Reply::page(visible(handler), body))
}

/// Renders the totals, and the charts of calls and durations.
fn figures(status: &HandlerStatus) -> Html {
    let series = |of: fn(&Minute) -> u64| status.minutes.iter().map(of).collect::<Vec<_>>();
    let total = |series: &[u64]| html! { (number(series.iter().copied().fold(0, u64::saturating_add))) };
    let calls = series(|minute| minute.calls);
    let failed = series(|minute| minute.failed);
    let latest = status.minutes.iter().rfind(|minute| minute.calls > 0);
    let time = |of: fn(&Minute) -> u64| html! { (latest.map(of).map_or_else(|| "–".to_owned(), microseconds)) };
    html! {
        section.card id="figures" {
            dl.figures {
                (fact("Running", &html! { (number(status.running)) }))
                (fact("Calls", &total(&calls)))
                (fact("Failed calls", &total(&failed)))
                (fact("Median", &time(|minute| minute.median)))
                (fact("99th percentile", &time(|minute| minute.p99)))
            }
            div.charts {
                div { h2 { "Calls per minute" } (chart::calls(&calls, &failed)) }
                div { h2 { "Median and 99th percentile" } (chart::durations(&series(|minute| minute.median), &series(|minute| minute.p99))) }
            }
            p.pad.faint.small {
                "The last " (Minute::REPORTED) " minutes of the running processes, with duplicates. The durations are those of the "
                "slowest process, and the two figures are from the last minute with a call."
            }
        }
    }
}

fn running(visit: &Visit, status: &HandlerStatus) -> Html {
    html! {
        section.card id="running" {
            div.head { h2 { "Running" } span.faint { "the oldest first" } }
            @if status.oldest_calls.is_empty() { p.pad.faint { "No call is running." } }
            @else { ul.rows { @for call in &status.oldest_calls { (self::call(visit, call, "")) } } }
        }
    }
}

fn waiting(visit: &Visit, replicas: &Replicas, handler: &str, status: &HandlerStatus, causes: &behind::Causes) -> Html {
    html! {
        section.card id="waiting" {
            h2 { "Waiting" }
            @if status.waiting == 0 && status.inbox.is_empty() { p.pad.faint { "Nothing waits in a process or in the inbox." } }
            ul.rows {
                @if status.waiting > 0 {
                    li { div.main { (count(status.waiting, "call")) } (badge(Tone::Info, "waiting for a slot, limit or rate")) }
                }
                @for group in &status.inbox {
                    @let filter = super::inbox::fields_of(group);
                    // Of the messages that name no handler yet, the group only counts those of this handler's types.
                    @let filter = if group.handler.is_none() { filter.with("routed_to", handler) } else { filter };
                    li {
                        div.main {
                            a.title href=(visit.url_with("/inbox", &filter)) { (at_least(group.messages, group.may_be_more, "message")) " in the inbox" }
                            @if !group.oldest.is_zero() { p.faint.small { "the oldest for " (duration(group.oldest)) } }
                            @let is_meant = behind::is_meant_to_wait(replicas, &group.queue, handler);
                            @if let Some(next_step) = causes.next_step(replicas, group).filter(|_| !is_meant) {
                                p.small { (badge(Tone::Warn, "needs attention")) " " (next_step) }
                            }
                        }
                        (state_badge(group.state))
                    }
                }
            }
        }
    }
}

fn errors(visit: &Visit, status: &HandlerStatus) -> Html {
    html! {
        section.card id="errors" {
            h2 { "Last errors" }
            @if status.errors.is_empty() { p.pad.faint { "No call has failed in the past hour." } }
            @else { ul.rows { @for call in &status.errors { (self::call(visit, call, " ago")) } } }
        }
    }
}

fn call(visit: &Visit, call: &HandlerCall, after_age: &str) -> Html {
    html! {
        li {
            div.main {
                (message_link(visit, &call.message_id)) span.faint.small { " on " (name(&call.host)) }
                @if let Some(error) = &call.error { p.reason { (data(visit, error, 400)) } }
            }
            span.faint.age { (duration(call.age)) (after_age) }
        }
    }
}

/// Renders the routes from each consumer, with the pauses that hold them, and for each service the button that pauses the
/// handler.
fn routes(visit: &Visit, replicas: &Replicas, handler: &str, status: &HandlerStatus) -> Html {
    html! {
        section.card id="routes" {
            div.head { h2 { "Routes" } span.faint { (status.processes) @if status.processes == 1 { " process" } @else { " processes" } } }
            ul.rows {
                @for (address, patterns) in &status.routes {
                    li {
                        div.main {
                            @for pattern in patterns { code { (name(pattern)) } " " }
                            p.faint.small { "from " (name(&address.consumer)) " · " (name(&address.queue)) }
                            @for pause in status.pauses.iter().filter(|pause| pause.address == *address) {
                                p.small {
                                    @if pause.handler.is_some() { "Paused by " } @else { "The whole source is paused by " }
                                    (name(&pause.who)) @if !pause.why.is_empty() { ": " (name(&pause.why)) }
                                    @if pause.is_overtaken && pause.handler.is_some() { " (other handlers may overtake it)" }
                                }
                            }
                        }
                    }
                }
                @for (service, sources) in replicas.sources_of(handler) {
                    li {
                        div.main { p.faint.small { "All sources of " (name(service)) } }
                        (handler_switch(visit, service, handler, &sources))
                    }
                }
            }
        }
    }
}

fn settings(status: &HandlerStatus) -> Html {
    html! {
        section.card id="settings" {
            div.head { h2 { "Settings" } span.faint { "all others are the service's" } }
            dl.facts {
                (fact("function", &html! { @for function in &status.functions { p.mono { (name(function)) } } }))
                @for (setting, values) in &status.settings {
                    (fact(&visible(setting), &html! { @for value in values { p { (name(value)) } } }))
                }
            }
        }
    }
}
