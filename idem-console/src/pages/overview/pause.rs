//! Pauses and resumes a consumer or a handler on all replicas, and dismisses the processes that are gone.

use std::sync::Arc;

use idem::Backend;
use idem::operator::Applied;
use idem::replicas::{Address, Replicas};
use maud::{Markup, html};

use crate::app::App;
use crate::loops::Loops;
use crate::params::Params;
use crate::problem::Problem;
use crate::reply::{Answer, Reply};
use crate::view::parts::{Tone, badge, heading, hidden_fields, name, post_button};
use crate::visit::Visit;

fn fields(address: &Address, handler: Option<&str>) -> Params {
    let fields = Params::single("service", &address.service).with("consumer", &address.consumer);
    fields
        .with("queue", &address.queue)
        .with("handler", handler.unwrap_or_default())
}

/// Reads which consumer a form means, and which of its handlers, if it means only one.
fn target(visit: &Visit) -> Result<(Address, Option<&str>), Problem> {
    let field = |name| visit.params.get(name).unwrap_or_default();
    let consumer: String = visit.params.required("consumer")?;
    let address = Address::new(field("service"), &consumer, field("queue"));
    Ok((address, visit.params.get("handler")))
}

/// Shows the page that asks for confirmation and a reason, before a consumer or one of its handlers is paused on all
/// replicas.
pub(crate) fn ask(visit: &Visit) -> Answer {
    visit.require_changes()?;
    let (address, handler) = target(visit)?;
    let title = html! { "Pause " (name(handler.unwrap_or(&address.consumer))) "?" };

    let body = html! {
        div.focus {
            (heading(Some((visit.url("/"), "Overview")), &title, &html! {}))
            form.card method="post" action=(visit.url("/pause")) {
                (hidden_fields(&fields(&address, handler)))
                div.pad.text {
                    p { strong { "Within five seconds, all replicas stop starting deliveries and replays for it. \
                        Those already running will finish." } }
                    p { "The pause persists across restarts and deploys. Processes that do not report here are not \
                        paused." }
                    @if handler.is_some() {
                        p {
                            "The consumer's other handlers keep running. Without an inbox, this handler's messages "
                            "wait as marked dead letters; if they are ordered, they block the consumer instead."
                        }
                    } @else {
                        p { "Messages stay at the broker, which drops them if the pause outlasts its retention." }
                    }
                    label.field { "Why?" input type="text" name="why" maxlength="120" required autofocus; }
                }
                div.foot { a.button href=(visit.url("/")) { "Cancel" } button.primary { "Pause" } }
            }
        }
    };
    Ok(Reply::page("Pause", body))
}

pub(crate) async fn submit<DB: Backend>(app: &App<DB>, visit: &Visit) -> Answer {
    let (address, handler) = target(visit)?;
    let why = visit.params.get("why").unwrap_or_default();
    let applied = app.actions(visit).pause(&address, handler, why).await?;
    Ok(done(
        app,
        visit,
        "paused",
        handler.unwrap_or(&address.consumer),
        &applied,
    ))
}

pub(crate) async fn resume<DB: Backend>(app: &App<DB>, visit: &Visit) -> Answer {
    let (address, handler) = target(visit)?;
    let applied = app.actions(visit).resume(&address, handler).await?;
    Ok(done(
        app,
        visit,
        "resumed",
        handler.unwrap_or(&address.consumer),
        &applied,
    ))
}

/// Pauses or resumes a loop of this process. If the loop is listed in the process's status row, the change is stored in
/// the database and applies to all replicas. Otherwise it applies only to this process.
pub(crate) async fn switch_loop<DB: Backend>(app: &App<DB>, visit: &Visit) -> Answer {
    let name: String = visit.params.required("name")?;
    let is_paused: bool = visit.params.required("paused")?;
    let can_pause = |loops: &&Arc<dyn Loops>| {
        loops
            .loops()
            .iter()
            .any(|state| state.name == name && state.is_paused.is_some())
    };

    let missing = || {
        Problem::not_found(
            "This loop cannot be paused",
            "Only the consumers of this process can be paused.",
        )
    };

    let loops = app.loops.as_ref().filter(can_pause).ok_or_else(missing)?;

    // Find the loop in this process's status row. Only a single match identifies it for the other replicas.
    let reading = app.read_replicas().await;
    let replicas = reading.as_ref().and_then(|reading| reading.result.as_ref().ok());
    let addresses = replicas
        .map(|replicas| addresses_of(replicas, &name))
        .unwrap_or_default();
    let verb = if is_paused { "paused" } else { "resumed" };

    // Switch the loop in memory if the change cannot be stored. Always do so when resuming, because an earlier pause
    // may exist only in memory.
    if !is_paused || addresses.len() != 1 {
        loops.set_paused(&name, is_paused);
    }

    let applied = match &addresses[..] {
        [address] if is_paused => app.actions(visit).pause(address, None, "").await?,
        [address] => app.actions(visit).resume(address, None).await?,
        _ => {
            app.changed(visit, format!("{verb} {name}"));
            return Ok(Reply::Redirect(visit.url_with("/", &Params::single("notice", verb))));
        }
    };

    Ok(done(app, visit, verb, &name, &applied))
}

/// Returns the addresses (service, consumer and queue) under which this process's status row may list the loop with
/// this name.
fn addresses_of(replicas: &Replicas, name: &str) -> Vec<Address> {
    let own = replicas
        .live()
        .filter(|process| process.report.pid == std::process::id());
    let mut addresses: Vec<Address> = own
        .flat_map(|process| process.consumers.iter().map(|own| process.address(own)))
        .collect();
    addresses.retain(|address| name.ends_with(&format!(" {}", address.consumer)));
    addresses.dedup();
    addresses
}

pub(crate) async fn dismiss<DB: Backend>(app: &App<DB>, visit: &Visit) -> Answer {
    let applied = app.actions(visit).dismiss_processes(None).await?;
    Ok(done(app, visit, "dismissed", "the processes that were gone", &applied))
}

/// Logs the change, and redirects to the overview with a notice.
fn done<DB: Backend>(app: &App<DB>, visit: &Visit, verb: &str, object: &str, applied: &Applied) -> Reply {
    app.changed(visit, format!("{verb} {object}"));
    Reply::Redirect(visit.url_with("/", &Params::after(&format!("all-{verb}"), applied)))
}

/// Renders the button that pauses or resumes a consumer or one of its handlers.
pub(crate) fn switch(visit: &Visit, replicas: &Replicas, address: &Address, handler: Option<&str>) -> Markup {
    let mut pauses = replicas.pauses.iter();
    let is_paused = pauses.any(|pause| pause.address == *address && pause.handler.as_deref() == handler);
    let fields = fields(address, handler);
    html! {
        @if is_paused { (badge(Tone::Warn, "paused")) }
        @if visit.may_change() {
            @if is_paused { (post_button(&visit.url("/resume"), &fields, "small", "Resume")) }
            @else { a.button.small href=(visit.url_with("/pause", &fields)) { "Pause" } }
        }
    }
}
