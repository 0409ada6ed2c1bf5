//! A problem that a process reports, with its remedy.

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
