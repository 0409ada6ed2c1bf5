//! Writes down what became of events.
//!
//! Whoever has a confirm may delete the event. Blocks are fenced: the owner of a key relies on hearing of each change,
//! since its reads pass over whatever is blocked.

use std::collections::BTreeMap;

use crate::backend::Backend;
use crate::backend::data;
use crate::backend::events::CONTENT;
use crate::backend::syntax::{one_of, or_null};
use crate::error::Error;
use crate::outbox::queries::{PAGE, by_index, millis};
use crate::outbox::relay::lanes::Lanes;
use crate::outbox::relay::ranges::{Ranges, range_of};
use crate::outbox::relay::read::{Lag, Reader};
use crate::outbox::relay::send::{Fate, Queued};
use crate::outbox::relay::settings::Settings;

type Ended = (Queued, Fate);

/// Records the events that have ended, and returns how many were confirmed. The call can be repeated after an error.
pub(super) async fn record<DB: Backend>(
    ranges: &mut Ranges<'_, DB>,
    reader: &mut Reader<'_, DB>,
    lanes: &mut Lanes<'_>,
) -> Result<u64, Error> {
    let (session, settings) = (reader.session, reader.settings);
    // More events end while the statements run.
    let count = lanes.ended.len();
    let confirmed = lanes.ended.iter().filter(|(_, fate)| matches!(fate, Fate::Confirmed));
    let confirmed: Vec<&Queued> = confirmed.map(|(queued, _)| queued).collect();
    let removals = confirmed.chunks(PAGE).map(|page| remove::<DB>(settings, page));
    let (sent, removal) = (confirmed.len() as u64, removals.collect::<Vec<_>>().join("; "));
    let mut changes: BTreeMap<i64, Vec<&Ended>> = BTreeMap::new();
    for ended @ (queued, fate) in &lanes.ended {
        if queued.is_blocked || !matches!(fate, Fate::Confirmed) {
            reader.newest_blocked = reader.newest_blocked.max(queued.event.published_at);
            changes.entry(range_of(queued.key_hash)).or_default().push(ended);
        }
    }
    let changes = changes.into_values().filter_map(|ended| {
        let key_hash = ended.first()?.0.key_hash;
        let ours = ranges.lease_of(key_hash)?;
        Some((key_hash, change_blocks::<DB>(settings, &ours, &ended)))
    });
    let changes: Vec<(i64, String)> = changes.collect();

    // Delete an event before its block. Otherwise the event would be read again.
    if sent > 0 {
        let removal = by_index::<DB>(&removal);
        lanes.during(session.execute("delete events", &removal)).await?;
    }
    for (key_hash, statements) in changes {
        let changing = session.select("change blocks", &statements, |row| row.number(0));
        let is_ours = lanes.during(changing).await?;
        if is_ours.last() != Some(&1) {
            ranges.lose(key_hash);
        }
    }

    let later = lanes.ended.split_off(count);
    for (queued, fate) in std::mem::replace(&mut lanes.ended, later) {
        if !matches!(fate, Fate::Gone) {
            lanes.forget(queued.position);
        }
        let has_failed = matches!(fate, Fate::Failed { .. });
        if has_failed && queued.is_in_lane() {
            lanes.stopped.remove(&queued.key_hash);
        }
        let has_held = queued.holds && (queued.is_blocked || has_failed);
        if holds(settings, &queued, &fate) {
            reader.lagging.remove(&queued.key_hash);
        } else if has_held {
            // Reads have passed over the events behind this event.
            let (cursor, retried_at) = (queued.floor, queued.retried_at);
            reader.lagging.insert(queued.key_hash, Lag { cursor, retried_at });
        }
    }
    Ok(sent)
}

/// Deletes confirmed events by position and by id, because a server that has lost commits hands out their positions
/// again.
fn remove<DB: Backend>(settings: &Settings, confirmed: &[&Queued]) -> String {
    let positions = one_of("position", confirmed.iter().map(|queued| queued.position));
    let ids = confirmed.iter().map(|queued| DB::SYNTAX.text(queued.event.id()));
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

/// Statements for the events of one lease. Their last row says whether the lease is still held. The first statement
/// locks the lease, so nobody takes it over and reads before these changes are committed.
fn change_blocks<DB: Backend>(settings: &Settings, ours: &str, ended: &[&Ended]) -> String {
    let lease = format!("FROM idem_leases WHERE {ours}");
    let mut statements = vec![format!("SELECT 0 {lease} {}", DB::SYNTAX.for_update)];
    for page in ended.chunks(PAGE) {
        let positions = one_of("position", page.iter().map(|(queued, _)| queued.position));
        let blocks = format!("{positions} AND EXISTS (SELECT 1 {lease})");
        statements.push((DB::OUTBOX.delete)("idem_outbox_blocks", &blocks));
    }
    for (queued, fate) in ended {
        let (due_at, error) = match fate {
            Fate::Confirmed | Fate::Gone => continue,
            Fate::Later(time) => (Some(time.to_string()), None),
            Fate::Failed { error, pause } => {
                let due_at = pause.map(|pause| format!("{} + {}", DB::SYNTAX.now, millis(pause)));
                (due_at, Some(error.as_str()))
            }
        };
        statements.push(format!(
            "INSERT INTO idem_outbox_blocks (position, key_hash, holds, follows, attempts, due_at, retried_at, error) \
             SELECT {}, {}, {}, {}, {}, {}, {}, {} {lease}",
            queued.position,
            queued.key_hash,
            or_null(holds(settings, queued, fate).then_some(queued.key_hash)),
            queued.floor,
            queued.attempts,
            or_null(due_at),
            queued.retried_at,
            data::text_or_null(error),
        ));
    }
    statements.push(format!("SELECT count(*) {lease}"));
    statements.join("; ")
}

/// Whether the event's key has to wait for it from now on.
fn holds(settings: &Settings, queued: &Queued, fate: &Fate) -> bool {
    match fate {
        Fate::Failed { pause: Some(_), .. } => queued.holds,
        Fate::Failed { pause: None, .. } => queued.holds && !settings.going_on.contains(queued.event.topic()),
        Fate::Confirmed | Fate::Gone | Fate::Later(_) => false,
    }
}
