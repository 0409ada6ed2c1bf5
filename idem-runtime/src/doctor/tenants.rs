//! Reports the stores of this process that derive the same keys and ids.

use crate::finding::Finding;
use crate::protocol::stores::{self, Shared};

pub(crate) fn examine(findings: &mut Vec<Finding>) {
    for shared in stores::shared() {
        findings.push(Finding::error("tenants", shared.what(), Shared::REMEDY));
    }
}
