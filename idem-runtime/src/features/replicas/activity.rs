//! The parts of a process's report that describe its handlers and schedules. They are stored as JSON, so rename no field,
//! and give each new field a default.
//!
//! Unlike the rest of a report, they have times instead of ages, in milliseconds since 1970. They then stay the same while
//! nothing happens, so an idle process need not write them again.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::features::replicas::warning::Warning;

/// What one handler has been doing in one process. Its times are by that process's clock.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Activity {
    /// The `consumer` of the handler's attribute.
    pub handler: String,
    /// The settings that the program has given it, such as `timeout`, by their names.
    pub settings: BTreeMap<String, String>,
    /// How many of its calls are running.
    #[serde(skip_serializing_if = "is_zero")]
    pub running: u64,
    /// The oldest of those.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub oldest_calls: Vec<Call>,
    /// What keeps those calls from ending, if the process knows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<Warning>,
    /// How many calls wait for a slot, or for the handler's limit or rate.
    #[serde(skip_serializing_if = "is_zero")]
    pub waiting: u64,
    /// Whether those calls start as often as the handler's rate allows.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_at_rate: bool,
    /// The recent minutes in which calls have ended, the oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub minutes: Vec<Minute>,
    /// The last calls that have failed in the past hour, the oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub errors: Vec<Call>,
}

/// A call that is running, or has failed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Call {
    /// The id of its message.
    pub message_id: String,
    /// When it started, or when it failed.
    pub at: u64,
    /// Why it failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The calls of a handler that have ended in one minute. Its JSON has short names, because a report has many.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Minute {
    /// The number of whole minutes since 1970.
    #[serde(rename = "t")]
    pub number: u64,
    /// How many calls there were, including duplicates and failures.
    #[serde(rename = "n")]
    pub calls: u64,
    /// How many of them failed.
    #[serde(rename = "f", skip_serializing_if = "is_zero")]
    pub failed: u64,
    /// Their median duration in microseconds, to within a tenth.
    #[serde(rename = "m")]
    pub median: u64,
    /// The 99th percentile of their durations, in the same way.
    #[serde(rename = "p")]
    pub p99: u64,
}

impl Minute {
    /// How many minutes a report covers.
    pub const REPORTED: u64 = 30;
}

/// A cron expression that a process runs. Its times are by the database's clock.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Schedule {
    /// The type of its messages.
    pub kind: String,
    /// The expression.
    pub cron: String,
    /// Its last tick, if it has had one.
    pub last: Option<u64>,
    /// Its next tick, if that is known.
    pub next: Option<u64>,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}
