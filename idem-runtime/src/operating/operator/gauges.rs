//! Sets the gauges for problems that only the tables show, such as calls to other systems whose outcome is still open,
//! and overdue inbox messages.

use sqlx::Pool;

use crate::backend::Backend;
use crate::error::Error;
use crate::features::dead_letters::table::DeadLetters;
use crate::features::effects::{Ledger, Status};
use crate::features::inbox::{Filter, Group, State};
use crate::features::replicas::Replicas;
use crate::operating::operator::actions::Actions;
use crate::operating::operator::actions::jobs::entry::JobState;
use crate::telemetry::catalog::{EFFECTS_UNSETTLED, INBOX_MESSAGES, INBOX_OVERDUE, REPLICA_PROBLEMS};
use crate::telemetry::shares::{Combine, PoolGauges};

/// Reads the tables, and sets every series of these gauges, including those whose value is zero.
///
/// # Errors
///
/// If the database fails.
pub async fn measure<DB: Backend>(pool: &Pool<DB>) -> Result<(), Error> {
    let gauges = PoolGauges::of(pool);
    let value = |count: u64| u32::try_from(count).unwrap_or(u32::MAX);

    // Count the external calls that need an operator, by status.
    let effects = Ledger::new(pool).needing_attention().await?;
    for (status, name) in [
        (Status::Unanswered, "unanswered"),
        (Status::Uncertain, "uncertain"),
        (Status::TooOld, "too_old"),
        (Status::Stranded, "stranded"),
    ] {
        let count = effects
            .iter()
            .filter(|group| group.0 == status)
            .map(|group| group.1)
            .sum();
        gauges.set(&EFFECTS_UNSETTLED.series(&[name]), Combine::Sum, value(count));
    }

    // Find how long the inbox's most overdue message has waited, leaving out those that a pause or a rate explains.
    let inbox = Filter::all()
        .reading_at_most(Filter::OVERVIEW_ROWS)
        .groups(pool)
        .await?;
    let replicas = Replicas::read(pool).await?;
    let is_due = |group: &&Group| matches!(group.state, State::Ready | State::Outage) && !replicas.pauses_group(group);
    let late = inbox.iter().filter(is_due).filter(|group| !replicas.paces_group(group));
    let overdue = late.map(|group| group.overdue).max();
    gauges.set(
        &INBOX_OVERDUE.series(&[]),
        Combine::Highest,
        overdue.unwrap_or_default(),
    );

    // Count the work that no process is doing: messages without a handler, interrupted jobs, consumers without a
    // process, and processes that have stopped reporting.
    let letters = DeadLetters::new(pool).backlog(10_000).await?;
    let jobs = Actions::new(pool, "").open_jobs().await?;
    let interrupted = jobs.iter().filter(|job| job.state == JobState::Interrupted);
    let unhandled = replicas.unhandled(&inbox, &letters);
    let absent = replicas
        .consumers(&[])
        .into_iter()
        .filter(|consumer| consumer.processes == 0);
    let silent = replicas.processes.iter().filter(|process| process.is_missed());
    let parts = replicas.live().flat_map(|process| &process.report.parts);
    let named = parts.filter_map(|part| part.wait.as_ref()?.attention.as_ref());
    for (kind, count) in [
        ("handler", named.count() as u64),
        ("unhandled", unhandled.iter().map(|group| group.messages).sum()),
        ("interrupted_job", interrupted.count() as u64),
        ("no_process", absent.count() as u64),
        ("silent_process", silent.count() as u64),
    ] {
        gauges.set(&REPLICA_PROBLEMS.series(&[kind]), Combine::Sum, value(count));
    }
    // If the bounded read above missed rows, count the whole inbox. Do this last, so that the gauges above are still
    // set if the count fails or takes too long.
    let inbox = if inbox.iter().any(|group| group.may_be_more) {
        Filter::all().groups(pool).await?
    } else {
        inbox
    };
    for state in State::ALL {
        let count = inbox
            .iter()
            .filter(|group| group.state == *state)
            .map(|group| group.messages)
            .sum();
        gauges.set(&INBOX_MESSAGES.series(&[state.name()]), Combine::Sum, value(count));
    }
    Ok(())
}
