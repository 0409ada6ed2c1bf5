//! Finds the events that a message caused. No index maps a message to its events, so the search starts at the time of
//! the message's claim.

use std::time::{Duration, SystemTime};

use crate::backend::Backend;
use crate::backend::route::Route;
use crate::backend::syntax::{milliseconds, one_of};
use crate::error::Error;
use crate::event::headers::CAUSATION_ID;
use crate::event::id::EventId;
use crate::features::outbox::entry::{Entry, State};
use crate::features::outbox::filter::Filter;
use crate::features::outbox::table::Outbox;
use crate::message::key::Identity;

/// How many rows the search examines in the outbox, and again in the table of sent events.
const EXAMINED: u32 = 10_000;

/// The most events that are returned from each table, and the most names for which ids are derived.
const MOST: u32 = 50;

/// The search starts this long before the message was processed, because the events' positions follow the order of
/// their times only roughly.
const SLACK: Duration = Duration::from_secs(1);

/// The events that a message has caused.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Caused {
    /// The events that are still in the outbox, and then the copies of those that were sent.
    pub events: Vec<Entry>,
    /// Whether the search reached one of its limits, and may have missed events.
    pub is_partial: bool,
}

impl<DB: Backend> Outbox<DB> {
    /// The events that a consumer published when it processed the message with this key, in its stored form. They are
    /// recognised by their [ids](EventId), or by a `causation-id` that equals the key.
    ///
    /// It examines the first 10,000 events from `processed_at` on, and returns at most 50; the same goes for the copies
    /// of sent events. A sent event is found only if the relay [keeps a copy](crate::outbox::Relay::keep_sent).
    ///
    /// # Errors
    ///
    /// Those that [`Outbox`] lists.
    pub async fn caused_by(
        &self,
        consumer: &str,
        key: &str,
        version: Option<i64>,
        processed_at: SystemTime,
    ) -> Result<Caused, Error> {
        // Start a little before the message was processed, in both the outbox and the copies of sent events.
        let since = milliseconds(processed_at).saturating_sub(SLACK.as_millis());
        let first = self.first_position(since).await?;
        let waiting = format!("FROM outbox WHERE position >= {first} ORDER BY position");
        let sent = format!("FROM idem_outbox_sent WHERE sent_at >= {since} ORDER BY sent_at");
        let identity = Identity { consumer, key, version };
        let mut caused = Caused::default();
        for (rows, filter) in [(waiting, Filter::all()), (sent, Filter::all().state(State::Sent))] {
            let examined = format!("(SELECT position, id, type, headers {rows} LIMIT {EXAMINED}) AS o");
            let (positions, is_partial) = self.positions_among(&examined, identity).await?;
            caused.is_partial |= is_partial;
            if !positions.is_empty() {
                caused
                    .events
                    .extend(self.list(&filter.positions(positions), MOST).await?);
            }
        }
        Ok(caused)
    }

    /// Returns the positions of the message's events among the rows of the subquery `examined`, and whether the search
    /// reached a limit.
    async fn positions_among(&self, examined: &str, identity: Identity<'_>) -> Result<(Vec<i64>, bool), Error> {
        // Group the event names by their bytes. MySQL and MariaDB need a cast for that, and other databases ignore it
        // as a comment.
        let name = "/*! CAST( */ o.type /*! AS BINARY) */";
        let names = format!("SELECT {name}, count(*) FROM {examined} GROUP BY 1 LIMIT {MOST}");
        let names = self.select(&names, |row| Ok((row.text(0)?, row.count(1)?))).await?;
        if names.is_empty() {
            return Ok((Vec::new(), false));
        }

        // An event's id is derived from the message, the event's name and a counter. Compute the first `MOST` ids that
        // the message could have produced for each name.
        let tenant = Route::for_pool(&self.pool).tenant;
        let mut ids = Vec::new();
        for (name, _) in &names {
            let id = |number| EventId::for_message(tenant.as_ref(), identity, name, number);
            ids.extend((0..MOST as usize).map(|number| format!("'{}'", id(number))));
        }

        // Also match the events whose `causation-id` header is the message's key. `replace` tests for that substring.
        let header = format!("\"{CAUSATION_ID}\":{}", serde_json::Value::from(identity.key));
        let headers = "/*! CAST( */ o.headers /*! AS BINARY) */";
        let query = format!(
            "SELECT o.position FROM {examined} WHERE {} OR replace({headers}, {}, '') <> {headers} LIMIT {MOST}",
            one_of("o.id", ids),
            DB::SYNTAX.literal(&header)
        );
        let positions = self.select(&query, |row| row.number(0)).await?;

        // Events may be missing if the subquery, the list of names or the result was cut off by its limit.
        let rows: u32 = names.iter().map(|(_, rows)| rows).sum();
        let is_partial = rows == EXAMINED || names.len().max(positions.len()) == MOST as usize;
        Ok((positions, is_partial))
    }

    /// Bisects the positions for the first event that was published at this time or later.
    async fn first_position(&self, since: u128) -> Result<i64, Error> {
        /// The bisection stops once so few positions are left that examining them costs less than another query.
        const CLOSE_ENOUGH: i64 = 500;
        let mut low = 0;
        let mut high = self.last_position(false).await?;
        while high - low > CLOSE_ENOUGH {
            let middle = low.midpoint(high);
            let query = format!("SELECT published_at FROM outbox WHERE position >= {middle} ORDER BY position LIMIT 1");
            match self.select(&query, |row| row.number(0)).await?.pop() {
                Some(time) if u128::from(time.unsigned_abs()) < since => low = middle,
                _ => high = middle,
            }
        }
        Ok(low)
    }
}
