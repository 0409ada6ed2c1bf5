//! Pauses and resumes a consumer or a handler on all replicas, and dismisses the processes that are gone.

use std::sync::Arc;

use idem::Backend;
use idem::internal::HandlerSources;
use idem::operator::Applied;
use idem::operator::Disposition;
use idem::replicas::{Address, Pause, PauseOptions, Replicas};
use maud::{Html, html};

use crate::app::App;
use crate::loops::Loops;
use crate::params::Params;
use crate::problem::Problem;
use crate::reply::{Answer, Reply};
use crate::view::parts::{Tone, badge, heading, hidden_fields, name, post_button};
use crate::visit::Visit;

/// What a form pauses or resumes.
enum Target<'a> {
    /// A consumer, or one of its handlers.
    Consumer(Address, Option<&'a str>),
    /// A handler, on every source of its service.
    Handler { service: &'a str, handler: &'a str },
}

impl<'a> Target<'a> {
    fn read(visit: &'a Visit) -> Result<Self, Problem> {
        let field = |name| visit.params.get(name).unwrap_or_default();
        let service = field("service");
        let handler = visit.params.get("handler");
        if let (None, Some(handler)) = (visit.params.get("consumer"), handler) {
            return Ok(Self::Handler { service, handler });
        }
        let consumer: String = visit.params.required("consumer")?;
        Ok(Self::Consumer(
            Address::new(service, &consumer, field("queue")),
            handler,
        ))
    }

    fn fields(&self) -> Params {
        match self {
            Self::Consumer(address, handler) => Params::single("service", &address.service)
                .with("consumer", &address.consumer)
                .with("queue", &address.queue)
                .with("handler", handler.unwrap_or_default()),
            Self::Handler { service, handler } => Params::single("service", *service).with("handler", *handler),
        }
    }

    fn handler(&self) -> Option<&str> {
        match self {
            Self::Consumer(_, handler) => *handler,
            Self::Handler { handler, .. } => Some(handler),
        }
    }

    fn is_held_by(&self, pause: &Pause) -> bool {
        let has_address = match self {
            Self::Consumer(address, _) => pause.address == *address,
            Self::Handler { service, .. } => pause.address.service == *service,
        };
        has_address && pause.handler.as_deref() == self.handler()
    }

    fn name(&self) -> &str {
        match self {
            Self::Consumer(address, handler) => handler.unwrap_or(&address.consumer),
            Self::Handler { handler, .. } => handler,
        }
    }
}

/// Shows the page that asks for confirmation and a reason, before a consumer or one of its handlers is paused on all
/// replicas. If it is paused already, the form has that pause's settings.
pub(crate) async fn ask<DB: Backend>(app: &App<DB>, visit: &Visit) -> Answer {
    visit.require_changes()?;
    let target = Target::read(visit)?;
    let replicas = Replicas::read(&app.pool).await?;
    let pause = replicas.pauses.iter().find(|pause| target.is_held_by(pause));
    let title = html! { "Pause " (name(target.name())) "?" };

    let body = html! {
        div.focus {
            (heading(Some((visit.url("/"), "Overview")), &title, &html! {}))
            form.card method="post" action=(visit.url("/pause")) {
                (hidden_fields(&target.fields()))
                div.pad.text {
                    p { strong { "Within five seconds, all replicas stop starting deliveries and replays for it. \
                        Those already running will finish." } }
                    p { "The pause persists across restarts and deploys. Processes that do not report here are not \
                        paused." }
                    @if let Target::Consumer(address, Some(_)) = &target {
                        p { "This only pauses it on " (name(&address.consumer)) ", and not on its other sources." }
                    }
                    @if let Target::Consumer(_, None) = target {
                        p { "Messages stay at the broker, which drops them if the pause outlasts its retention." }
                    } @else {
                        p {
                            "The other handlers keep running, but they wait for this handler's earlier messages with the "
                            "same ordering key. Without an inbox, its messages wait as dead letters that are marked for "
                            "replay. If they are ordered, they block the whole source instead."
                        }
                        p { label { input type="checkbox" name="overtake" checked[pause.is_some_and(|pause| pause.is_overtaken)]; " Let other handlers overtake its messages" } }
                    }
                    label.field { "Why?" input type="text" name="why" value=[pause.map(|pause| &pause.why)] maxlength="120" required autofocus; }
                }
                div.foot { a.button href=(visit.url("/")) { "Cancel" } button.primary { "Pause" } }
            }
        }
    };
    Ok(Reply::page("Pause", body))
}

pub(crate) async fn submit<DB: Backend>(app: &App<DB>, visit: &Visit) -> Answer {
    let target = Target::read(visit)?;
    let why = visit.params.get("why").unwrap_or_default();
    let options = PauseOptions::new(why).overtake(visit.params.get("overtake").is_some());
    let actions = app.actions(visit);
    let applied = match &target {
        Target::Consumer(address, handler) => actions.pause(address, *handler, options).await?,
        Target::Handler { service, handler } => actions.pause_handler(service, handler, options).await?,
    };
    Ok(switched(app, visit, "paused", &target, &applied).await)
}

pub(crate) async fn resume<DB: Backend>(app: &App<DB>, visit: &Visit) -> Answer {
    let target = Target::read(visit)?;
    let actions = app.actions(visit);
    let applied = match &target {
        Target::Consumer(address, handler) => actions.resume(address, *handler).await?,
        Target::Handler { service, handler } => actions.resume_handler(service, handler).await?,
    };
    Ok(switched(app, visit, "resumed", &target, &applied).await)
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
            "Only the sources of this process can be paused.",
        )
    };

    let loops = app.loops.as_ref().filter(can_pause).ok_or_else(missing)?;

    // Find the loop in this process's status row. Only a single match identifies it for the other replicas.
    let reading = app.read_replicas().await;
    let replicas = reading.as_ref().and_then(|reading| reading.result.as_ref().ok());
    let addresses = replicas.map_or_default(|replicas| addresses_of(replicas, &name));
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
    if applied.count(Disposition::Away) > 0 {
        app.changed(visit, "dismissed some of the processes that were gone".to_owned());
        let notice = Params::after("some-dismissed", &applied);
        return Ok(Reply::Redirect(visit.url_with("/", &notice)));
    }
    Ok(done(app, visit, "dismissed", "the processes that were gone", &applied))
}

/// Like [`done`], and says how many of a handler's calls will be repeated with a stored request.
async fn switched<DB: Backend>(
    app: &App<DB>,
    visit: &Visit,
    verb: &str,
    target: &Target<'_>,
    applied: &Applied,
) -> Reply {
    app.changed(visit, format!("{verb} {}", target.name()));
    let mut notice = Params::after(&format!("all-{verb}"), applied);
    if let Some(handler) = target.handler() {
        // The ledger is missing if no handler has effects.
        if let Ok(calls @ 1..) = app.actions(visit).calls_to_repeat(handler).await {
            notice = notice.with("repeats", calls);
        }
    }
    Reply::Redirect(visit.url_with("/", &notice))
}

/// Logs the change, and redirects to the overview with a notice.
fn done<DB: Backend>(app: &App<DB>, visit: &Visit, verb: &str, object: &str, applied: &Applied) -> Reply {
    app.changed(visit, format!("{verb} {object}"));
    Reply::Redirect(visit.url_with("/", &Params::after(&format!("all-{verb}"), applied)))
}

/// Renders the button that pauses or resumes a consumer.
pub(super) fn consumer_switch(visit: &Visit, replicas: &Replicas, address: &Address) -> Html {
    let mut pauses = replicas.pauses.iter();
    let is_paused = pauses.any(|pause| pause.address == *address && pause.handler.is_none());
    let target = Target::Consumer(address.clone(), None);
    switch(visit, &target, usize::from(is_paused), 1)
}

/// Renders the button that pauses or resumes a handler on all its sources.
pub(crate) fn handler_switch(visit: &Visit, service: &str, handler: &str, sources: &HandlerSources) -> Html {
    let paused = sources.paused.len();
    switch(
        visit,
        &Target::Handler { service, handler },
        paused,
        paused + sources.unpaused.len(),
    )
}

/// A target that is paused on only some of its sources gets both buttons.
fn switch(visit: &Visit, target: &Target<'_>, paused: usize, sources: usize) -> Html {
    let fields = target.fields();
    html! {
        @if paused == sources { (badge(Tone::Warn, "paused")) }
        @else if paused > 0 { (badge(Tone::Warn, &format!("paused on {paused} of {sources} sources"))) }
        @if visit.may_change() {
            @if paused < sources { a.button.small href=(visit.url_with("/pause", &fields)) { "Pause" } }
            @else if target.handler().is_some() { a.button.small href=(visit.url_with("/pause", &fields)) { "Change" } }
            @if paused > 0 { (post_button(&visit.url("/resume"), &fields, "small", "Resume")) }
        }
    }
}
