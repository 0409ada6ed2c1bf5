//! `idem dead` checks its arguments and runs an action on dead letters.

mod discard;
mod jobs;
mod letters;
mod list;
mod replay;
mod show;

use idem::Backend;
use idem::operator::{LetterAction, ObjectionKind};

use crate::args::DeadAction;
use crate::commands::action::refused;
use crate::commands::shared::not_as_json;
use crate::database::Database;
use crate::failure::Failure;
use crate::report::Report;

use letters::Letters;

pub(super) use letters::expired;

/// Finds the mistakes in the arguments of `idem dead` that can be found without a database.
pub(super) fn check(action: &DeadAction, is_json: bool) -> Result<(), Failure> {
    // Check the options of `show` and `replay`. The remaining checks only concern commands that change dead letters.
    let (verb, planned, change) = match action {
        DeadAction::Show(args) if args.payload && is_json => {
            return Err(not_as_json(&format!("idem dead show {}", args.id)));
        }
        DeadAction::Replay(args) if args.payload.is_some() && args.change.filter.ids.len() != 1 => {
            return Err(Failure::usage("--payload corrects a single dead letter")
                .remedy("name exactly one id; `idem dead list` shows the ids"));
        }
        DeadAction::Replay(args) => ("replay", LetterAction::Replay(args.rate), &args.change),
        DeadAction::Drop(args) => ("drop", LetterAction::Drop, &args.change),
        DeadAction::Archive(args) => ("archive", LetterAction::Archive, &args.change),
        _ => return Ok(()),
    };

    if change.filter.is_empty() && !change.all {
        return Err(Failure::usage(format!("no dead letters were selected to {verb}"))
            .remedy("name their ids, or add a filter such as --group or --handler, or `--all`"));
    }

    // Refuse a `--state` to which the action does not apply. The hint is added to the library's own advice.
    let hints = [(ObjectionKind::Invalid, "`idem dead list --state archived` lists them")];
    let checked = planned.check(change.filter.state.map(Into::into));
    checked.map_err(|objection| refused(&objection, &hints))
}

/// Runs a subcommand of `idem dead`.
pub(super) async fn run<DB: Backend>(database: &Database<DB>, action: DeadAction) -> Result<Report, Failure> {
    // Name the privileges that the subcommand needs, for the hint after a "permission denied".
    let rights = match action {
        DeadAction::List { .. } | DeadAction::Groups(_) => "SELECT on idem_dead_letters",
        DeadAction::Show(_) => "SELECT on idem_dead_letters, idem_effects and processed_messages",
        DeadAction::Replay(_) => "SELECT and UPDATE on idem_dead_letters",
        DeadAction::Archive(_) => "SELECT and UPDATE on idem_dead_letters and processed_messages",
        DeadAction::Jobs { .. } => "SELECT on idem_dead_letters, idem_jobs and idem_job_letters",
        DeadAction::Stop { .. } => "SELECT and UPDATE on idem_dead_letters, idem_jobs and idem_job_letters",
        DeadAction::Continue { .. } => {
            "SELECT and UPDATE on idem_jobs and idem_job_letters, and the privileges that the job's original command \
             needs"
        }
        DeadAction::Drop(_) => {
            "SELECT, UPDATE and DELETE on idem_dead_letters, and SELECT and UPDATE on processed_messages"
        }
    };

    let letters = Letters::open(idem::DeadLetters::new(&database.pool), database, rights).await?;
    match action {
        DeadAction::List { limit, after, filter } => list::run(&letters, &filter, after, limit).await,
        DeadAction::Groups(filter) => list::groups(&letters, &filter).await,
        DeadAction::Show(args) => show::run(&letters, &args).await,
        DeadAction::Replay(args) => replay::run(&letters, &args).await,
        DeadAction::Drop(args) => discard::run(&letters, &args, LetterAction::Drop).await,
        DeadAction::Archive(args) => discard::run(&letters, &args, LetterAction::Archive).await,
        DeadAction::Jobs { job } => jobs::list(&letters, job).await,
        DeadAction::Stop { job } => jobs::stop(&letters, job).await,
        DeadAction::Continue { job } => jobs::resume(&letters, job).await,
    }
}
