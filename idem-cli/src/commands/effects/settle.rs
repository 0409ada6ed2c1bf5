//! `idem effects settle` lets an operator record the outcome of a call to an external API.

mod many;

use idem::failures::{Filter, Letter, State};
use idem::operator::{ObjectionKind, Settlement};
use idem::{Backend, DeadLetters};
use serde::Serialize;

use self::many::RIGHTS;
use super::entry;
use crate::args::SettleArgs;
use crate::commands::action::{self, Outcome, actions, explain, refused};
use crate::commands::shared::confirm;
use crate::database::Database;
use crate::failure::Failure;
use crate::report::Report;

#[derive(Serialize)]
struct Document {
    key: String,
    /// `done`, `not done` or `undone`.
    settled_as: String,
    #[serde(flatten)]
    outcome: Outcome,
}

/// Runs `idem effects settle`, with which an operator records what became of a call to an external API: it happened, it
/// did not, or it was undone. Asks for confirmation unless `--yes` is given.
pub(super) async fn run<DB: Backend>(database: &Database<DB>, args: &SettleArgs) -> Result<Report, Failure> {
    let Some(key) = args.key else {
        return many::run(database, args).await;
    };
    let settlement = match args.outcome.done.clone() {
        Some(result) if args.replace => Settlement::Replace(result),
        Some(result) => Settlement::Done(result),
        None if args.outcome.undone => Settlement::Undone,
        None => Settlement::NotDone,
    };

    // If the library refuses the change, the hint for that kind of refusal is added to its message.
    let show = format!("`idem effects show {key}` shows it");
    let hints = [
        (ObjectionKind::Missing, "`idem effects list` shows the idempotency keys"),
        (ObjectionKind::Doubtful, "to do so, add `--replace`"),
        (ObjectionKind::Changed, &show),
    ];
    let actions = actions(database);
    let explain = explain(database.explain(RIGHTS), &hints);

    // Read the call's record, and check that this outcome is allowed for it.
    let plan = actions.plan_settlement(key).await.map_err(&explain)?;
    plan.check(&settlement)
        .map_err(|objection| refused(&objection, &hints))?;
    if !args.yes {
        let consequences = action::sentences(&plan.consequences(&settlement), &[]);
        let preface = format!("{}\n{consequences}", entry::describe(&plan.entry));
        let question = format!("Settle it as {settlement} in {}?", database.target);
        confirm("settle asks for confirmation", &preface, &question, "settled")?;
    }

    let applied = actions.apply_settlement(&plan, &settlement).await.map_err(&explain)?;
    let mut text = format!("settled {key} as {settlement}{}", action::unrecorded(&applied));

    // Unless the call was undone, say how its message continues. An HTTP request has no dead letter, so for one of
    // those, the plan's own description is enough.
    if settlement != Settlement::Undone && plan.entry.is_for_request {
        text = format!("{text}\n{}", plan.consequences(&settlement).join("\n"));
    } else if settlement != Settlement::Undone {
        // List the effect's dead letters, to tell the user whether they will be replayed. The change is already
        // committed, so if this read fails, print a hint instead of failing the command.
        let letters = Filter::all().ids(plan.letters.iter().map(|letter| letter.id));
        let letters = DeadLetters::new(&database.pool).list(&letters, 10).await;
        let unknown = |_| "`idem dead list` shows whether a dead letter is marked for replay.".to_owned();
        text = format!("{text}\n{}", letters.map_or_else(unknown, |letters| goes_on(&letters)));
    }

    let document = Document {
        key: key.to_string(),
        settled_as: settlement.to_string(),
        outcome: Outcome::from(&applied),
    };
    Report::new(text, &document)
}

/// Says for each dead letter whether it will be replayed. When an operator records an effect's outcome, only the dead
/// letters with the effect's consumer and key are marked for replay, because any other may belong to another message.
fn goes_on(letters: &[Letter]) -> String {
    if letters.is_empty() {
        return "The message's next delivery continues with this outcome. There is no dead letter with its key to \
            replay. An HTTP request continues only when it is repeated."
            .to_owned();
    }
    let lines = letters.iter().map(|Letter { id, state, .. }| match state {
        State::Replay => format!("Dead letter {id} is marked for replay by `idem::DeadLetters::worker`."),
        _ => {
            format!("Dead letter {id} is not marked for replay. If it holds this message, run `idem dead replay {id}`.")
        }
    });
    lines.collect::<Vec<_>>().join("\n")
}
