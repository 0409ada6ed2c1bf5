//! Lets a schedule whose cron expression was edited continue from the last tick of its previous expression.
//!
//! Each expression has its own row, because replicas with the old and the new one run side by side during a deploy.
//!
//! That row is in `idem_leases`, and has the last tick and the time when a process last ran the expression. A tick
//! advances the row and adds its message in one transaction.

use std::time::{Duration, SystemTime};

use idem::internal::{Expression, Ticks};

use crate::service::schedule::times::Times;

/// The longest sleep before a schedule reads the database's clock again. A longer one could oversleep, because timers
/// are late after a machine was suspended.
pub(super) const LONGEST_SLEEP: Duration = Duration::from_mins(1);

/// How long a deploy is assumed to have taken, if the previous release did not store when it last ran the schedule.
const DEPLOY: Duration = Duration::from_mins(5);

/// During a rolling deploy that changes a cron expression, how long an old replica gets to send a tick of the old
/// expression, before a new replica marks that tick as skipped.
const HEAD_START: Duration = Duration::from_secs(10);

/// Returns the time after which the ticks of `cron` still have to be sent. Normally that is its own last tick. If a
/// deploy has just added or restored the expression, it is the time up to which the previous expression ran. `current`
/// has all cron expressions that this service has for the same message type.
pub(super) fn last_tick(ticks: &Ticks, cron: &str, current: &[String]) -> SystemTime {
    let own = ticks.expressions.iter().find(|stored| stored.cron == cron);
    // Find the stored cron expression that was active most recently. Ignore rows with a time in the future, which were
    // written under a wrong clock.
    let latest = parsed(ticks)
        .filter(|(stored, _)| active_at(stored) <= ticks.now + LONGEST_SLEEP)
        .max_by_key(|(stored, _)| active_at(stored));

    // Without any usable row, continue from this expression's own last tick, or start now.
    let Some((latest, times)) = latest else {
        return own.map_or(ticks.now, |own| own.last);
    };

    // The expression is new, so it takes over where the most recent one stopped.
    let Some(own) = own else {
        return covered_until(latest, &times, ticks.now);
    };

    // The expression has run before. It has been restored if one that we no longer have was active clearly later. The
    // margin allows for a running schedule noting its activity only every `LONGEST_SLEEP`.
    let was_replaced = !current.contains(&latest.cron) && active_at(latest) > active_at(own) + 2 * LONGEST_SLEEP;
    if was_replaced {
        own.last.max(covered_until(latest, &times, ticks.now))
    } else {
        own.last
    }
}

/// Returns the cron expressions that this message type no longer has, each with its latest tick that nobody sent. The
/// caller marks these ticks as skipped. Otherwise, if the deploy is rolled back, the earlier release would send them as
/// missed ticks.
pub(super) fn obsolete_ticks<'t>(ticks: &'t Ticks, current: &[String]) -> Vec<(&'t str, SystemTime)> {
    let mut obsolete = Vec::new();
    for (stored, times) in parsed(ticks).filter(|(stored, _)| !current.contains(&stored.cron)) {
        if let Ok(Some(tick)) = times.due(stored.last, ticks.now - HEAD_START)
            && let Ok(tick) = tick.try_into()
        {
            obsolete.push((stored.cron.as_str(), tick));
        }
    }
    obsolete
}

/// Parses the stored expressions, and skips those that do not parse. Such rows belong to another type whose name begins
/// with this type and a space.
fn parsed(ticks: &Ticks) -> impl Iterator<Item = (&Expression, Times)> {
    let expressions = ticks.expressions.iter();
    expressions.filter_map(|stored| Some((stored, Times::parse(&stored.cron).ok()?)))
}

fn active_at(stored: &Expression) -> SystemTime {
    stored.last.max(stored.seen)
}

/// Returns the time up to which some process ran this expression without missing a tick.
fn covered_until(stored: &Expression, times: &Times, now: SystemTime) -> SystemTime {
    let mut until = if stored.seen < stored.last {
        now - DEPLOY
    } else {
        stored.seen
    };
    if let Ok(next) = times.next(stored.last) {
        until = until.min(next - Duration::from_secs(1));
    }
    until.max(stored.last)
}
