//! A problem that a process reports, with its remedy.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// A warning of a process.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Warning {
    /// What is wrong.
    pub what: String,
    /// What to do about it.
    pub remedy: String,
}

/// Quotes the first few of these names, and counts the rest.
pub(super) fn list(names: BTreeSet<&str>) -> String {
    const MOST_NAMED: usize = 5;
    let more = names.len().saturating_sub(MOST_NAMED);
    let first: Vec<&str> = names.into_iter().take(MOST_NAMED).collect();
    match more {
        0 => format!("`{}`", first.join("`, `")),
        _ => format!("`{}` and {more} more", first.join("`, `")),
    }
}
