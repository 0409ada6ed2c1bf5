//! Derives a relay's health from the table: the relay is stalled if the first event that is ready to be sent stays in
//! the outbox for too long.
//!
//! That one check covers every cause, including causes in other processes. The cause only affects the text of the
//! report. An event that backs off is not ready, so a second check finds topics for which the broker refuses
//! everything.

use std::time::{Duration, Instant};

use crate::backend::Backend;
use crate::backend::query::Row;
use crate::error::Error;
use crate::features::health::Monitor;
use crate::features::outbox::connection::RelayConnection;
use crate::features::outbox::outgoing::Outgoing;
use crate::features::outbox::queries::{WITH_BLOCKS, awaits_broker, by_index};
use crate::features::outbox::relay::lanes::Lanes;
use crate::features::outbox::relay::ranges::Ranges;
use crate::features::outbox::relay::watermark::Watermark;
use crate::verdict::group;

/// The labels under which stalls are reported to the health monitor: an event that is not being sent, a topic that only
/// gets refusals, and progress checks that fail.
const EVENT: &str = "event";
const REFUSED: &str = "refused";
const CHECK: &str = "check";

/// Searches for the first event take at most `1 / SHARE` of the time, because they scan blocked and deleted rows.
const SHARE: u32 = 20;

pub(super) struct Progress<'r, DB: Backend> {
    connection: &'r RelayConnection<'r, DB>,
    monitor: &'r Monitor,
    tolerance: Duration,
    /// The event that should leave the outbox next, and when the relay first saw it waiting.
    watched: Option<(WatchedEvent, Instant)>,
    next_look: Instant,
    next_search: Instant,
    /// How long the last search took. The faster of the last two sets the pause, because one slow search may only have
    /// waited for a connection.
    took: Duration,
    /// How many rows `idem_outbox_blocks` had at the last search.
    blocks: Option<u64>,
}

struct WatchedEvent {
    position: i64,
    key_hash: i64,
    id: String,
    topic: String,
    attempts: i64,
    error: Option<String>,
}

impl<'r, DB: Backend> Progress<'r, DB> {
    pub(super) fn new(connection: &'r RelayConnection<'r, DB>, monitor: &'r Monitor, tolerance: Duration) -> Self {
        Self {
            connection,
            monitor,
            tolerance,
            watched: None,
            next_look: Instant::now(),
            next_search: Instant::now(),
            took: Duration::ZERO,
            blocks: None,
        }
    }

    /// Returns how many events are postponed, if the last check has succeeded and found no event that is ready.
    pub(super) fn blocks_if_idle(&self) -> Option<u64> {
        self.blocks.filter(|_| self.watched.is_none())
    }

    /// Updates the health monitor, if a check is due. If the checks keep failing, the relay counts as stalled.
    pub(super) async fn check(
        &mut self,
        ranges: &Ranges<'_, DB>,
        watermark: &Watermark,
        lanes: &mut Lanes<'_>,
    ) -> Result<(), Error> {
        let started = Instant::now();
        if started < self.next_look {
            return Ok(());
        }

        // Look for a stall: first whether the watched event, which should be sent next, has waited too long, and then
        // whether the broker keeps refusing a whole topic.
        let mut checked = self.look(ranges, lanes).await;
        if checked.is_ok() {
            checked = self.look_at_refusals(lanes).await;
        }

        // Search for the next event to watch. That query may be slow, so it gets at most `1 / SHARE` of the time. Go by
        // the faster of the last two searches, because a slow one may only have waited for a connection.
        if checked.is_ok() && started >= self.next_search {
            checked = lanes.during(self.search(ranges, watermark)).await;
            let previous_duration = std::mem::replace(&mut self.took, started.elapsed());
            self.next_search = started + previous_duration.min(self.took) * SHARE;
            if checked.is_ok() {
                self.monitor.clear(CHECK);
            }
        }

        // A failed check becomes a stall if no check succeeds within `tolerance`.
        if let Err(error) = &checked {
            self.blocks = None;
            let reason = format!("the relay cannot check its progress: {}", group::describe(error));
            self.monitor.obstruct(CHECK, reason, self.tolerance);
        }

        // Check ten times within `tolerance`, and at least every three seconds.
        self.next_look = Instant::now() + (self.tolerance / 10).min(Duration::from_secs(3));
        checked
    }

    /// Checks whether the watched event is still waiting, and reports a stall once it has waited too long.
    async fn look(&mut self, ranges: &Ranges<'_, DB>, lanes: &mut Lanes<'_>) -> Result<(), Error> {
        if let Some((watched, since)) = &self.watched {
            // Read the event again. The query finds it only if it is ready to be sent, or waits only for the broker.
            let select = in_turn::<DB>(&format!("o.position = {}", watched.position));
            let found = self.connection.select("check its progress", &select, waiting);
            let found = lanes.during(found).await?.pop();

            // Stop watching the event if it has left the outbox, or if the broker has refused it since. A refused event
            // backs off on purpose, and `look_at_refusals` checks its topic instead.
            match found.filter(|event| event.id == watched.id && event.attempts == watched.attempts) {
                // Report a stall only now that the event was seen to be still waiting. If the monitor ran its own
                // timer, it could report an event that was sent long ago, because the relay may not check again for a
                // while.
                Some(found) if since.elapsed() >= self.tolerance => {
                    let reason = reason(&found, ranges, lanes);
                    self.monitor.obstruct(EVENT, reason, Duration::ZERO);
                }
                Some(_) => {}
                None => {
                    self.watched = None;
                    self.monitor.clear(EVENT);
                }
            }
        }
        Ok(())
    }

    /// Looks for a topic whose events are refused again and again, while none is confirmed. Only the table knows whether
    /// they still wait: they may have been discarded, dead-lettered, or sent by another relay.
    async fn look_at_refusals(&self, lanes: &mut Lanes<'_>) -> Result<(), Error> {
        let mut waiting_topics = Vec::new();
        if lanes.outages.has_refusals() {
            let select = by_index::<DB>(&format!(
                "SELECT DISTINCT {} FROM idem_outbox_blocks b JOIN outbox o ON o.position = b.position \
                 WHERE b.due_at IS NOT NULL AND b.error IS NOT NULL",
                Outgoing::TOPIC
            ));
            let topics = self
                .connection
                .select("find refused topics", &select, |row| row.text(0));
            waiting_topics = lanes.during(topics).await?;
        }

        // Among the topics that still have failed events, take the one that has had only refusals for the longest time.
        // Report a stall if that exceeds the tolerance.
        match lanes.outages.longest_refused(&waiting_topics) {
            Some((topic, since, error)) if since.elapsed() >= self.tolerance => {
                let reason = format!("no event for the topic `{topic}` is getting through: {error}");
                self.monitor.obstruct(REFUSED, reason, Duration::ZERO);
            }
            _ => self.monitor.clear(REFUSED),
        }
        Ok(())
    }

    /// Picks an event to watch if there is none, and reports the deliberate waits, such as backoff, to the monitor.
    async fn search(&mut self, ranges: &Ranges<'_, DB>, watermark: &Watermark) -> Result<(), Error> {
        if self.watched.is_none() {
            // Watch the first event that is ready to be sent.
            let select = in_turn::<DB>("1 = 1");
            let first = self.connection.select("find the first event", &select, waiting).await?;
            self.watched = first.into_iter().next().map(|first| (first, Instant::now()));
            if self.watched.is_some() {
                // Tell the monitor when the wait began. With an endless tolerance, this is no stall yet: `look` decides
                // that.
                self.monitor.obstruct(EVENT, String::new(), Duration::MAX);
            }
        }

        // Count the events that are postponed on purpose. The first three columns match the three `kinds`.
        let select = "SELECT count(CASE WHEN due_at IS NULL THEN holds END), count(CASE WHEN attempts > 0 THEN due_at END), \
             count(CASE WHEN error IS NULL THEN due_at END), count(*) FROM idem_outbox_blocks";
        let read = |row: &dyn Row| Ok([row.number(0)?, row.number(1)?, row.number(2)?, row.number(3)?]);
        let counts = self.connection.select("count the blocks", select, read).await?.pop();
        self.blocks = counts.map(|[.., all]| all.unsigned_abs());
        let kinds = [
            "ordering keys that are halted by a dead letter, until it is retried or discarded",
            "events that back off after a refusal",
            "events that wait for their `not_before`",
        ];
        let counts = kinds.into_iter().zip(counts.unwrap_or_default());
        let counts = counts.filter(|(_, count)| *count > 0);
        let mut waits: Vec<String> = counts.map(|(kind, count)| format!("{kind}: {count}")).collect();
        if ranges.is_absent() {
            waits.push(
                "this relay cannot reach the broker, so it is leaving its events to the other relays for a while"
                    .to_owned(),
            );
        }

        // The watermark is the position up to which no more events can commit. Cursors cannot move past it.
        let is_held = watermark
            .held_since
            .is_some_and(|since| since.elapsed() >= self.tolerance);
        if is_held && !ranges.is_empty() {
            waits.push(
                "the relay cannot advance its position in the outbox, because an open transaction has published an \
                 event, or because several servers are numbering the events. Events are still sent, but reading them \
                 gets slower"
                    .to_owned(),
            );
        }

        let wait = if waits.is_empty() { None } else { Some(waits.join("; ")) };
        self.monitor.set_wait(wait);
        Ok(())
    }
}

/// Returns a query for the first event that meets the condition `events` and is ready to be sent, or waits only for the
/// broker to come back.
fn in_turn<DB: Backend>(events: &str) -> String {
    let now = DB::SYNTAX.now;
    let awaits_broker = awaits_broker();
    let topic = Outgoing::TOPIC;
    let select = format!(
        "SELECT o.position, o.key_hash, o.id, {topic}, b.attempts, b.error FROM {WITH_BLOCKS} \
         LEFT JOIN idem_outbox_blocks h ON h.holds = o.key_hash AND o.not_before IS NULL \
         WHERE {events} AND coalesce(o.not_before, 0) <= {now} \
         AND (b.position IS NULL AND h.holds IS NULL OR b.due_at <= {now} OR {awaits_broker}) ORDER BY o.position LIMIT 1"
    );
    by_index::<DB>(&select)
}

fn waiting(row: &dyn Row) -> sqlx::Result<WatchedEvent> {
    Ok(WatchedEvent {
        position: row.number(0)?,
        key_hash: row.number(1)?,
        id: row.text(2)?,
        topic: row.text(3)?,
        attempts: row.number(4)?,
        error: row.optional_text(5)?,
    })
}

/// Explains why the event is not being sent, for the health report.
fn reason<DB: Backend>(event: &WatchedEvent, ranges: &Ranges<'_, DB>, lanes: &Lanes<'_>) -> String {
    let error = event.error.clone().or_else(|| lanes.outages.error(&event.topic));
    let cause = error.unwrap_or_else(|| {
        let cause = if ranges.lease_of(event.key_hash).is_none() {
            "another relay is responsible for its ordering key, but is not sending it. Check that relay, or stop it"
        } else if lanes.known.contains_key(&event.position) {
            "the broker has not responded"
        } else {
            "the relay has not reached it yet"
        };
        cause.to_owned()
    });
    format!(
        "the event {} for the topic `{}` has not been sent: {cause}",
        event.id, event.topic
    )
}
