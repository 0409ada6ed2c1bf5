//! Finds a web process whose webhook has another name than the workers' routes give its sender.
//!
//! One process compares its webhooks with its routes when it starts. With two roles, only the reports have both. Either half of
//! the mismatch is ordinary by itself: a new sender's routes may be deployed first, and a wildcard may get a sender's messages.

use std::collections::BTreeSet;

use crate::features::health::thresholds::DEPLOY;
use crate::features::replicas::report::Process;
use crate::features::replicas::survey::Replicas;
use crate::features::replicas::warning::{Warning, list};
use crate::message::pattern::split_sender;

const REMEDY: &str = "if they are one sender, use its original name both in the routes and in `Webhook::name`, because an event \
    that arrives under two names takes effect twice. If those routes are for jobs, or for a sender that is yet to come, call \
    `waive(\"unrouted-sender\")`";

/// An inbox with a route whose sender no process has, and with a web process whose sender no route names.
#[derive(Debug)]
pub struct UnroutedSender {
    /// The service.
    pub service: String,
    /// `None` as long as a deploy may explain the mismatch.
    pub warning: Option<Warning>,
}

/// A route's pattern or a sender's name, and the live process that has it.
#[derive(Clone, Copy)]
struct Name<'r> {
    text: &'r str,
    process: &'r Process,
}

impl Replicas {
    /// Finds the inboxes whose routes and senders miss each other. It skips a service if one of its live processes waives that
    /// check.
    #[doc(hidden)]
    #[must_use]
    pub fn unrouted_senders(&self) -> Vec<UnroutedSender> {
        let mut found = Vec::new();
        for processes in self.processes.chunk_by(|one, other| one.service == other.service) {
            let reports = || live(processes).map(|process| &process.report);
            if reports().any(|report| report.waives_unrouted_sender) {
                continue;
            }
            let inboxes: BTreeSet<&String> = reports().flat_map(|report| report.senders.keys()).collect();
            found.extend(inboxes.into_iter().filter_map(|inbox| compare(processes, inbox)));
        }
        found
    }
}

/// Compares the routes and the senders that the processes of one service have for an inbox.
fn compare(processes: &[Process], inbox: &str) -> Option<UnroutedSender> {
    // A schedule's type is no webhook's, although it may look like one.
    let schedules = live(processes).flat_map(|process| &process.report.schedules);
    let ticks: BTreeSet<&str> = schedules.map(|schedule| schedule.kind.as_str()).collect();
    let mut routes: Vec<Name<'_>> = live(processes).flat_map(|process| routes_of(process, inbox)).collect();
    routes.retain(|route| !ticks.contains(route.text));
    let senders: Vec<Name<'_>> = live(processes).flat_map(|process| senders_of(process, inbox)).collect();

    let mut unrouted = senders.clone();
    unrouted.retain(|sender| {
        let is_web_process = sender.process.consumers.is_empty();
        is_web_process && !routes.iter().any(|route| names(route.text, sender.text))
    });
    let mut unserved = routes;
    unserved.retain(|route| {
        let (name, _) = split_sender(route.text);
        !name.is_empty() && !senders.iter().any(|sender| sender.text == name)
    });
    if unrouted.is_empty() || unserved.is_empty() {
        return None;
    }

    // Both halves must have lasted for longer than a deploy. A process that had the route's sender may only be restarting.
    let is_lasting = |name: &Name<'_>| name.process.uptime >= DEPLOY;
    let recent = processes.iter().filter(|process| process.silence < DEPLOY);
    let recent: Vec<Name<'_>> = recent.flat_map(|process| senders_of(process, inbox)).collect();
    unrouted.retain(is_lasting);
    unserved.retain(|route| is_lasting(route) && !recent.iter().any(|sender| names(route.text, sender.text)));
    Some(UnroutedSender {
        service: processes.first()?.service.clone(),
        warning: warning(&unserved, &unrouted),
    })
}

fn warning(routes: &[Name<'_>], senders: &[Name<'_>]) -> Option<Warning> {
    if routes.is_empty() || senders.is_empty() {
        return None;
    }
    let routes = list(routes.iter().map(|route| route.text).collect());
    let senders = senders.iter().map(|sender| match sender.text {
        "" => "unnamed()",
        name => name,
    });
    let senders = list(senders.collect());
    let what = format!(
        "the routes for {routes} get no webhooks, because no running process has a sender of that name. A web process \
         receives webhooks as {senders} instead, which no route names"
    );
    let remedy = REMEDY.to_owned();
    Some(Warning { what, remedy })
}

/// Whether a route is written for this sender. A pattern that begins with a wildcard is written for none.
fn names(pattern: &str, sender: &str) -> bool {
    split_sender(pattern).0 == sender && !pattern.starts_with(['*', '#', '>'])
}

fn live(processes: &[Process]) -> impl Iterator<Item = &Process> {
    processes.iter().filter(|process| process.presence.is_live())
}

fn routes_of<'r>(process: &'r Process, inbox: &'r str) -> impl Iterator<Item = Name<'r>> {
    let consumers = process.consumers.iter().chain(&process.report.routes_for_workers);
    let consumers = consumers.filter(move |consumer| consumer.inbox() == Some(inbox));
    let patterns = consumers
        .flat_map(|consumer| &consumer.handlers)
        .flat_map(|handler| &handler.patterns);
    patterns.map(move |text| Name { text, process })
}

fn senders_of<'r>(process: &'r Process, inbox: &str) -> impl Iterator<Item = Name<'r>> + use<'r> {
    let names = process.report.senders.get(inbox);
    names.into_iter().flatten().map(move |text| Name { text, process })
}
