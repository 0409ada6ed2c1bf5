//! The overview's cards of consumers and processes, from the status that each process writes to the database.

use std::collections::BTreeSet;

use idem::inbox::{Group, State};
use idem::replicas::{Presence, Process, Replicas, Summary};
use maud::{Html, html};

use crate::pages::overview::pause::{consumer_switch, handler_switch};
use crate::params::Params;
use crate::summary::waiting::Total;
use crate::text::{at_least, count, duration, number, visible};
use crate::view::parts::{Tone, badge, data, handler_link, name, post_button};
use crate::visit::Visit;

/// How many healthy processes are listed before the rest are collapsed.
const UNFOLDED: usize = 8;

/// Renders the card that lists each service's consumers and then its handlers, with their buttons to pause and resume.
/// `inbox` counts the waiting messages, and is `None` if they could not be counted.
pub(super) fn consumers(visit: &Visit, replicas: &Replicas, inbox: Option<&[Group]>) -> Html {
    let summaries = replicas.consumers(inbox.unwrap_or_default());
    // Also list the pauses whose consumer or handler no longer runs, so that they can still be lifted.
    let orphans = replicas
        .pauses
        .iter()
        .filter(|pause| pause.handler.is_none() && summaries.iter().all(|summary| summary.address != pause.address));
    let paused = replicas.pauses.iter().map(|pause| &pause.address);
    let addresses = summaries.iter().map(|summary| &summary.address).chain(paused);
    let services: BTreeSet<&String> = addresses.map(|address| &address.service).collect();

    html! {
        @if !summaries.is_empty() || !replicas.pauses.is_empty() {
            section.card id="consumers" {
                div.head { h2 { "Sources" } span.faint { "on all replicas; a backlog may be larger than its broker reports" } }
                ul.rows {
                    @for service in services {
                        @let own: Vec<&Summary> = summaries.iter().filter(|summary| summary.address.service == *service).collect();
                        @for summary in &own { (consumer(visit, replicas, summary, inbox)) }
                        (handlers(visit, replicas, service, &own))
                    }
                    @for pause in orphans {
                        li {
                            div.main { strong.title { (name(&pause.address.consumer)) } }
                            (consumer_switch(visit, replicas, &pause.address))
                        }
                    }
                }
            }
        }
    }
}

/// Renders a consumer's processes, backlog and calls. `inbox` is `None` if the waiting messages could not be counted.
fn consumer(visit: &Visit, replicas: &Replicas, summary: &Summary, inbox: Option<&[Group]>) -> Html {
    let address = &summary.address;

    // Counts this consumer's messages in the inbox: either those that are scheduled for later, or all others.
    let total = |is_delayed: bool| {
        let counts = |group: &Group| group.queue == address.consumer && (group.state == State::Delayed) == is_delayed;
        Total::new(inbox.unwrap_or_default(), counts)
    };

    let delayed = total(true);
    html! {
        li {
            div.main {
                strong.title { (name(&address.consumer)) " " span.faint.small { (name(&address.service)) " · " (name(&address.queue)) } }
                p.faint.small {
                    @if summary.processes == 0 { (badge(Tone::Bad, "no process")) }
                    @else { (summary.processes) @if summary.processes == 1 { " process" } @else { " processes" } }
                    " · "
                    @match inbox.and(summary.backlog) {
                        Some(backlog) => { (at_least(backlog, total(false).may_be_more, "message")) " waiting" }
                        None => { "backlog unknown" }
                    }
                    @if let Some(oldest) = summary.oldest { ", the oldest for " (duration(oldest)) }
                    @if delayed.messages > 0 { " · " (delayed) " delayed" }
                    " · " (number(summary.succeeded)) " calls succeeded and " (number(summary.failed)) " failed"
                }
            }
            (consumer_switch(visit, replicas, address))
        }
    }
}

/// Renders each handler that runs or is paused in a service, whose consumers have these `summaries`.
fn handlers(visit: &Visit, replicas: &Replicas, service: &str, summaries: &[&Summary]) -> Html {
    let running: BTreeSet<&String> = summaries.iter().flat_map(|summary| summary.handlers.keys()).collect();
    let pauses = replicas.pauses.iter().filter(|pause| pause.address.service == service);
    let mut all: BTreeSet<&String> = pauses.filter_map(|pause| pause.handler.as_ref()).collect();
    all.extend(&running);
    if all.is_empty() {
        return Html::default();
    }

    // Marks a handler that only some processes have, as during a deploy.
    let share = |handler: &String| {
        let mut counts = summaries
            .iter()
            .filter_map(|summary| Some((*summary.handlers.get(handler)?, summary.processes)));
        let (some, all) = counts.find(|(some, all)| some < all)?;
        Some(badge(Tone::Info, &format!("on {some} of {all}")))
    };

    html! {
        li.handlers {
            span.faint.small { "Handlers of " (name(service)) }
            @for handler in all {
                div.handler {
                    @if running.contains(handler) { (handler_link(visit, handler)) } @else { (name(handler)) }
                    @if let Some(share) = share(handler) { (share) }
                    @if let Some(sources) = replicas.sources_of(handler).get(service) { (handler_switch(visit, service, handler, sources)) }
                }
            }
        }
    }
}

/// Renders the card that lists the services' processes. Those with a problem and a few healthy ones are shown at once,
/// and the rest are collapsed.
pub(super) fn processes(visit: &Visit, replicas: &Replicas) -> Html {
    // A process has a problem if it recently stopped reporting, or if one of its loops (`parts`) is stalled.
    let has_problem = |process: &&Process| {
        let mut parts = process.report.parts.iter();
        process.is_missed() || process.presence.is_live() && parts.any(|part| part.stall.is_some())
    };

    let (mut shown, mut collapsed): (Vec<_>, Vec<_>) = replicas.processes.iter().partition(has_problem);

    // Move the live processes to the front, and show up to `UNFOLDED` of them.
    collapsed.sort_by_key(|process| !process.presence.is_live());
    let live = collapsed.iter().filter(|process| process.presence.is_live()).count();
    shown.extend(collapsed.drain(..live.min(UNFOLDED)));

    let has_gone = replicas.processes.iter().any(|process| !process.presence.is_live());

    html! {
        section.card id="processes" {
            div.head {
                h2 { "Processes" }
                span.faint { (replicas.live().count()) " running" }
                @if has_gone && visit.may_change() {
                    span.end { (post_button(&visit.url("/dismiss"), &Params::default(), "small", "Dismiss stopped and silent processes")) }
                }
            }
            @if !shown.is_empty() { ul.rows { @for process in shown { (self::process(visit, process)) } } }
            @if !collapsed.is_empty() {
                details id="more-processes" {
                    summary.pad.faint { (collapsed.len()) " more" }
                    ul.rows { @for process in collapsed { (self::process(visit, process)) } }
                }
            }
            p.pad.faint.small { "Only services report here. Loops that you run yourself do not." }
        }
    }
}

/// Renders a process's row, with its state and the reasons why any of its loops (`parts`) is stalled or waiting.
fn process(visit: &Visit, process: &Process) -> Html {
    let report = &process.report;
    let (tone, label) = match process.presence {
        Presence::Running if report.parts.iter().any(|part| part.stall.is_some()) => (Tone::Bad, "stalled"),
        Presence::Running if report.loads.iter().any(|load| load.is_paused) => (Tone::Warn, "paused by its program"),
        Presence::Running => (Tone::Good, "healthy"),
        Presence::Silent => (Tone::Warn, "silent"),
        other => (Tone::Plain, other.name()),
    };

    let loops: Vec<&str> = report.parts.iter().map(|part| part.name.as_str()).collect();
    let parts = report.parts.iter().filter(|_| process.presence.is_live());
    let notes = parts.flat_map(|part| part.stall.iter().chain(&part.wait).map(|note| (&part.name, note)));
    let notes: Vec<_> = notes.collect();

    html! {
        li title=(visible(&loops.join(", "))) {
            div.main {
                strong.title { (name(&report.host)) " " (badge(tone, label)) }
                p.faint.small {
                    (name(&process.service))
                    @if let Some(program) = &process.program { " · program " (name(program)) }
                    " · " (name(&report.version)) " · pid " (report.pid)
                    @if process.consumers.is_empty() { " · takes no messages" }
                    @if !process.presence.is_live() { " · last seen " (duration(process.silence)) " ago" }
                }
                // "Needs attention" already gives the cause of a stall, so these are collapsed. They may quote a
                // handler's error, and `data` hides that if the console hides personal data.
                @if !notes.is_empty() {
                    details.reasons id={ "process-" (process.id) } {
                        summary.faint { (count(notes.len() as u64, "note")) }
                        @for (part, note) in notes {
                            p.faint.small { strong { (name(part)) } ": " (data(visit, &note.reason, 300)) " · " (duration(process.age(note))) }
                        }
                    }
                }
            }
        }
    }
}
