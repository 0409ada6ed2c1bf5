//! Words the note about the consumers whose claims `idem prune` has kept, because it knows no window for them.

use idem::retention::Retain;

use crate::{terminal, text};

/// Returns a further line for the output, or nothing if no consumer was skipped. `retain` is the value of `--retain`.
pub(super) fn note(consumers: &[String], retain: Option<Retain>) -> String {
    let Some(first) = consumers.first().map(|name| text::shown(name)) else {
        return String::new();
    };
    let label = terminal::paint(terminal::YELLOW, "note:");
    let list = text::list(consumers);
    match retain {
        None => format!(
            "\n{label} these consumers have no window, so their claims are kept: {list}; add `--window {first}=7d`"
        ),
        Some(retain) => format!(
            "\n{label} --retain skips these consumers, because it can read no record of how long their handlers keep claims: \
             {list}. If a service has recorded them, grant this user SELECT on `idem_declarations`. Otherwise look up each handler's `retain`, and pass it, as in `--window {first}={retain}` or \
             `--window {first}=forever`"
        ),
    }
}
