//! `idem status --handler` shows what the running processes report about one handler.

use std::collections::BTreeSet;
use std::fmt::{self, Write as _};
use std::time::Duration;

use idem::Backend;
use idem::internal::duration::approximate;
use idem::replicas::{HandlerCall, HandlerStatus, Minute, Replicas};
use serde_json::{Value, json};

use crate::commands::status::{replicas, schedules};
use crate::database::Database;
use crate::failure::{Code, Failure};
use crate::report::Report;
use crate::terminal;
use crate::text::{self, Align};

const RIGHTS: &str = "SELECT on idem_processes, idem_pauses and idem_inbox";

pub(crate) async fn run<DB: Backend>(database: &Database<DB>, name: &str) -> Result<Report, Failure> {
    let explain = database.explain(RIGHTS);
    let replicas = Replicas::read(&database.pool).await.map_err(explain)?;
    let status = replicas.handler(&database.pool, name).await.map_err(explain)?;
    if status.processes == 0 && status.inbox.is_empty() {
        let running: Vec<String> = replicas.handlers().into_iter().cloned().collect();
        let remedy = match running[..] {
            [] => "start its service".to_owned(),
            _ => format!("start its service, or choose from {}", text::list(&running)),
        };
        let what = format!("no running process has the handler `{}`", text::shown(name));
        return Err(Failure::new(Code::No, what).remedy(remedy));
    }

    let mut out = String::new();
    write(&mut out, name, &status).ok();
    for concern in idem_console::Concern::of_handler(&replicas, name) {
        let what = terminal::paint(terminal::YELLOW, &text::shown(&concern.what));
        writeln!(out, "\n{what}\n  -> {}", text::shown(&concern.next_step)).ok();
    }
    Report::new(out, &to_json(name, &status))
}

fn write(out: &mut String, name: &str, status: &HandlerStatus) -> fmt::Result {
    let joined = |values: &BTreeSet<String>| text::shown(&values.iter().cloned().collect::<Vec<_>>().join(", "));
    let processes = text::count(status.processes as u64, "process", "processes");
    writeln!(
        out,
        "{}  in {processes}",
        terminal::paint(terminal::BOLD, &text::shown(name))
    )?;
    writeln!(out, "function: {}", joined(&status.functions))?;
    for (address, patterns) in &status.routes {
        writeln!(
            out,
            "routes from {}: {}",
            text::shown(&address.consumer),
            joined(patterns)
        )?;
    }
    for (setting, values) in &status.settings {
        writeln!(out, "{}: {}", text::shown(setting), joined(values))?;
    }
    for pause in &status.pauses {
        let line = format!("paused on {} by {}: {}", pause.address.consumer, pause.who, pause.why);
        write!(out, "{}", text::shown(line.trim_end_matches(": ")))?;
        if pause.is_overtaken && pause.handler.is_some() {
            write!(out, " (other handlers may overtake it)")?;
        }
        writeln!(out)?;
    }
    schedules::write(out, &status.schedules)?;

    let running = text::count(status.running, "call", "calls");
    writeln!(
        out,
        "\n{running} running, and {} waiting for a slot, limit or rate",
        text::number(status.waiting)
    )?;
    write_calls(out, "running for", &status.oldest_calls)?;
    for group in &status.inbox {
        let more = if group.may_be_more { "at least " } else { "" };
        let messages = text::count(group.messages, "message", "messages");
        let state = group.state.name();
        writeln!(
            out,
            "in the inbox: {more}{messages} in the state {state}, the oldest for {}",
            approximate(group.oldest)
        )?;
    }
    write_minutes(out, status)?;
    if !status.errors.is_empty() {
        writeln!(out)?;
    }
    write_calls(out, "failed ago", &status.errors)
}

fn write_calls(out: &mut String, age_title: &'static str, calls: &[HandlerCall]) -> fmt::Result {
    if calls.is_empty() {
        return Ok(());
    }
    let mut table = text::Table::new(&[
        (age_title, Align::Right),
        ("host", Align::Left),
        ("message", Align::Left),
    ]);
    for call in calls {
        let message = match &call.error {
            Some(error) => format!("{}: {error}", call.message_id),
            None => call.message_id.clone(),
        };
        table.row([approximate(call.age), text::shown(&call.host), text::shown(&message)]);
    }
    table.clip_last_column();
    write!(out, "{table}")
}

fn write_minutes(out: &mut String, status: &HandlerStatus) -> fmt::Result {
    if busy_minutes(status).next().is_none() {
        return writeln!(out, "\nno call has ended in the last {} minutes", Minute::REPORTED);
    }
    let mut table = text::Table::new(&[
        ("minute", Align::Left),
        ("calls", Align::Right),
        ("failed", Align::Right),
        ("median", Align::Right),
        ("99th percentile", Align::Right),
    ]);
    let duration = |microseconds| format!("{:.1?}", Duration::from_micros(microseconds));
    for minute in busy_minutes(status) {
        table.row([
            text::time(&start(minute).unwrap_or_default()),
            text::number(minute.calls),
            text::number(minute.failed),
            duration(minute.median),
            duration(minute.p99),
        ]);
    }
    write!(out, "\n{table}")
}

fn to_json(name: &str, status: &HandlerStatus) -> Value {
    let routes = status.routes.iter().map(|(address, patterns)| {
        json!({ "service": address.service, "consumer": address.consumer, "queue": address.queue, "patterns": patterns })
    });
    let call = |call: &HandlerCall| json!({ "host": call.host, "message_id": call.message_id, "seconds": call.age.as_secs(), "error": call.error });
    let inbox = status.inbox.iter().map(|group| {
        json!({
            "queue": group.queue,
            "state": group.state.name(),
            "messages": group.messages,
            "may_be_more": group.may_be_more,
            "oldest_seconds": group.oldest.as_secs(),
        })
    });
    let minutes = busy_minutes(status).map(|minute| {
        json!({
            "start": start(minute),
            "calls": minute.calls,
            "failed": minute.failed,
            "median_seconds": Duration::from_micros(minute.median).as_secs_f64(),
            "p99_seconds": Duration::from_micros(minute.p99).as_secs_f64(),
        })
    });
    json!({
        "handler": name,
        "processes": status.processes,
        "functions": status.functions,
        "routes": routes.collect::<Value>(),
        "settings": status.settings,
        "pauses": status.pauses.iter().map(replicas::pause).collect::<Value>(),
        "schedules": status.schedules.iter().map(schedules::to_json).collect::<Value>(),
        "running": status.running,
        "oldest_calls": status.oldest_calls.iter().map(call).collect::<Value>(),
        "waiting": status.waiting,
        "inbox": inbox.collect::<Value>(),
        "minutes": minutes.collect::<Value>(),
        "errors": status.errors.iter().map(call).collect::<Value>(),
    })
}

fn busy_minutes(status: &HandlerStatus) -> impl Iterator<Item = &Minute> {
    status.minutes.iter().filter(|minute| minute.calls > 0)
}

fn start(minute: &Minute) -> Option<String> {
    schedules::rfc3339(minute.number * 60_000)
}
