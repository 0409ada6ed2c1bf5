//! Writes down what became of events.
//!
//! Whoever has a confirm may delete the event. Blocks are fenced: the owner of a key relies on hearing of each change,
//! since its reads pass over whatever is blocked.

use std::collections::BTreeMap;

use crate::database::dialect::Backend;
use crate::database::events::CONTENT;
use crate::database::portable::{one_of, or_null};
use crate::database::which::Kind;
use crate::error::Error;
use crate::outbox::relay::horizon::by_index;
use crate::outbox::relay::lanes::Lanes;
use crate::outbox::relay::ranges::{Ranges, range_of};
use crate::outbox::relay::read::{Lag, Reader};
use crate::outbox::relay::send::{Fate, Queued};
use crate::outbox::relay::settings::{Settings, millis};
use crate::outbox::table::{Outbox, PAGE, delete};

type Ended = (Queued, Fate);

/// Records the events that have ended, and returns how many were confirmed. After an error, it can be repeated.
pub(super) async fn record<DB: Backend>(
    outbox: &Outbox<DB>,
    settings: &Settings,
    ranges: &mut Ranges<'_, DB>,
    reader: &mut Reader<'_, DB>,
    lanes: &mut Lanes<'_>,
) -> Result<u64, Error> {
    // More events end while the statements run.
    let count = lanes.ended.len();
    let confirmed = lanes.ended.iter().filter(|(_, fate)| matches!(fate, Fate::Confirmed));
    let confirmed: Vec<&Queued> = confirmed.map(|(queued, _)| queued).collect();
    let removals = confirmed.chunks(PAGE).map(|page| remove(DB::KIND, settings, page));
    let (sent, removal) = (confirmed.len() as u64, removals.collect::<Vec<_>>().join("; "));
    let mut changes: BTreeMap<i64, Vec<&Ended>> = BTreeMap::new();
    for ended @ (queued, fate) in &lanes.ended {
        if queued.is_blocked || !matches!(fate, Fate::Confirmed) {
            changes.entry(range_of(queued.key_hash)).or_default().push(ended);
        }
    }
    let changes = changes.into_values().filter_map(|ended| {
        let key_hash = ended.first()?.0.key_hash;
        let lease = ranges.lease_of(key_hash)?;
        Some((key_hash, change_blocks(DB::KIND, settings, &lease.ours, &ended)))
    });
    let changes: Vec<(i64, String)> = changes.collect();

    // The event goes before its block, or it would be read again.
    if sent > 0 {
        lanes
            .during(outbox.select(&by_index(DB::KIND, &removal), |_| Ok(())))
            .await?;
    }
    for (key_hash, statements) in changes {
        let is_ours = lanes.during(outbox.select(&statements, |row| row.number(0))).await?;
        if is_ours.last() != Some(&1) {
            ranges.lose(key_hash);
        }
    }

    for (queued, fate) in lanes.ended.drain(..count) {
        lanes.known.remove(&queued.position);
        let has_failed = matches!(fate, Fate::Failed { .. });
        if has_failed && !queued.is_blocked {
            lanes.stopped.remove(&queued.key_hash);
        }
        let has_held = queued.holds && (queued.is_blocked || has_failed);
        if holds(settings, &queued, &fate) {
            reader.lagging.remove(&queued.key_hash);
        } else if has_held {
            // Reads have passed over the events behind it.
            let (cursor, retried_at) = (queued.floor, queued.retried_at);
            reader.lagging.insert(queued.key_hash, Lag { cursor, retried_at });
        }
    }
    Ok(sent)
}

/// By id as well: a server that has lost commits hands out their positions again.
fn remove(sql: Kind, settings: &Settings, confirmed: &[&Queued]) -> String {
    let positions = one_of("position", confirmed.iter().map(|queued| queued.position));
    let ids = confirmed.iter().map(|queued| sql.text(queued.event.id()));
    let events = format!("{positions} AND {}", one_of("id", ids));
    let delete = delete(sql, "outbox", &events);
    if settings.keep_sent.is_none() {
        return delete;
    }
    format!(
        "INSERT INTO idem_outbox_sent ({CONTENT}, sent_at) SELECT {CONTENT}, {} FROM outbox WHERE {events} \
         ORDER BY position; {delete}",
        sql.now()
    )
}

/// Statements for the events of one lease, whose last row says whether that is still held. The first locks the lease, so
/// nobody takes it over and reads before these changes are committed.
fn change_blocks(sql: Kind, settings: &Settings, ours: &str, ended: &[&Ended]) -> String {
    let lease = format!("FROM idem_leases WHERE {ours}");
    let mut statements = vec![format!("SELECT 0 {lease} {}", sql.for_update())];
    for page in ended.chunks(PAGE) {
        let positions = one_of("position", page.iter().map(|(queued, _)| queued.position));
        let blocks = format!("{positions} AND EXISTS (SELECT 1 {lease})");
        statements.push(delete(sql, "idem_outbox_blocks", &blocks));
    }
    for (queued, fate) in ended {
        let (due_at, error) = match fate {
            Fate::Confirmed | Fate::Gone => continue,
            Fate::Later(time) => (Some(time.to_string()), None),
            Fate::Failed { error, pause } => {
                let due_at = pause.map(|pause| format!("{} + {}", sql.now(), millis(pause)));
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
            sql.text_or_null(error),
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
