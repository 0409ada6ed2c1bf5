//! Converts the rows of version 1, which had no columns for a row's kind, its key and what it waits for.
//!
//! | In version 1 | Meant |
//! |---|---|
//! | `is_fresh`, which the DDL has renamed to `is_started` | 0 once the row was leased, and 1 or 2 before |
//! | no `lane`, although the headers have a key | a timer that was not found due yet, or a row that had left its key's order |
//! | the state `behind` in a message | a timer that had joined its lane |
//! | `due_at = -1` | a timer that was held for a copy |
//! | a certain sentence in `error` | the handler that the row waits for |

use std::collections::BTreeMap;

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::query::Row;
use crate::backend::statement::Values;
use crate::error::Error;
use crate::features::inbox::entry::MISSING_ROW;
use crate::features::inbox::lists::{Kind, STARTED, UNORDERED, lane};
use crate::features::inbox::row::{JOB, shown};
use crate::features::inbox::statements::{MOST_IDS, by_id, fetch_by_index, read, run_by_index};
use crate::message::key::MAX_KEY_BYTES;
use crate::protocol::letter::progress::decode_headers;
use crate::util::decode::{EVENT_KEY, exact_header};

/// Converts the next page of rows, and returns their ids in order.
pub(super) async fn convert_page<DB: Backend>(pool: &Pool<DB>, after: i64) -> Result<Vec<i64>, Error> {
    let select = format!(
        "SELECT {} FROM idem_inbox WHERE id > {after} AND version = 1 ORDER BY id LIMIT {MOST_IDS}",
        OldRow::COLUMNS
    );
    let rows = read(&fetch_by_index(pool, &[select], 0).await?.rows, OldRow::read)?;

    // Most rows differ only in their keys, so a page needs few statements.
    let mut alike: BTreeMap<String, Vec<&OldRow>> = BTreeMap::new();
    for row in &rows {
        alike.entry(row.assignments::<DB>()).or_default().push(row);
    }
    let mut values = Values::default();
    let mut updates = Vec::new();
    for (assignments, rows) in alike {
        updates.push(update::<DB>(&assignments, &rows, &mut values));
    }
    if !updates.is_empty() {
        run_by_index(pool, &[values.statement(updates.join("; "))]).await?;
    }
    Ok(rows.iter().map(|row| row.id).collect())
}

/// Returns the UPDATE that converts these rows, except those that another process has converted meanwhile.
fn update<DB: Backend>(assignments: &str, rows: &[&OldRow], values: &mut Values) -> String {
    let mut keys = Vec::new();
    let mut new_lanes = Vec::new();
    for row in rows {
        let Some(key) = &row.key else { continue };
        // A copy may be ordered by another key than its header's, which only its program can compute. It keeps that lane.
        let own_lane = lane(&row.queue, &row.handler, key);
        if row.lane.is_none() {
            new_lanes.push((row.id, own_lane));
        }
        if row.lane.is_none_or(|lane| lane == own_lane) {
            keys.push((
                row.id,
                values.text(&*shown(&String::from_utf8_lossy(key), MAX_KEY_BYTES)),
            ));
        }
    }
    let ids: Vec<i64> = rows.iter().map(|row| row.id).collect();
    format!(
        "UPDATE idem_inbox SET version = 2, {assignments}, ordering_key = {}, lane = {} WHERE {} AND version = 1",
        by_id(keys, "NULL"),
        by_id(new_lanes, "lane"),
        (DB::INBOX.has_id)(&ids)
    )
}

struct OldRow {
    id: i64,
    queue: String,
    handler: String,
    message_id: String,
    lane: Option<i64>,
    is_started: bool,
    state: String,
    error: String,
    key: Option<Vec<u8>>,
    is_job: bool,
}

impl OldRow {
    const COLUMNS: &str = "id, queue, handler, message_id, lane, is_started, state, error, headers";

    fn read(row: &dyn Row) -> sqlx::Result<Self> {
        let (headers, _) = decode_headers(&row.optional_bytes(8)?.unwrap_or_default());
        Ok(Self {
            id: row.number(0)?,
            queue: row.text(1)?,
            handler: row.text(2)?,
            message_id: row.text(3)?,
            lane: row.optional_number(4)?,
            is_started: row.number(5)? == 0,
            state: row.text(6)?,
            error: row.text(7)?,
            key: exact_header(&headers, EVENT_KEY).map(<[u8]>::to_vec),
            is_job: exact_header(&headers, JOB).is_some(),
        })
    }

    fn kind(&self) -> Kind {
        let has_event_id = self.message_id.split('-').map(str::len).eq([8, 4, 4, 4, 12]);
        if !self.handler.is_empty() {
            Kind::Copy
        } else if self.state == "delayed" || self.state == "behind" {
            Kind::Delayed
        } else if has_event_id && !self.is_job {
            Kind::Event
        } else {
            Kind::Message
        }
    }

    fn list(&self) -> &'static str {
        let kind = self.kind();
        let is_timer = kind == Kind::Delayed && !self.is_started;
        if self.lane.is_none() && self.key.is_some() && !is_timer {
            UNORDERED
        } else if self.is_started {
            STARTED
        } else {
            kind.name()
        }
    }

    fn held_up_by(&self) -> Option<&str> {
        let rest = self.error.strip_prefix("waits for `")?;
        rest.strip_suffix("`, which has an earlier message of its key")
    }

    /// Returns the assignments to all columns but the key and the lane.
    fn assignments<DB: Backend>(&self) -> String {
        let kind = self.kind();
        let mut all = vec![
            format!("kind = '{}'", kind.name()),
            format!("list = '{}'", self.list()),
            format!("is_started = {}", u8::from(self.is_started)),
        ];
        if kind == Kind::Delayed {
            all.push("not_before = waits_from".to_owned());
        }
        // A timer that was found due is due again, and finds out what it has to wait for.
        if kind == Kind::Delayed && self.state == "behind" && !self.is_started {
            all.push("due_at = waits_from".to_owned());
        }
        if let Some(handler) = self.held_up_by() {
            all.push("error = NULL".to_owned());
            if kind == Kind::Copy {
                all.push(format!("held_up_by = {}", DB::SYNTAX.literal(handler)));
            }
        }
        // The first releases had no state of its own for this failure.
        if self.state == "failed" && self.error.contains(&sqlx::Error::RowNotFound.to_string()) {
            all.push(format!("state = '{MISSING_ROW}'"));
        }
        all.join(", ")
    }
}
