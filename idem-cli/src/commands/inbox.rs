//! `idem inbox` shows the messages that wait in the database, runs them early, and drops them.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use idem::Backend;
use idem::inbox::{Entry, Filter, Group, State};
use idem::operator::{Disposition, InboxAction as Change};
use idem::replicas::Replicas;
use serde_json::{Value, json};

use super::action::{self, Outcome, actions, explain};
use super::change::{self, Request};
use super::shared::{Bytes, TableAccess, beginning_with};
use crate::args::{InboxAction, MessageChangeArgs};
use crate::database::Database;
use crate::failure::Failure;
use crate::report::Report;
use crate::text::{self, Align};

const RIGHTS: &str = "SELECT on idem_inbox, and UPDATE and DELETE to change it. Dropping a rerun also takes SELECT, INSERT and UPDATE on the \
                      claims, and SELECT and UPDATE on idem_finished";

#[derive(serde::Serialize)]
struct ChangeDocument {
    dry_run: bool,
    /// How many messages were changed, or would be.
    messages: u64,
    #[serde(flatten)]
    outcome: Outcome,
}

pub(super) async fn run<DB: Backend>(database: &Database<DB>, action: InboxAction) -> Result<Report, Failure> {
    let explain = database.explain(RIGHTS);
    match action {
        InboxAction::Status => {
            let groups = Filter::all().groups(&database.pool).await.map_err(explain)?;
            status(&groups, &replicas(database).await)
        }
        InboxAction::List {
            limit,
            after,
            payloads: shows_payloads,
            filter,
        } => {
            let limit = limit as usize;
            let filter = after.into_iter().fold(filter.filter(), Filter::after);
            let mut entries = filter.list(&database.pool, limit + 1).await.map_err(explain)?;
            let has_more = entries.len() > limit;
            entries.truncate(limit);
            Entry::find_keys(&database.pool, &mut entries).await;
            let mut payloads = BTreeMap::new();
            if shows_payloads {
                for entry in &entries {
                    let payload = entry.payload(&database.pool).await.map_err(explain)?;
                    payloads.extend(payload.map(|payload| (entry.position, payload)));
                }
            }
            list(&entries, &payloads, has_more, &replicas(database).await)
        }
        InboxAction::Run(args) => change(database, Change::Run, &args).await,
        InboxAction::Drop(args) => change(database, Change::Drop, &args).await,
    }
}

/// Reads the status rows that running processes write. Ignores a failure, so that a user who may not read that table
/// still sees the messages.
async fn replicas<DB: Backend>(database: &Database<DB>) -> Replicas {
    Replicas::read(&database.pool).await.unwrap_or_default()
}

/// Returns why no process takes these messages, if none runs their handler or it is paused.
fn obstacle(replicas: &Replicas, queue: &str, handler: Option<&str>) -> Option<&'static str> {
    if replicas.lacks_process(queue, handler) {
        Some("no_process")
    } else if replicas.is_paused(queue, handler) {
        Some("paused")
    } else {
        None
    }
}

fn state(state: State, obstacle: Option<&str>) -> String {
    match obstacle {
        Some(obstacle) => format!("{} ({})", state.name(), obstacle.replace('_', " ")),
        None => state.name().to_owned(),
    }
}

fn count(messages: u64) -> String {
    text::count(messages, "message", "messages")
}

/// The message's id, and its handler's key if that is known to differ.
fn name(entry: &Entry) -> String {
    match entry.key.as_ref().filter(|key| **key != entry.id) {
        Some(key) => format!("{} (key {})", text::shown(&entry.id), text::shown(key)),
        None => text::shown(&entry.id),
    }
}

fn handler(consumer: Option<&str>) -> String {
    consumer.map_or_else(|| "(all)".to_owned(), text::shown)
}

/// Builds the output of `idem inbox status`, with a row for each group of waiting messages. `replicas` has what the
/// running processes report about themselves.
fn status(groups: &[Group], replicas: &Replicas) -> Result<Report, Failure> {
    let mut table = text::Table::new(&[
        ("inbox", Align::Left),
        ("handler", Align::Left),
        ("state", Align::Left),
        ("messages", Align::Right),
        ("oldest", Align::Right),
    ]);
    let mut document = Vec::new();
    for group in groups {
        // Find out whether these messages wait because their handler is paused, or because no process runs it.
        let obstacle = obstacle(replicas, &group.queue, group.handler.as_deref());
        table.row([
            text::shown(&group.queue),
            handler(group.handler.as_deref()),
            state(group.state, obstacle),
            text::number(group.messages),
            text::age(group.oldest.as_secs().cast_signed()),
        ]);
        document.push(json!({
            "inbox": group.queue,
            "handler": group.handler,
            "state": group.state.name(),
            "obstacle": obstacle,
            "messages": group.messages,
            "oldest_seconds": group.oldest.as_secs(),
        }));
    }

    let text = if groups.is_empty() {
        "no messages are waiting".to_owned()
    } else {
        table.to_string()
    };

    Report::new(text, &json!({ "groups": document }))
}

/// Builds the output of `idem inbox list`, with a row for each waiting message. `replicas` has what the running
/// processes report about themselves. `payloads` has those that are to be shown, by position.
fn list(
    entries: &[Entry],
    payloads: &BTreeMap<i64, Vec<u8>>,
    has_more: bool,
    replicas: &Replicas,
) -> Result<Report, Failure> {
    let mut table = text::Table::new(&[
        ("position", Align::Right),
        ("id", Align::Left),
        ("type", Align::Left),
        ("handler", Align::Left),
        ("state", Align::Left),
        ("attempt", Align::Right),
        ("due", Align::Left),
        ("reason", Align::Left),
    ]);
    let mut document: Vec<Value> = Vec::new();
    for entry in entries {
        let due = entry.due.map(text::rfc3339);
        // Find out whether the message waits because its handler is paused, or because no process runs it.
        let obstacle = obstacle(replicas, &entry.queue, entry.handler.as_deref());
        // Name the handler whose earlier message blocks this one's key, or else show the last error.
        let reason = match &entry.held_up_by {
            Some(holder) => format!("held up by `{}`", text::shown(holder)),
            None => entry.error.as_deref().map_or_default(text::shown),
        };
        table.row([
            entry.position.to_string(),
            name(entry),
            text::shown(&entry.topic),
            handler(entry.handler.as_deref()),
            state(entry.state, obstacle),
            entry.attempt.to_string(),
            due.as_deref().map_or_default(text::time),
            reason,
        ]);
        let mut message = json!({
            "position": entry.position,
            "inbox": entry.queue,
            "id": entry.id,
            "key": entry.key,
            "type": entry.topic,
            "handler": entry.handler,
            "state": entry.state.name(),
            "attempt": entry.attempt,
            "due": due,
            "error": entry.error,
            "held_up_by": entry.held_up_by,
            "obstacle": obstacle,
        });
        if let Some(payload) = payloads.get(&entry.position) {
            message["payload"] = json!(Bytes::new(payload));
        }
        document.push(message);
    }

    table.clip_last_column();
    let mut table = table.to_string();
    for (position, payload) in payloads {
        let payload = beginning_with("`--json` has all of it", payload);
        writeln!(table, "\nposition {position}:\n{}", payload.trim_end()).ok();
    }
    let shown = count(entries.len() as u64);
    let next_after = entries.last().filter(|_| has_more).map(|last| last.position);
    let text = match next_after {
        None if entries.is_empty() => "no waiting message matches".to_owned(),
        None => format!("{table}{shown}"),
        Some(next) => format!("{table}showing the first {shown}; `--after {next}` shows the next page"),
    };
    let document = json!({ "messages": document, "has_more": has_more, "next_after": next_after });
    Report::new(text, &document)
}

/// Runs `idem inbox run` or `idem inbox drop`, which make waiting messages due now or delete them.
async fn change<DB: Backend>(
    database: &Database<DB>,
    change: Change,
    args: &MessageChangeArgs,
) -> Result<Report, Failure> {
    let inbox = TableAccess::open((), database, RIGHTS).await?;
    let plan = actions(database)
        .plan_inbox(change, &args.filter.filter(), usize::MAX)
        .await;
    let plan = plan.map_err(explain(inbox.explain(), &[]))?;

    let selected = plan.rows.len() as u64;
    let mut selection = match selected {
        0 => "no waiting message matches".to_owned(),
        _ => count(selected),
    };
    for entry in &plan.first {
        write!(
            selection,
            "\n  {} for {}",
            name(entry),
            handler(entry.handler.as_deref())
        )
        .ok();
    }
    if let more @ 1.. = plan.rows.len() - plan.first.len() {
        write!(selection, "\n  and {} more", text::number(more)).ok();
    }
    let spared = plan.spared.iter().map(|(at, state)| format!("{at} ({})", state.name()));
    let notes = match &spared.collect::<Vec<_>>()[..] {
        [] => String::new(),
        spared => action::note(format_args!("this does not apply to {}", text::list(spared))),
    };
    let request = Request {
        dry_run: args.dry_run,
        yes: args.yes,
        selection,
        notes,
    };
    let ending = change::run(&inbox, &plan, request).await?;
    let document = ChangeDocument {
        dry_run: args.dry_run,
        messages: if args.dry_run {
            selected
        } else {
            ending.count(Disposition::Done)
        },
        outcome: ending.outcome(),
    };
    ending.report(&document)
}
