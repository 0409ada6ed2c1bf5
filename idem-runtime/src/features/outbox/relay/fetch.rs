//! Runs a query for events, and limits the bytes that it loads.

use std::collections::HashMap;

use crate::backend::Backend;
use crate::backend::query::Row;
use crate::backend::syntax::one_of;
use crate::error::Error;
use crate::features::outbox::connection::RelayConnection;
use crate::features::outbox::outgoing::Outgoing;
use crate::features::outbox::queries::by_index;
use crate::features::outbox::relay::send::{Fate, QueuedEvent};
use crate::features::outbox::relay::settings::{Settings, WINDOW};
use crate::verdict::moment::Moment;

/// How much one read asks for. Reads start small, double while they succeed, and halve when they fail.
#[derive(Clone, Copy)]
pub(super) struct Size {
    pub(super) events: usize,
    pub(super) bytes: usize,
    /// How many positions of the outbox one read may scan. This is limited because rows that are skipped or deleted
    /// take time too.
    pub(super) span: i64,
}

impl Size {
    pub(super) fn first(settings: &Settings) -> Self {
        Self {
            events: 64,
            bytes: settings.max_bytes / 4,
            span: i64::MAX,
        }
    }

    pub(super) fn grow(&mut self, settings: &Settings) {
        self.events = (self.events * 2).min(WINDOW / 4);
        self.bytes = (self.bytes * 2).min(settings.max_bytes / 4);
        self.span = self.span.saturating_mul(2);
    }

    /// Halves the size after a failed read. `ahead` is the number of positions that the read may have scanned.
    pub(super) fn shrink(&mut self, ahead: i64) {
        self.events = self.events.div_ceil(2);
        self.bytes = self.bytes.div_ceil(2);
        self.span = (self.span.min(ahead) / 2).max(1024);
    }

    /// Returns the last columns of a query for events `o`: each event's size, and then the event. The sizes are not
    /// known in advance, so the payload and the headers are `NULL` if the event is larger than `bytes / events`.
    /// [`fetch`] reads such events separately.
    pub(super) fn columns<DB: Backend>(self) -> String {
        let size = DB::OUTBOX.event_size;
        let if_small = |column| format!("CASE WHEN {size} <= {} THEN {column} END", self.part());
        let columns = Outgoing::COLUMNS.replace("o.headers", "{headers}");
        let columns = columns.replace("o.payload", &if_small("o.payload"));
        format!("{size}, {}", columns.replace("{headers}", &if_small("o.headers")))
    }

    fn part(self) -> usize {
        self.bytes / self.events
    }
}

pub(super) struct EventPage {
    /// Each event that was read. Its `Fate` is set if it must not be sent, because it was deleted or is not due yet.
    pub(super) events: Vec<(QueuedEvent, Option<Fate>)>,
    /// Whether the query found further events, which were left out.
    pub(super) is_cut: bool,
}

/// Runs a query that ends with [`Size::columns`]. Returns its first events up to the size in bytes, but at least one.
pub(super) async fn fetch<DB: Backend>(
    connection: &RelayConnection<'_, DB>,
    settings: &Settings,
    purpose: &'static str,
    select: &str,
    size: Size,
) -> Result<EventPage, Error> {
    let mut events = connection.select(purpose, &by_index::<DB>(select), read).await?;
    let found = events.len();

    // Keep the events that fit, and note those that were too large for the query to return their content.
    let mut total_bytes = 0;
    let mut large = Vec::new();
    events.retain_mut(|(queued, _)| {
        let is_first = total_bytes == 0;
        let is_large = queued.bytes > size.part();

        // Count each event as at least this size, so that at most `WINDOW` events fit into memory.
        queued.bytes = queued.bytes.max(settings.max_bytes / WINDOW);
        total_bytes = queued.bytes.saturating_add(total_bytes);
        let fits = is_first || total_bytes <= size.bytes;
        if fits && is_large {
            large.push(queued.position);
        }
        fits
    });

    // The query returned the large events without their content, so read them whole.
    if !large.is_empty() {
        let columns = Outgoing::COLUMNS;
        let positions = one_of("o.position", &large);
        let select = by_index::<DB>(&format!("SELECT o.position, {columns} FROM outbox o WHERE {positions}"));
        let whole = connection.select("read large events", &select, |row| {
            Ok((row.number(0)?, Outgoing::read(row, 1)?))
        });
        let mut whole: HashMap<i64, Outgoing> = whole.await?.into_iter().collect();

        // Cut the result off at the first large event that was deleted meanwhile. The next read continues from there.
        let missing = events
            .iter_mut()
            .position(|(queued, _)| match whole.remove(&queued.position) {
                Some(event) if event.id() == queued.event.id() => {
                    queued.event = event;
                    false
                }
                _ => large.contains(&queued.position),
            });
        events.truncate(missing.unwrap_or(found));
    }

    if let Some(source) = &settings.cloud_events {
        for (queued, _) in &mut events {
            queued.event.add_cloud_events(source);
        }
    }

    let is_cut = events.len() < found;
    Ok(EventPage { events, is_cut })
}

/// Decodes an event. Also returns a `Fate` if the event must not be sent, because it was deleted or is not due yet.
fn read(row: &dyn Row) -> sqlx::Result<(QueuedEvent, Option<Fate>)> {
    let now = row.number(2)?;
    let not_before = row.optional_number(3)?;
    let retried_at = row.optional_number(6)?;
    let mut event = Outgoing::read(row, 10)?;
    event.not_before = not_before;

    // `retried_at` is only set if the position has a row in `idem_outbox_blocks`. If there is such a row but no event,
    // the event was deleted.
    let is_gone = retried_at.is_some() && event.id().is_empty();

    // An event without such a row is being read for the first time. If it is not due yet, it has to be postponed.
    let later = not_before.filter(|time| retried_at.is_none() && *time > now);
    let queued = QueuedEvent {
        position: row.number(0)?,
        key_hash: row.number(1)?,
        is_blocked: retried_at.is_some(),
        is_retry: row.number(8)? == 1,
        // Whether the key's later events wait for this one. They do not wait for an event with `not_before`.
        holds: match retried_at {
            Some(_) => row.optional_number(5)?.is_some(),
            None => not_before.is_none(),
        },
        attempts: row.count(4)?,
        retried_at: retried_at.unwrap_or(0),
        // `floor` is the position from which this key's events are read again. If the event is gone, start at 0: the
        // outbox's positions may have been reset, and the key's events could then be anywhere.
        floor: if is_gone { 0 } else { row.number(7)? },
        due_since: event.published_at.max(not_before.unwrap_or(0)),
        read: (now, Moment::now()),
        bytes: usize::try_from(row.number(9)?).unwrap_or(usize::MAX),
        permits: 0,
        event,
    };

    let fate = if is_gone {
        Some(Fate::Gone)
    } else {
        later.map(Fate::Later)
    };
    Ok((queued, fate))
}
