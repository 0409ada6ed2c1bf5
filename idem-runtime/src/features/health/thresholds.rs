//! How long work may wait before that is reported. The health, `idem status`, the console and the doctor all use these,
//! and a test compares them with `monitoring/alerts.yml`.

use std::time::Duration;

/// A handler that keeps a thread or SQLite's writer to itself for this long is logged.
pub const MOMENT: Duration = Duration::from_secs(1);

/// An outage is a stall after this long without a success. If it delays many messages, it then needs attention too.
pub const OUTAGE: Duration = Duration::from_secs(10);

/// By default, work that does not move for this long is stalled.
pub const STALL: Duration = Duration::from_mins(1);

/// Any outage needs attention after this long, and a stall raises an alert.
pub const ALERT: Duration = Duration::from_mins(2);

/// Work that moves, but is this far behind, needs attention.
pub const LAG: Duration = Duration::from_mins(5);

/// Replaces [`OUTAGE`] while only messages fail that others have overtaken.
pub const ISOLATED_OUTAGE: Duration = Duration::from_mins(10);

/// A job that snoozes needs attention once it has held up another message for this long.
pub const SNOOZE: Duration = Duration::from_hours(1);

/// How long a deploy may take. Processes keep messages this long for a handler whose process has gone or is yet to come, and
/// versions that differ for longer are reported.
pub const DEPLOY: Duration = Duration::from_mins(10);
