//! Shows the plans of the library's actions, its objections to them, and what became of each item.

use idem::Backend;
use idem::operator::{ActionError, Actions, Applied, Disposition, Objection, ObjectionKind};
use serde::Serialize;

use crate::database::Database;
use crate::failure::{Code, Failure};
use crate::{terminal, text};

/// The actions, under the name that the history gives whoever runs the command.
pub(super) fn actions<DB: Backend>(database: &Database<DB>) -> Actions<DB> {
    let names = ["IDEM_OPERATOR", "SUDO_USER", "USER", "USERNAME"].map(std::env::var);
    let name = names.into_iter().flatten().find(|name| !name.is_empty());
    let who = format!("{} (command line)", name.as_deref().unwrap_or("unknown"));
    Actions::new(&database.pool, &who)
}

/// Advice in the command line's own terms, for each kind of objection that has any. It follows the library's remedy.
pub(super) type Hints<'h> = &'h [(ObjectionKind, &'h str)];

pub(super) fn refused(objection: &Objection, hints: Hints<'_>) -> Failure {
    let code = match objection.kind {
        ObjectionKind::Invalid => Code::Usage,
        _ => Code::No,
    };
    let remedy = match hints.iter().find(|(kind, _)| *kind == objection.kind) {
        Some((_, hint)) => format!("{}; {hint}", objection.remedy),
        None => objection.remedy.to_owned(),
    };
    Failure::new(code, format!("{}; nothing was changed", text::shown(&objection.what))).remedy(remedy)
}

/// `database` explains an error of the database.
pub(super) fn explain(database: impl Fn(idem::Error) -> Failure, hints: Hints<'_>) -> impl Fn(ActionError) -> Failure {
    move |error| match error {
        ActionError::Refused(objection) => refused(&objection, hints),
        ActionError::Database(error) => database(error),
    }
}

/// A line for each consequence, and then for each warning.
pub(super) fn sentences(consequences: &[String], warnings: &[String]) -> String {
    let label = terminal::paint(terminal::YELLOW, "warning:");
    let warnings = warnings
        .iter()
        .map(|warning| format!("{label} {}", text::shown(warning)));
    let lines: Vec<String> = consequences.iter().map(|it| text::shown(it)).chain(warnings).collect();
    lines.join("\n")
}

/// The fields that the JSON of every action has.
#[derive(Default, Serialize)]
pub(super) struct Outcome {
    /// Whether the change is in the history.
    recorded: bool,
    /// The items that were not changed.
    skipped: Vec<Skipped>,
    /// The job that follows a replay or a drop of letters.
    #[serde(skip_serializing_if = "Option::is_none")]
    job: Option<i64>,
}

#[derive(Serialize)]
struct Skipped {
    /// A letter's id, or an event's position.
    id: i64,
    reason: &'static str,
}

impl From<&Applied> for Outcome {
    fn from(applied: &Applied) -> Self {
        let skipped = applied.items.iter().filter(|(_, it)| *it != Disposition::Done);
        let skipped = skipped.map(|(id, it)| Skipped {
            id: *id,
            reason: it.name(),
        });
        Self {
            recorded: applied.is_recorded,
            skipped: skipped.collect(),
            job: applied.job,
        }
    }
}

/// Lines that name the items which were not changed, each after a line break. `count` puts a number before their noun.
pub(super) fn notes(applied: &Applied, count: fn(u64) -> String) -> String {
    let reasons = [
        (Disposition::Already, "for which this was already done"),
        (
            Disposition::Changed,
            "that another session or your program has changed in the meantime",
        ),
        (
            Disposition::Undone,
            "whose replay would repeat an effect that was undone",
        ),
    ];
    let mut lines = Vec::new();
    for (disposition, reason) in reasons {
        let items: Vec<String> = applied.with(disposition).iter().map(i64::to_string).collect();
        if !items.is_empty() {
            lines.push(format!(
                "skipped {} {reason}: {}",
                count(items.len() as u64),
                text::list(&items)
            ));
        }
    }
    lines.into_iter().map(note).collect::<String>() + &unrecorded(applied)
}

/// A line after a line break, unless the change was recorded.
pub(super) fn unrecorded(applied: &Applied) -> String {
    if applied.is_recorded {
        String::new()
    } else {
        note(Applied::NOT_RECORDED)
    }
}

pub(super) fn note(text: impl std::fmt::Display) -> String {
    format!("\n{} {text}", terminal::paint(terminal::YELLOW, "note:"))
}
