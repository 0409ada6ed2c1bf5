//! `idem outbox` checks its arguments and runs an action on events.

mod change;
mod events;
mod read;

use idem::Backend;
use idem::operator::{EventAction, ObjectionKind};

use crate::args::OutboxAction;
use crate::commands::action::refused;
use crate::commands::shared::not_as_json;
use crate::database::Database;
use crate::failure::Failure;
use crate::report::Report;

use events::Events;

/// Finds the mistakes in the arguments of `idem outbox` that can be found without a database.
pub(super) fn check(action: &OutboxAction, is_json: bool) -> Result<(), Failure> {
    // Check the options of `show`. The remaining checks only concern commands that change events.
    let (verb, change, args) = match action {
        OutboxAction::Show {
            position,
            sent,
            payload: true,
        } if is_json => return Err(not_as_json(&read::show_command(*position, *sent))),
        OutboxAction::Retry(args) => ("retry", EventAction::Retry, args),
        OutboxAction::Drop(args) => ("drop", EventAction::Drop, &args.change),
        OutboxAction::Resend(args) => ("resend", EventAction::Resend, &args.change),
        OutboxAction::Status | OutboxAction::List { .. } | OutboxAction::Show { .. } => return Ok(()),
    };

    if args.filter.is_empty() && !args.all {
        return Err(Failure::usage(format!("no events were selected to {verb}"))
            .remedy("name their positions, or add a filter such as --topic or --state, or `--all`"));
    }

    // Refuse a `--state` to which the action does not apply. The hint is added to the library's own advice.
    let hint = match change {
        EventAction::Resend => "write `--state sent`",
        _ => "write `--state dead`",
    };

    let checked = change.check(args.filter.state.map(Into::into));
    checked.map_err(|objection| refused(&objection, &[(ObjectionKind::Invalid, hint)]))
}

/// Runs a subcommand of `idem outbox`.
pub(super) async fn run<DB: Backend>(database: &Database<DB>, action: OutboxAction) -> Result<Report, Failure> {
    // Name the privileges that the subcommand needs, for the hint after a "permission denied".
    let rights = match action {
        OutboxAction::Status | OutboxAction::List { .. } | OutboxAction::Show { .. } => {
            "SELECT on outbox, idem_outbox_blocks, idem_outbox_sent and idem_leases"
        }
        OutboxAction::Retry(_) => "SELECT on outbox, and SELECT and UPDATE on idem_outbox_blocks",
        OutboxAction::Drop(_) => {
            "SELECT and DELETE on outbox and idem_outbox_sent, and SELECT and UPDATE on idem_outbox_blocks"
        }
        OutboxAction::Resend(_) => {
            "SELECT on idem_outbox_sent (MySQL: also DELETE, and SELECT on idem_outbox_gates), and SELECT and INSERT on outbox"
        }
    };

    let events = Events::open(idem::Outbox::new(&database.pool), database, rights).await?;
    match action {
        OutboxAction::Status => read::status(&events).await,
        OutboxAction::List { limit, after, filter } => read::list(&events, &filter, after, limit).await,
        OutboxAction::Show {
            position,
            sent,
            payload,
        } => read::show(&events, position, sent, payload).await,
        // The last argument skips the confirmation, which a retry never needs.
        OutboxAction::Retry(args) => change::run(&events, EventAction::Retry, &args, true).await,
        OutboxAction::Drop(args) => change::run(&events, EventAction::Drop, &args.change, args.yes).await,
        OutboxAction::Resend(args) => change::run(&events, EventAction::Resend, &args.change, args.yes).await,
    }
}
