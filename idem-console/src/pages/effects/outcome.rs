//! The three ways to settle an effect, as the pages name them.

use idem::effects::Entry;
use idem::operator::Settlement;
use serde_json::Value;

/// The result stands in for one that the visitor has yet to enter.
pub(super) fn all(entry: &Entry) -> [Settlement; 3] {
    [
        Settlement::done_after_seeing(entry, Value::Null),
        Settlement::NotDone,
        Settlement::Undone,
    ]
}

/// What the visitor has found out.
pub(super) fn finding(settlement: &Settlement) -> &'static str {
    match settlement {
        Settlement::Done(_) => "It happened",
        Settlement::Replace(_) => "It happened, and the earlier answer is wrong",
        Settlement::NotDone => "It did not happen, and never will",
        Settlement::Undone => "It happened, and I have undone it",
    }
}
