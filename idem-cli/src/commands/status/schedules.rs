//! Shows schedules with their last and next ticks.

use std::fmt::{self, Write as _};
use std::time::{Duration, SystemTime};

use idem::replicas::Schedule;
use serde_json::{Value, json};

use crate::text::{self, Align};

pub(super) fn write(out: &mut String, schedules: &[Schedule]) -> fmt::Result {
    if schedules.is_empty() {
        return Ok(());
    }
    let mut table = text::Table::new(&[
        ("schedule", Align::Left),
        ("last tick", Align::Left),
        ("next tick", Align::Left),
        ("expression", Align::Left),
    ]);
    let time = |at: Option<u64>| at.and_then(rfc3339).map_or_default(|at| text::time(&at));
    for Schedule {
        kind, cron, last, next, ..
    } in schedules
    {
        table.row([text::shown(kind), time(*last), time(*next), text::shown(cron)]);
    }
    write!(out, "\n{table}")
}

pub(super) fn to_json(schedule: &Schedule) -> Value {
    json!({
        "type": schedule.kind,
        "cron": schedule.cron,
        "last_tick": schedule.last.and_then(rfc3339),
        "next_tick": schedule.next.and_then(rfc3339),
    })
}

/// Formats a time of a report, which is in milliseconds since 1970.
pub(super) fn rfc3339(milliseconds: u64) -> Option<String> {
    let time = SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(milliseconds));
    time.map(text::rfc3339)
}
