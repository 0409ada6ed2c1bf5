//! The three outcomes that an operator can record for a call to an external API, as the pages name them.

use idem::effects::Entry;
use idem::operator::Settlement;
use serde_json::Value;

/// Lists the outcomes that an operator can record for an effect. The first has `null` as a placeholder for the result
/// that the visitor enters later.
pub(super) fn all(entry: &Entry) -> [Settlement; 3] {
    [
        Settlement::done_after_seeing(entry, Value::Null),
        Settlement::NotDone,
        Settlement::Undone,
    ]
}

/// Words an effect's outcome as the answer to "What does the provider say?".
pub(super) fn finding(settlement: &Settlement) -> &'static str {
    match settlement {
        Settlement::Done(_) => "It happened",
        Settlement::Replace(_) => "It happened, and the earlier answer is wrong",
        Settlement::NotDone => "It did not happen, and never will",
        Settlement::Undone => "It happened, and I have undone it",
    }
}
