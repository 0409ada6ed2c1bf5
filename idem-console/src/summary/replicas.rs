//! Finds what needs an operator's attention in the status that each process writes to the database.

use std::collections::BTreeMap;
use std::time::Duration;

use idem::health::thresholds::LAG;
use idem::replicas::{Note, Process, Replicas, RunningCall, Unhandled};

use crate::problem::capitalized;
use crate::summary::concern::Concern;
use crate::summary::waiting::Waiting;
use crate::summary::{pauses, webhooks};
use crate::text::{count, duration};

/// Returns what needs an operator's attention in the status rows that the processes write: services that nobody runs,
/// stalled loops, lost messages, refused webhooks, silent processes and pauses.
pub(super) fn concerns(replicas: &Replicas, inbox: &Waiting) -> Vec<Concern> {
    let mut all = absences(replicas);
    all.extend(stalls(replicas, inbox));
    all.extend(named_handlers(replicas));
    all.extend(long_calls(replicas));
    all.extend(losses(replicas));
    all.extend(webhooks::concerns(replicas));
    all.extend(route_warnings(replicas));

    // Merge the processes that recently stopped reporting into one concern, which names the latest of them.
    let silent = replicas.processes.iter().filter(|process| process.is_missed());
    if let Some(last) = silent.clone().min_by_key(|process| process.silence) {
        let silent = silent.count() as u64;
        let what = format!(
            "{} stopped reporting, most recently on `{}` {} ago",
            processes(silent),
            last.report.host,
            duration(last.silence)
        );
        let next_step = "A silent process has crashed, is frozen, or cannot reach the database. If it was removed \
            permanently, dismiss it.";
        all.push(Concern::new("silent_process", what, next_step).counting(silent, false));
    }

    all.extend(pauses::concerns(replicas));

    all.into_iter().map(Concern::shown_in_status).collect()
}

fn processes(number: u64) -> String {
    format!("{number} {}", if number == 1 { "process" } else { "processes" })
}

/// Reports the services that no process runs, and the consumers that a running service no longer has.
fn absences(replicas: &Replicas) -> Vec<Concern> {
    const NEXT_STEP: &str = "Start it again. If it was stopped on purpose, dismiss its processes.";
    let services = replicas.absent_services();
    let consumers = replicas
        .consumers(&[])
        .into_iter()
        .filter(|summary| summary.processes == 0);
    let consumers = consumers.filter(|summary| services.iter().all(|(service, _)| *service != summary.address.service));
    let consumers = consumers.map(|summary| (format!("the source `{}`", summary.address.consumer), summary.silence));
    let services = services.iter().map(|(name, silence)| (format!("`{name}`"), *silence));
    let concern = |(name, silence)| {
        let what = format!(
            "No process runs {name}; the last one reported {} ago",
            duration(silence)
        );
        Concern::new("no_process", what, NEXT_STEP)
    };
    services.chain(consumers).map(concern).collect()
}

/// Returns one concern for each stalled loop, however many processes share the stall. Skips a handler's outage,
/// which the inbox reports.
fn stalls(replicas: &Replicas, inbox: &Waiting) -> Vec<Concern> {
    // Collect the processes' notes on their stalls, by service and loop. A process's loops are its `parts`.
    let mut stalls: BTreeMap<(&str, &str), Vec<&Note>> = BTreeMap::new();
    for process in replicas.live() {
        for part in &process.report.parts {
            let notes = stalls.entry((&process.service, &part.name)).or_default();
            let is_unexplained = |stall: &&Note| !inbox.explains_stall(replicas, &part.name, stall);
            notes.extend(part.stall.iter().filter(is_unexplained));
        }
    }

    // Describe each loop by its longest stall. A loop without notes yields `None`.
    let concern = |((service, part), notes): ((&str, &str), Vec<&Note>)| {
        let oldest = notes.iter().max_by_key(|note| note.seconds)?;
        let time = duration(Duration::from_secs(oldest.seconds));
        let processes = processes(notes.len() as u64);
        let reason = Some(oldest.reason.clone());
        let concern = if let Some(handler) = stuck_handler(oldest) {
            let name = both_names(oldest.handler.as_deref().unwrap_or(handler), handler);
            let what = format!("The handler {name} of `{service}` has been stuck for {time} in {processes}");
            let next_step = "Its calls are not finishing. They may be waiting for a lock in the database, or for a \
                client without a timeout. End the transaction that holds the lock, or give the handler or its client a \
                `timeout`. A restart frees its slots.";
            with_obstacle(Concern::new("stalled", what, next_step), replicas, handler).because(reason)
        } else {
            let what = format!("`{part}` of `{service}` has been stalled for {time} in {processes}");
            let next_step = "It resumes automatically once the cause is fixed. A restart rarely helps.";
            Concern::new("stalled", what, next_step).because_of_outage(reason)
        };
        Some(
            concern
                .counting(notes.len() as u64, false)
                .about(oldest.consumer.as_ref()),
        )
    };
    let mut concerns: Vec<Concern> = stalls.into_iter().filter_map(concern).collect();

    // Each consumer of a stuck handler reports it.
    concerns.dedup_by(|one, other| one.what == other.what);
    concerns
}

/// Returns one concern for each wait that needs a person, however many processes and consumers report it.
fn named_handlers(replicas: &Replicas) -> Vec<Concern> {
    let mut concerns = BTreeMap::new();
    for process in replicas.live() {
        for note in process.report.parts.iter().filter_map(|part| part.wait.as_ref()) {
            let Some(attention) = &note.attention else { continue };
            let what = format!("In `{}`, {}", process.service, attention.what);
            let concern = Concern::new("handler", what.clone(), &attention.remedy);
            concerns.insert(
                what,
                concern.because(Some(note.reason.clone())).about(note.consumer.as_ref()),
            );
        }
    }
    concerns.into_values().collect()
}

/// Whether a healthy replayer is going to try the marked dead letters again, and has not been waiting for long.
pub(crate) fn awaits_replay(replicas: &Replicas) -> bool {
    replicas.live().any(|process| {
        let replayer = process.report.parts.iter().find(|part| part.name == "replayer");
        let is_brief = |wait: &Note| process.age(wait) < LAG;
        replayer.is_some_and(|part| part.stall.is_none() && part.wait.as_ref().is_some_and(is_brief))
    })
}

/// Returns the `consumer` of the handler that is stuck.
fn stuck_handler(stall: &Note) -> Option<&str> {
    if stall.is_outage {
        None
    } else {
        stall.consumer.as_deref()
    }
}

/// Names a handler by its function, and by the `consumer` that commands take if that differs.
fn both_names(function: &str, consumer: &str) -> String {
    if function == consumer {
        format!("`{function}`")
    } else {
        format!("`{function}` (`{consumer}` in commands)")
    }
}

/// Replaces the guesses in a concern about a handler's calls, if a process knows what they wait for.
fn with_obstacle(mut concern: Concern, replicas: &Replicas, handler: &str) -> Concern {
    let activities = replicas.live().flat_map(|process| &process.report.handlers);
    let mut own = activities.filter(|activity| activity.handler == handler);
    if let Some(obstacle) = own.find_map(|activity| activity.obstacle.as_ref()) {
        concern.what = format!("{}: {}", concern.what, obstacle.what);
        concern.next_step.clone_from(&obstacle.remedy);
    }
    concern
}

/// Returns one concern for each handler that has long calls, unless it is already reported as stuck.
fn long_calls(replicas: &Replicas) -> Vec<Concern> {
    let parts = replicas.live().flat_map(|process| &process.report.parts);
    let stuck: Vec<&str> = parts.filter_map(|part| stuck_handler(part.stall.as_ref()?)).collect();
    let mut by_handler: BTreeMap<&str, Vec<(Duration, &RunningCall)>> = BTreeMap::new();
    for process in replicas.live() {
        for call in &process.report.long_calls {
            let age = process.silence.saturating_add(Duration::from_secs(call.seconds));
            by_handler
                .entry(call.consumer.as_ref().unwrap_or(&call.handler))
                .or_default()
                .push((age, call));
        }
    }
    by_handler.retain(|handler, _| !stuck.contains(handler));

    let concern = |(handler, calls): (&str, Vec<(Duration, &RunningCall)>)| {
        let (age, oldest) = calls.iter().max_by_key(|(age, call)| (age, &call.message_id))?;
        let name = both_names(&oldest.handler, handler);
        let what = format!("A call of {name} has been running for {}", duration(*age));
        let next_step = "Later messages with the same ordering key are waiting for it. Check whether it is waiting for \
            a lock in the database. If not, give the handler a `timeout`: a short one if it hangs, or a long one if it \
            is meant to take this long.";
        let concern = Concern::new("long_call", what, next_step).counting(calls.len() as u64, false);
        let concern = with_obstacle(concern, replicas, handler).about(replicas.handlers().take(&handler.to_owned()));
        Some(concern.because(Some(format!("the message is {}", oldest.message_id))))
    };
    by_handler.into_iter().filter_map(concern).collect()
}

/// Reports each warning about the running processes' routes, once.
fn route_warnings(replicas: &Replicas) -> Vec<Concern> {
    let shared_sources = replicas.shared_sources();
    let certain = shared_sources.iter().filter(|shared| shared.is_certain);
    let reported = replicas.live().flat_map(|process| &process.report.route_warnings);
    let unrouted_senders = replicas.unrouted_senders();
    let shared_names = replicas.shared_names();
    let warnings = reported
        .chain(&shared_names)
        .chain(certain.map(|shared| &shared.warning))
        .chain(unrouted_senders.iter().filter_map(|sender| sender.warning.as_ref()));
    let distinct: BTreeMap<&str, &str> = warnings.map(|warning| (&*warning.what, &*warning.remedy)).collect();
    let concern = |(what, remedy)| Concern::new("route", capitalized(what), &format!("{}.", capitalized(remedy)));
    distinct.into_iter().map(concern).collect()
}

/// Reports, for each loop, the last time that its broker dropped messages.
fn losses(replicas: &Replicas) -> Vec<Concern> {
    // Keep the most recent loss for each service and loop (`part`), with the process that reported it.
    let mut losses: BTreeMap<(&str, &str), (&Process, &Note)> = BTreeMap::new();
    for process in &replicas.processes {
        for (part, loss) in process.losses() {
            let latest = losses.entry((&process.service, part)).or_insert((process, loss));
            if process.age(loss) < latest.0.age(latest.1) {
                *latest = (process, loss);
            }
        }
    }

    let concern = |((_, part), (process, loss)): ((&str, &str), (&Process, &Note))| {
        let what = format!(
            "The broker dropped messages of `{part}` {} ago",
            duration(process.age(loss))
        );
        Concern::new("loss", what, PUBLISH_AGAIN).because(Some(loss.reason.clone()))
    };
    losses.into_iter().map(concern).collect()
}

pub(crate) const PUBLISH_AGAIN: &str =
    "No handler has seen them. Publish them again, and raise the broker's retention.";

pub(super) fn unhandled_concern(unhandled: &Unhandled) -> Concern {
    let what = format!(
        "No running process has the handler `{}`, which has {} waiting",
        unhandled.handler,
        count(unhandled.messages, "message")
    );
    let next_step = format!(
        "They are delivered once a version with that handler runs. If it was removed permanently, run `idem dismiss --handler \
         {}`, so that no more are kept for it, and drop them.",
        unhandled.handler
    );
    let concern = Concern::new("unhandled", what, &next_step).counting(unhandled.messages, false);
    if unhandled.is_in_inbox {
        concern.shown_by("idem inbox status", "/inbox", "See the inbox")
    } else {
        concern.shown_by(
            "idem dead groups --state replay",
            "/letters?state=replay",
            "See dead letters",
        )
    }
}
