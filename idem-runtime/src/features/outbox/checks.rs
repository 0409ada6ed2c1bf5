//! The doctor's checks of the outbox: they find events that are not being sent, and settings under which events are
//! sent out of order, twice, or although their commit is lost.

use std::time::Duration;

use crate::backend::Backend;
use crate::backend::inspect::{Purpose, Tables};
use crate::backend::tables::{BLOCKS, LEASES, OUTBOX, OUTBOX_TABLES, SENT};
use crate::features::health::thresholds::{LAG, STALL};
use crate::features::outbox::reach::{shared_leases, unrelayed, without_relay};
use crate::features::outbox::status::{RANGES, Status};
use crate::registry::handlers;
use crate::registry::retain::Retain;
use crate::registry::windows::Windows;
use crate::util::finding::{Finding, Severity, counted};
use idem_duration as duration;

/// Warns if a consumer prunes its claims while an event may still arrive again. The consumer may process the event at
/// once, while the relay sends it for the last time at `max_age`, and the broker then redelivers it for a while longer.
pub(crate) fn age(max_age: Duration, windows: &Windows) -> Option<Finding> {
    let limits = handlers().filter_map(|handler| match windows.retain_of(handler.consumer)? {
        Retain::For(retain) => Some((retain.saturating_sub(handler.redelivery?), handler.consumer)),
        Retain::Forever => None,
    });
    let (limit, consumer) = limits.min().filter(|(limit, _)| *limit < max_age)?;
    let limit = duration::write(limit);
    let max_age = duration::write(max_age);
    Some(Finding::warning(
        "outbox-age",
        format!(
            "the relay sends events that are up to {max_age} old, but the handler `{consumer}` keeps claims for only \
             {limit} beyond its redelivery window. An event that is sent again later than that may be applied twice"
        ),
        format!(
            "lower `Relay::max_age` to {limit}; or give the handler a longer `retain`. If it receives none of these \
             events, there is nothing to do"
        ),
    ))
}

/// Returns what to examine the outbox for, or `None` if the database has no outbox. It looks only for the tables named
/// `idem_outbox_*`, because a table called `outbox` may belong to another program.
pub(crate) async fn purpose<DB: Backend>(conn: &mut DB::Connection) -> sqlx::Result<Option<Purpose>> {
    let find = format!("{}; {}", BLOCKS.find(DB::SYNTAX), SENT.find(DB::SYNTAX));
    Ok(DB::query(conn, find).await?.rows.pop().map(|_| Purpose::outbox(false)))
}

/// Checks the outbox on the search path, unless `purpose` is `None`, and then the outboxes of other schemas.
pub(crate) async fn examine<DB: Backend>(
    conn: &mut DB::Connection,
    tables: &Tables,
    purpose: Option<Purpose>,
    findings: &mut Vec<Finding>,
) -> sqlx::Result<()> {
    if let Some(purpose) = purpose {
        examine_own::<DB>(conn, tables, purpose, findings).await?;
    }
    findings.extend(unrelayed(&without_relay::<DB>(conn).await?));
    Ok(())
}

/// Adds the doctor's findings about the outbox: missing tables, unsafe settings, and events that are late or have
/// failed.
async fn examine_own<DB: Backend>(
    conn: &mut DB::Connection,
    tables: &Tables,
    purpose: Purpose,
    findings: &mut Vec<Finding>,
) -> sqlx::Result<()> {
    // A setting that may lose commits is worse with an outbox, so raise the earlier findings about those to errors.
    for finding in findings.iter_mut().filter(|finding| finding.loses_commits) {
        finding.severity = Severity::Error;
        finding.what += "; it may also undo a delivery whose events have already been sent";
    }

    if let Some(missing) = tables.missing_of(OUTBOX_TABLES) {
        findings.push(Finding::error(
            "side-tables",
            format!("{missing} cannot be found, so events cannot be published or relayed"),
            "run `Outbox::migrate`; or `idem migrate --outbox`; or, if the tables exist, give this user access to them",
        ));
    }
    findings.extend(shared_leases::<DB>(conn).await?);

    // Skip the tables that cannot be read. Another finding reports those.
    let is_readable = |name| tables.readable.contains(&name);
    if is_readable(OUTBOX.name) {
        findings.extend(DB::examine_outbox(conn, purpose).await?);
    }

    // Warn about events that have waited too long, and about refused and dead-lettered ones.
    if [OUTBOX.name, BLOCKS.name, LEASES.name].into_iter().all(is_readable) {
        for row in DB::query(conn, Status::select(DB::SYNTAX)).await?.rows {
            let status = Status::read(&*row)?;
            findings.extend(lag(status));
            blocks(status, findings);
        }
    }
    Ok(())
}

/// Warns if the oldest due event has waited too long, with or without a relay for its key.
fn lag(status: Status) -> Option<Finding> {
    let oldest = status.oldest?;
    let waited = duration::write(Duration::from_mins(oldest.as_secs() / 60));
    if status.ranges_without_owner > 0 && oldest > STALL {
        return Some(Finding::warning(
            "outbox-owner",
            format!(
                "an event has been due for {waited} and is still not sent, and {} of the {RANGES} ranges of ordering \
                 keys in the outbox have no relay",
                status.ranges_without_owner
            ),
            "run `Outbox::relay` in one of your programs; or, if one is running, check its errors",
        ));
    }

    if oldest <= LAG {
        return None;
    }
    Some(Finding::warning(
        "outbox-lag",
        format!(
            "an event has been due for {waited} and is still not sent, although relays are running. Once it is older \
             than their `max_age`, it becomes a dead letter"
        ),
        "find it with `idem outbox list`; if no earlier event blocks its ordering key, check the broker and the \
         relays' errors, or run more relays",
    ))
}

/// Warns about dead-lettered and refused events.
fn blocks(status: Status, findings: &mut Vec<Finding>) {
    let held = format!(
        "refused and dead-lettered events block {}",
        counted(status.held_keys, "key")
    );
    if status.dead > 0 {
        findings.push(Finding::warning(
            "outbox-dead",
            format!(
                "the outbox has {}, which no relay will retry; {held}",
                counted(status.dead, "dead letter")
            ),
            "see the errors with `idem outbox list --state dead`, fix them, and run `idem outbox retry --state dead`; \
             or drop the events with `idem outbox drop --state dead`",
        ));
    }

    if status.refused > 0 {
        findings.push(Finding::warning(
            "outbox-refused",
            format!(
                "the outbox has {} that could not be sent because the broker refused or was unavailable; {held}",
                counted(status.refused, "event")
            ),
            "fix what `idem outbox list --state refused` shows, and wait for the next attempt or run `idem outbox retry --state refused`",
        ));
    }
}
