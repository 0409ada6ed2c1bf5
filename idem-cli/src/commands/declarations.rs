//! `idem accept` accepts changes to handlers, and `idem adopt` names the namespace that owns them.

use std::fmt::Write as _;

use idem::Backend;
use idem::declarations::Records;
use idem::operator::Disposition;
use serde_json::json;

use super::action::{self, actions, explain, unrecorded};
use super::shared::confirm;
use crate::args::{AcceptArgs, AdoptArgs};
use crate::database::Database;
use crate::failure::{Code, Failure};
use crate::report::Report;
use crate::{terminal, text};

const ACCEPT_RIGHTS: &str = "SELECT, INSERT, UPDATE and DELETE on idem_declarations and idem_changes";

const ADOPT_RIGHTS: &str = "SELECT, INSERT, UPDATE and DELETE on idem_declarations, idem_changes, idem_pauses, \
    idem_processes and idem_outbox_blocks, and SELECT on outbox";

/// Runs `idem accept`, which allows a service to start with the named changes to its handlers, although they could make
/// messages run twice. Prints a line for each change.
pub(super) async fn accept<DB: Backend>(database: &Database<DB>, args: &AcceptArgs) -> Result<Report, Failure> {
    let names = if args.changes.is_empty() {
        ask_about_last_refusal(database).await?
    } else {
        args.changes.clone()
    };
    let applied = actions(database).accept(&names).await;
    let applied = applied.map_err(explain(database.explain(ACCEPT_RIGHTS), &[]))?;

    // Read the changes' descriptions, which a service stores when it tries to start with one.
    let records = Records::read(&database.pool).await;
    let records = records.map_err(database.explain(ACCEPT_RIGHTS))?;

    let mut lines = Vec::new();
    let mut changes = Vec::new();
    for (name, (_, disposition)) in names.iter().zip(&applied.items) {
        let change = records.changes.iter().find(|change| change.name == *name);
        let description = change.map_or("", |change| &change.description);
        let is_new = *disposition == Disposition::Done;
        let result = if is_new { "accepted" } else { "was already accepted" };
        let about = if description.is_empty() {
            "no program has tried to start with this change yet"
        } else {
            description
        };
        lines.push(format!("`{name}` {result}: {}", text::shown(about)));
        changes.push(json!({ "name": name, "description": description, "changed": is_new }));
    }

    let document = json!({ "changes": changes, "recorded": applied.is_recorded });
    Report::new(lines.join("\n") + &unrecorded(&applied), &document)
}

/// Shows the changes for which a start was last refused, and returns their names if the user accepts them.
async fn ask_about_last_refusal<DB: Backend>(database: &Database<DB>) -> Result<Vec<String>, Failure> {
    let records = Records::read(&database.pool).await;
    let mut changes = records.map_err(database.explain(ACCEPT_RIGHTS))?.changes;
    changes.retain(|change| change.accepted.is_none());
    let Some(last) = changes.iter().map(|change| change.seen).max() else {
        let failure = Failure::new(Code::No, "no start has been refused here in the last week");
        return Err(failure.remedy("start the program first, or name the change"));
    };
    changes.retain(|change| change.seen == last);

    let mut preface = format!("At {}, a start was refused for:", text::time(&text::rfc3339(last)));
    for change in &changes {
        write!(
            preface,
            "\n\n{}: {}",
            text::shown(&change.name),
            text::shown(&change.description)
        )
        .ok();
    }
    let names: Vec<String> = changes.into_iter().map(|change| change.name).collect();
    if !terminal::can_ask() {
        terminal::note(preface);
        let remedy = format!(
            "run `idem accept {}`; nothing was accepted",
            text::shown(&names.join(" "))
        );
        return Err(
            Failure::usage("without a name, `idem accept` asks for confirmation, but there is no terminal")
                .remedy(remedy),
        );
    }
    let question = format!("Accept that in {}?", database.target);
    confirm("accept asks for confirmation", &preface, &question, "accepted")?;
    Ok(names)
}

/// Runs `idem adopt`, which makes a namespace the owner of the handlers and the outbox in this database. Asks for
/// confirmation unless `--yes` is given.
pub(super) async fn adopt<DB: Backend>(database: &Database<DB>, args: &AdoptArgs) -> Result<Report, Failure> {
    let actions = actions(database);
    let explain = explain(database.explain(ADOPT_RIGHTS), &[]);
    let plan = actions.plan_adoption(&args.namespace, args.from.as_deref()).await;
    let plan = plan.map_err(&explain)?;
    let consequences = action::sentences(&plan.consequences(), &[]);

    // Builds the output for `--json`. `is_recorded` says whether the change was written to the history.
    let document = |is_recorded: bool| {
        json!({
            "dry_run": args.dry_run,
            "namespace": plan.namespace,
            "from": plan.from,
            "handlers": plan.handlers,
            "outbox": plan.has_outbox,
            "locked_out": plan.locked_out,
            "shares_outbox_with": plan.shares_outbox_with,
            "recorded": is_recorded,
        })
    };

    if args.dry_run {
        return Report::new(
            format!("{consequences}\nnothing was changed (--dry-run)"),
            &document(false),
        );
    }

    let mut text = format!("`{}` has adopted them", text::shown(&plan.namespace));
    if args.yes {
        // No prompt will show the consequences, so print them as the result.
        text = consequences;
    } else {
        let question = format!("Change the owner in {}?", database.target);
        confirm("adopt asks for confirmation", &consequences, &question, "changed")?;
    }

    let applied = actions.apply_adoption(&plan).await.map_err(&explain)?;
    Report::new(text + &unrecorded(&applied), &document(applied.is_recorded))
}
