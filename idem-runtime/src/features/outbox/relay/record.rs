//! Records the outcome of each send: it deletes confirmed events, and writes a block (a row of `idem_outbox_blocks`)
//! for each event that has to wait.
//!
//! Any relay to which the broker has confirmed an event may delete it, but only the relay that leases the event's key
//! may change its blocks. That relay's reads skip blocked events, so it would miss a change that another relay made.

use std::collections::BTreeMap;

use crate::backend::Backend;
use crate::backend::events::CONTENT;
use crate::backend::statement::{Statement, Values};
use crate::backend::syntax::{one_of, or_null};
use crate::error::Error;
use crate::features::outbox::queries::{PAGE, by_index, millis};
use crate::features::outbox::relay::lanes::Lanes;
use crate::features::outbox::relay::ranges::{Ranges, range_of};
use crate::features::outbox::relay::read::{Lag, Reader};
use crate::features::outbox::relay::send::{Fate, QueuedEvent};
use crate::features::outbox::relay::settings::Settings;

type EndedEvent = (QueuedEvent, Fate);

/// Writes the outcomes of the finished sends to the database, and returns how many events the broker confirmed. The
/// call can be repeated after an error.
pub(super) async fn record<DB: Backend>(
    ranges: &mut Ranges<'_, DB>,
    reader: &mut Reader<'_, DB>,
    lanes: &mut Lanes<'_>,
) -> Result<u64, Error> {
    let connection = reader.connection;
    let settings = reader.settings;

    // Record only the events that have ended so far. More are appended while the statements run.
    let ended_count = lanes.ended.len();

    // Build the statements that delete the confirmed events from the outbox.
    let confirmed = lanes.ended.iter().filter(|(_, fate)| matches!(fate, Fate::Confirmed));
    let confirmed: Vec<&QueuedEvent> = confirmed.map(|(queued, _)| queued).collect();
    let removals = confirmed.chunks(PAGE).map(|page| remove::<DB>(settings, page));
    let sent = confirmed.len() as u64;
    let removal = removals.collect::<Vec<_>>().join("; ");

    // Collect the events whose row in `idem_outbox_blocks` has to change: those that had one, and those that were not
    // confirmed. Group them by their range of keys, because each range has its own lease.
    let mut changes: BTreeMap<i64, Vec<&EndedEvent>> = BTreeMap::new();
    for ended @ (queued, fate) in &lanes.ended {
        if queued.is_blocked || !matches!(fate, Fate::Confirmed) {
            reader.newest_blocked = reader.newest_blocked.max(queued.event.published_at);
            changes.entry(range_of(queued.key_hash)).or_default().push(ended);
        }
    }

    // Build each range's statements, unless this relay has lost its lease.
    let changes = changes.into_values().filter_map(|ended| {
        let key_hash = ended.first()?.0.key_hash;
        let ours = ranges.lease_of(key_hash)?;
        Some((key_hash, change_blocks::<DB>(settings, &ours, &ended)))
    });
    let changes: Vec<(i64, Statement)> = changes.collect();

    // Delete the confirmed events first, and only then their rows in `idem_outbox_blocks`. In the other order, an event
    // could be read and sent again in between.
    if sent > 0 {
        let removal = by_index::<DB>(&removal);
        lanes.during(connection.execute("delete events", &removal)).await?;
    }

    // The statements end by selecting 1 if the lease is still this relay's. Otherwise they have changed nothing.
    for (key_hash, statements) in changes {
        let changing = connection.select("change blocks", statements, |row| row.number(0));
        let is_ours = lanes.during(changing).await?;
        if is_ours.last() != Some(&1) {
            ranges.lose(key_hash);
        }
    }

    // The table is up to date. Now remove the recorded events from memory, and update their keys.
    let later = lanes.ended.split_off(ended_count);
    for (queued, fate) in std::mem::replace(&mut lanes.ended, later) {
        // A deleted event was never entered in memory, and another event may have its position by now.
        if !matches!(fate, Fate::Gone) {
            lanes.forget(queued.position);
        }

        // The failure stopped the key in memory until it was recorded. From now on, the table decides whether it waits.
        let has_failed = matches!(fate, Fate::Failed { .. });
        if has_failed && queued.is_in_lane() {
            lanes.stopped.remove(&queued.key_hash);
        }

        // Compare whether the event held up its key's later events until now, and whether it still does.
        let has_held = queued.holds && (queued.is_blocked || has_failed);
        if holds(settings, &queued, &fate) {
            // The key's later events have to wait, so there is nothing to read for it.
            reader.lagging.remove(&queued.key_hash);
        } else if has_held {
            // This event no longer holds up its key, but the main read has skipped the key's later events meanwhile.
            // Give the key its own cursor, so that it catches up.
            let cursor = queued.floor;
            let retried_at = queued.retried_at;
            reader.lagging.insert(queued.key_hash, Lag { cursor, retried_at });
        }
    }
    Ok(sent)
}

/// Returns statements that delete confirmed events, and copy them to `idem_outbox_sent` if `keep_sent` is set. They
/// match both position and id, because a server that lost commits hands out the same positions again.
fn remove<DB: Backend>(settings: &Settings, confirmed: &[&QueuedEvent]) -> String {
    let positions = one_of("position", confirmed.iter().map(|queued| queued.position));
    let ids = confirmed.iter().map(|queued| DB::SYNTAX.literal(queued.event.id()));
    let events = format!("{positions} AND {}", one_of("id", ids));
    let delete = (DB::OUTBOX.delete)("outbox", &events);
    if settings.keep_sent.is_none() {
        return delete;
    }
    format!(
        "INSERT INTO idem_outbox_sent ({CONTENT}, sent_at) SELECT {CONTENT}, {} FROM outbox WHERE {events} \
         ORDER BY position; {delete}",
        DB::SYNTAX.now
    )
}

/// Returns statements that replace these events' rows in `idem_outbox_blocks`. All their keys are covered by the one
/// lease that `ours` selects. The last row of the result is 1 if this relay still holds that lease. The first statement
/// locks the lease, so no other relay can take it over and read before the changes are committed.
fn change_blocks<DB: Backend>(settings: &Settings, ours: &str, ended: &[&EndedEvent]) -> Statement {
    let mut values = Values::default();
    let lease = format!("FROM idem_leases WHERE {ours}");
    let mut statements = vec![format!("SELECT 0 {lease} {}", DB::SYNTAX.for_update)];

    // Delete the events' old rows. Every change selects from the lease, so it does nothing if the lease is lost.
    for page in ended.chunks(PAGE) {
        let positions = one_of("position", page.iter().map(|(queued, _)| queued.position));
        let blocks = format!("{positions} AND EXISTS (SELECT 1 {lease})");
        statements.push((DB::OUTBOX.delete)("idem_outbox_blocks", &blocks));
    }

    // Insert a new row for each event that stays in the outbox. One without a due time is a dead letter.
    for (queued, fate) in ended {
        let (due_at, error) = match fate {
            Fate::Confirmed | Fate::Gone => continue,
            Fate::Later(time) => (Some(time.to_string()), None),
            Fate::Failed { error, pause } => {
                let due_at = pause.map(|pause| format!("{} + {}", DB::SYNTAX.now, millis(pause)));
                (due_at, Some(error.as_str()))
            }
        };

        // The column `holds` names the key whose later events have to wait for this one.
        let held_key = if holds(settings, queued, fate) {
            Some(queued.key_hash)
        } else {
            None
        };
        statements.push(format!(
            "INSERT INTO idem_outbox_blocks (position, key_hash, holds, follows, attempts, due_at, retried_at, error) \
             SELECT {}, {}, {}, {}, {}, {}, {}, {} {lease}",
            queued.position,
            queued.key_hash,
            or_null(held_key),
            queued.floor,
            queued.attempts,
            or_null(due_at),
            queued.retried_at,
            values.text(error),
        ));
    }
    statements.push(format!("SELECT count(*) {lease}"));
    values.statement(statements.join("; "))
}

/// Whether the later events of this event's key have to wait for it, given the outcome of sending it.
fn holds(settings: &Settings, queued: &QueuedEvent, fate: &Fate) -> bool {
    match fate {
        Fate::Failed { pause: Some(_), .. } => queued.holds,
        Fate::Failed { pause: None, .. } => queued.holds && !settings.going_on.contains(queued.event.topic()),
        Fate::Confirmed | Fate::Gone | Fate::Later(_) => false,
    }
}
