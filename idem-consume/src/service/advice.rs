//! What startup says about settings that work, but may not do what the user expects.

use std::time::Duration;

use idem::Backend;
use idem::doctor::Severity;
use idem::internal::duration::write;

use crate::health::finding::Finding;
use crate::overlap::overlap;
use crate::service::health::Monitor;
use crate::service::routes::{RouteEntry, Routes};
use crate::service::start::judge::Judge;

pub(super) fn check_routes<DB: Backend>(routes: &Routes<DB>, judge: &Judge) {
    for entry in &routes.entries {
        if let Some(finding) = short_timeout(entry, routes.timeout) {
            judge.warn(&finding);
        }
        if !routes.lags(entry)
            && let Some(finding) = overtaken(entry, routes)
        {
            judge.note(&finding);
        }
    }
}

/// Finds a timeout that cancels a handler while it may still be waiting for its provider.
fn short_timeout<DB: Backend>(entry: &RouteEntry<DB>, default: Option<Duration>) -> Option<Finding> {
    let handler = entry.declared;
    let timeout = handler.timeout.or(default)?;
    if timeout >= handler.longest_call {
        return None;
    }
    let what = format!(
        "`{}` calls a provider whose timeout is {}, but is cancelled after {}, which can leave the call's outcome unknown",
        handler.name,
        write(handler.longest_call),
        write(timeout)
    );
    let remedy = "give the handler a longer `timeout` in its attribute, or lower `Provider::timeout`";
    Some(Finding::warning("timeout", what, remedy))
}

/// Finds a handler that gets the same messages after the one of `entry`, and goes first while that one waits for its own
/// limit or rate.
fn overtaken<DB: Backend>(entry: &RouteEntry<DB>, routes: &Routes<DB>) -> Option<Finding> {
    if entry.workload.most_calls.is_none() && entry.workload.pace.is_none() {
        return None;
    }
    let follows = |other: &&RouteEntry<DB>| {
        entry.routes().any(|(own_number, own)| {
            let mut later = other
                .routes()
                .filter(|(number, _)| *number > own_number || routes.lags(other));
            later.any(|(_, pattern)| overlap(&own.text, &pattern.text))
        })
    };
    let mut others = routes.entries.iter().filter(|other| !std::ptr::eq(*other, entry));
    let next = others.find(follows)?;

    let first = entry.declared.name;
    let what = format!(
        "`{}` does not wait for `{first}` when `{first}` is held back by its own `limit_of` or `rate_of`, so the two \
         may run out of order",
        next.declared.name
    );
    let remedy =
        format!("if it needs the result of `{first}`, let `{first}` publish an event, and route that event to it");
    Some(Finding::new(Severity::Note, "order", what, &remedy))
}

/// Warns of each handler whose call to an external API may take longer than a shutdown waits for it.
pub(super) fn warn_of_long_calls(
    handlers: impl Iterator<Item = &'static idem::retention::Handler>,
    grace: Duration,
    monitor: &Monitor,
) {
    for handler in handlers {
        if handler.longest_call > grace {
            let what = format!(
                "`{}` calls a provider whose timeout is {}, but a shutdown waits only {} for it. A deploy can \
                 therefore interrupt the call, and leave its outcome unknown",
                handler.name,
                write(handler.longest_call),
                write(grace)
            );
            let remedy =
                "raise `grace` and the time that your platform allows for a shutdown, or lower `Provider::timeout`";
            monitor.warn(&Finding::warning("grace", what, remedy));
        }
    }
}
