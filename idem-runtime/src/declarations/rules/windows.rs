//! Records a consumer's windows. A longer one takes effect at once, and a shorter one when it is accepted.

use crate::declarations::hazard::change_name;
use crate::declarations::program::Program;
use crate::declarations::record::{Record, Shortening};
use crate::registry::Handler;
use crate::registry::recorded::{RecordedWindows, decode, encode};
use crate::registry::retain::Retain;

/// The longest windows among the program's functions for this consumer.
pub(crate) fn declared(program: &Program, consumer: &str) -> RecordedWindows {
    let longest = |window: fn(&Handler) -> Option<Retain>| {
        let handlers = program.handlers.iter().filter(|handler| handler.consumer == consumer);
        handlers.filter_map(|handler| window(handler)).map(encode).max()
    };
    RecordedWindows {
        retain: longest(|handler| handler.retain),
        business_retain: longest(|handler| handler.business_retain),
        letter_retain: longest(|handler| handler.letter_retain),
    }
}

/// Returns the name of an accepted shortening that no longer applies, because the program asks for a longer window than the
/// one that it replaced. An old replica that merely restores that window leaves the acceptance in place.
pub(crate) fn outdated_acceptance(record: &mut Record, declared: RecordedWindows) -> Option<String> {
    let exceeds = |declared: Option<i64>, before: Option<i64>| match before {
        Some(before) => declared > Some(before),
        None => declared == Some(i64::MAX),
    };
    let outdated = record.shortened.take_if(|shortened| {
        let before = shortened.windows;
        exceeds(declared.retain, before.retain)
            || exceeds(declared.business_retain, before.business_retain)
            || exceeds(declared.letter_retain, before.letter_retain)
    });
    outdated.map(|shortened| shortened.change)
}

/// Puts the declared windows into the record. If the consumer has something to lose, the shorter ones are left out, and
/// returned with a description of the change.
pub(crate) fn update(
    consumer: &str,
    record: &mut Record,
    declared: RecordedWindows,
    has_something_to_lose: bool,
) -> Option<(Shortening, String)> {
    let entries = &record.entries;
    let has_business_keys = entries
        .iter()
        .any(|entry| entry.declaration.keys.business_key.is_some());
    let recorded = record.windows;
    let target = RecordedWindows {
        retain: declared.retain.or(recorded.retain),
        business_retain: declared.business_retain.or(recorded.business_retain),
        letter_retain: declared.letter_retain.or(recorded.letter_retain),
    };
    // The first record takes the windows as it finds them.
    let is_in_use = has_something_to_lose && !entries.is_empty();
    let windows = &mut record.windows;
    let mut changes = Vec::new();
    for (name, window, wanted, is_in_use) in [
        ("retain", &mut windows.retain, declared.retain, is_in_use),
        (
            "business_retain",
            &mut windows.business_retain,
            declared.business_retain,
            is_in_use && has_business_keys,
        ),
        (
            "letter_retain",
            &mut windows.letter_retain,
            declared.letter_retain,
            is_in_use,
        ),
    ] {
        let Some(wanted) = wanted else { continue };
        // Without a window, everything has been kept so far.
        let present = window.unwrap_or(i64::MAX);
        if is_in_use && wanted < present {
            changes.push(format!("`{name}` from {} to {}", decode(present), decode(wanted)));
        } else {
            *window = Some(wanted);
        }
    }
    if changes.is_empty() {
        return None;
    }
    let numbers = [declared.retain, declared.business_retain, declared.letter_retain];
    let numbers = numbers.map(|number| number.unwrap_or_default().to_string());
    let shortening = Shortening {
        change: change_name(
            consumer,
            ["windows"].into_iter().chain(numbers.iter().map(String::as_str)),
        ),
        windows: target,
    };
    let description = format!(
        "the handler `{consumer}` shortens {}, so the pruner would remove what is older at once, and those messages would \
         take effect twice if they arrived again",
        changes.join(" and ")
    );
    Some((shortening, description))
}
