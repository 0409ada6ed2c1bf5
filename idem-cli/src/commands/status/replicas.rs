//! The part of `idem status` that shows the processes, and each consumer's backlog.

use std::fmt::{self, Write as _};

use idem::Backend;
use idem::inbox::{Filter, Group, State};
use idem::replicas::{IgnoredType, Note, Pause, Process, Replicas, Summary};
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use crate::commands::status::{programs, schedules};
use crate::database::Database;
use crate::text::{self, Align};

/// The text lists at most this many processes that stopped reporting.
const LAST_SILENT: usize = 5;

pub(super) struct ReplicaSection {
    replicas: Replicas,
    consumers: Vec<Summary>,
}

impl ReplicaSection {
    /// Reads the status rows that running processes write. Ignores a failure, which the section "needs attention"
    /// reports.
    pub(super) async fn read<DB: Backend>(database: &Database<DB>) -> Self {
        let replicas = Replicas::read(&database.pool).await.unwrap_or_default();
        let mut consumers = Vec::new();
        if !replicas.processes.is_empty() {
            let inbox = waiting(database).await;
            consumers = replicas.consumers(inbox.as_deref().unwrap_or_default());
            if inbox.is_err() {
                for consumer in &mut consumers {
                    consumer.backlog = None;
                }
            }
        }
        Self { replicas, consumers }
    }

    pub(super) fn has_live_process(&self) -> bool {
        self.replicas.live().next().is_some()
    }

    /// Writes the tables of consumers and of processes, from the status row that each process keeps in the database.
    pub(super) fn write(&self, out: &mut String) -> fmt::Result {
        if !self.has_live_process() {
            writeln!(
                out,
                "no process reports to this database, so the health and backlogs of the sources are unknown"
            )?;
        }

        if !self.consumers.is_empty() {
            write!(out, "\n{}", self.consumers_table())?;
        }

        // List only the latest of the processes that stopped updating their status row, because a program that keeps
        // crashing leaves such a row with each restart.
        let mut silent: Vec<&Process> = self
            .replicas
            .processes
            .iter()
            .filter(|process| process.is_missed())
            .collect();
        silent.sort_by_key(|process| process.silence);
        let left_out = silent.len().saturating_sub(LAST_SILENT);
        let shown: Vec<&Process> = self
            .replicas
            .live()
            .chain(silent.into_iter().take(LAST_SILENT))
            .collect();
        if !shown.is_empty() {
            write!(out, "\n{}", processes_table(&shown))?;
        }
        if left_out > 0 {
            let more = text::count(left_out as u64, "more silent process", "more silent processes");
            writeln!(out, "and {more}, which --json shows")?;
        }
        programs::write(out, &self.replicas.programs())?;
        schedules::write(out, &self.replicas.schedules())?;
        self.write_ignored(out)
    }

    fn write_ignored(&self, out: &mut String) -> fmt::Result {
        let types = self.replicas.ignored();
        if types.is_empty() {
            return Ok(());
        }
        let mut table = text::Table::new(&[
            ("consumer", Align::Left),
            ("ignored", Align::Right),
            ("type", Align::Left),
        ]);
        for ignored in types {
            let kind = text::shown(ignored.kind.as_deref().unwrap_or("(others)"));
            table.row([text::shown(&ignored.consumer), text::number(ignored.count), kind]);
        }
        table.clip_last_column();
        write!(out, "\n{table}")
    }

    fn consumers_table(&self) -> text::Table {
        let mut table = text::Table::new(&[
            ("service", Align::Left),
            ("consumer", Align::Left),
            ("processes", Align::Right),
            ("waiting", Align::Right),
            ("oldest", Align::Right),
            ("succeeded", Align::Right),
            ("failed", Align::Right),
            ("handlers", Align::Left),
        ]);
        for consumer in &self.consumers {
            let handlers: Vec<String> = consumer.handlers.keys().map(|name| text::shown(name)).collect();
            let age = |age: std::time::Duration| text::age(age.as_secs().cast_signed());
            table.row([
                text::shown(&consumer.address.service),
                text::shown(&consumer.address.consumer),
                consumer.processes.to_string(),
                consumer.backlog.map_or_else(|| "?".to_owned(), text::number),
                consumer.oldest.map_or_default(age),
                text::number(consumer.succeeded),
                text::number(consumer.failed),
                handlers.join(", "),
            ]);
        }

        table.clip_last_column();
        table
    }
}

/// Builds a table with a row for each process.
fn processes_table(processes: &[&Process]) -> text::Table {
    let mut table = text::Table::new(&[
        ("service", Align::Left),
        ("program", Align::Left),
        ("host", Align::Left),
        ("pid", Align::Right),
        ("version", Align::Left),
        ("state", Align::Left),
    ]);
    for process in processes {
        let report = &process.report;

        // A process's parts are its loops, such as a consumer or the relay. If the process is alive and one of them is
        // stalled, show the first such loop in place of the process's state.
        let mut stalls = report
            .parts
            .iter()
            .filter_map(|part| Some((&part.name, part.stall.as_ref()?)));
        let state = match stalls.next() {
            Some((part, stall)) if process.presence.is_live() => format!("stalled: {part}: {}", stall.reason),
            _ if process.consumers.is_empty() => format!("{}, takes no messages", process.presence.name()),
            _ => process.presence.name().to_owned(),
        };
        table.row([
            text::shown(&process.service),
            text::shown(process.program.as_deref().unwrap_or("-")),
            text::shown(&report.host),
            report.pid.to_string(),
            text::shown(&report.version),
            text::shown(&state),
        ]);
    }

    table.clip_last_column();
    table
}

impl Serialize for ReplicaSection {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map([
            (
                "processes",
                self.replicas.processes.iter().map(process).collect::<Vec<_>>(),
            ),
            (
                "programs",
                self.replicas.programs().iter().map(programs::to_json).collect(),
            ),
            ("consumers", self.consumers.iter().map(consumer).collect()),
            ("pauses", self.replicas.pauses.iter().map(pause).collect()),
            ("ignored", self.replicas.ignored().iter().map(ignored).collect()),
            (
                "schedules",
                self.replicas.schedules().iter().map(schedules::to_json).collect(),
            ),
        ])
    }
}

/// Converts a process's status row to JSON. Its parts are its loops, such as a consumer or the relay. Each may have a
/// note on why it is stalled, what it waits for, and when its broker last lost messages.
fn process(process: &Process) -> Value {
    let note = |note: &Option<Note>| {
        let note = note.as_ref()?;
        Some(json!({ "reason": note.reason, "seconds": process.age(note).as_secs() }))
    };

    let parts = process.report.parts.iter().map(|part| {
    json!({ "name": part.name, "stall": note(&part.stall), "wait": note(&part.wait), "loss": note(&part.loss) })
    });

    json!({
        "service": process.service,
        "program": process.program,
        "host": process.report.host,
        "pid": process.report.pid,
        "version": process.report.version,
        "state": process.presence.name(),
        "started": text::rfc3339(process.started),
        "silent_seconds": process.silence.as_secs(),
        "parts": parts.collect::<Vec<_>>(),
    })
}

fn consumer(consumer: &Summary) -> Value {
    json!({
        "service": consumer.address.service,
        "consumer": consumer.address.consumer,
        "queue": consumer.address.queue,
        "processes": consumer.processes,
        "handlers": consumer.handlers.keys().collect::<Vec<_>>(),
        "backlog": consumer.backlog,
        "oldest_seconds": consumer.oldest.map(|age| age.as_secs()),
        "succeeded": consumer.succeeded,
        "failed": consumer.failed,
    })
}

fn ignored(ignored: &IgnoredType) -> Value {
    json!({ "consumer": ignored.consumer, "type": ignored.kind, "messages": ignored.count })
}

pub(super) fn pause(pause: &Pause) -> Value {
    json!({
        "service": pause.address.service,
        "consumer": pause.address.consumer,
        "queue": pause.address.queue,
        "handler": pause.handler,
        "since": text::rfc3339(pause.since),
        "who": pause.who,
        "why": pause.why,
        "overtake": pause.is_overtaken,
    })
}

/// Counts the inbox's rows. Reads the whole table only if the bounded count missed messages that are not delayed,
/// because delayed messages are not part of the backlog.
async fn waiting<DB: Backend>(database: &Database<DB>) -> Result<Vec<Group>, idem::Error> {
    let first_rows = Filter::all().reading_at_most(Filter::OVERVIEW_ROWS);
    let groups = first_rows.groups(&database.pool).await?;
    if groups
        .iter()
        .any(|group| group.may_be_more && group.state != State::Delayed)
    {
        return Filter::all().groups(&database.pool).await;
    }
    Ok(groups)
}
