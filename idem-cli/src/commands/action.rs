//! Prints the library's operator actions: their plans, the reasons for refusing them, and the result for each item.

use idem::Backend;
use idem::operator::{ActionError, Actions, Applied, Disposition, Objection, ObjectionKind};
use serde::Serialize;

use crate::database::Database;
use crate::failure::{Code, Failure};
use crate::{terminal, text};

/// Returns the operators' actions, which record the name of the user who runs the command in the history.
pub(super) fn actions<DB: Backend>(database: &Database<DB>) -> Actions<DB> {
    let names = ["IDEM_OPERATOR", "SUDO_USER", "USER", "USERNAME"].map(std::env::var);
    let name = names.into_iter().flatten().find(|name| !name.is_empty());
    let who = format!("{} (command line)", name.as_deref().unwrap_or("unknown"));
    Actions::new(&database.pool, &who)
}

/// Hints that name commands and options, one for each reason why the library may refuse an action. A hint is appended
/// to the library's own advice.
pub(super) type Hints<'h> = &'h [(ObjectionKind, &'h str)];

/// Converts the library's refusal of an action into a failure, with the matching hint.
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

/// Returns a function for `map_err` that converts an action's error. The closure `database` converts database errors.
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
    let lines: Vec<String> = consequences
        .iter()
        .map(|line| text::shown(line))
        .chain(warnings)
        .collect();
    lines.join("\n")
}

/// The fields that the JSON of every action has.
#[derive(Default, Serialize)]
pub(super) struct Outcome {
    /// Whether the change is in the history.
    recorded: bool,
    /// The items that were not changed.
    skipped: Vec<SkippedItem>,
    /// The id of the job, the database row that tracks the progress of a replay or a drop of dead letters.
    #[serde(skip_serializing_if = "Option::is_none")]
    job: Option<i64>,
}

#[derive(Serialize)]
struct SkippedItem {
    /// A dead letter's id, or an event's position.
    id: i64,
    reason: &'static str,
}

impl From<&Applied> for Outcome {
    fn from(applied: &Applied) -> Self {
        let skipped = applied
            .items
            .iter()
            .filter(|(_, disposition)| *disposition != Disposition::Done);
        let skipped = skipped.map(|(id, disposition)| SkippedItem {
            id: *id,
            reason: disposition.name(),
        });

        Self {
            recorded: applied.is_recorded,
            skipped: skipped.collect(),
            job: applied.job,
        }
    }
}

/// Returns notes on the items that were skipped, each starting with a line break. `count` words a number of items, as
/// in "3 events".
pub(super) fn notes(applied: &Applied, count: impl Fn(u64) -> String) -> String {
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
    if let out_of_turn @ 1.. = applied.count(Disposition::OutOfTurn) {
        let skipped = text::count(
            out_of_turn,
            "dead letter was skipped because it is",
            "dead letters were skipped because they are",
        );
        lines.push(format!(
            "{skipped} out of order: under `gapless`, the earlier versions have to be processed or dropped first; `idem dead \
             list --key KEY` shows their dead letters"
        ));
    }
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

/// Returns a note, starting with a line break, if the change is missing from the history. Otherwise returns "".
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
