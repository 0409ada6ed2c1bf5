//! Records a consumer's retention periods. A longer period takes effect at once, and a shorter one only when an
//! operator has accepted it.

use crate::features::declarations::hazard::change_name;
use crate::features::declarations::program::Program;
use crate::features::declarations::record::{ConsumerRecord, Shortening};
use crate::registry::Handler;
use crate::registry::recorded::{RecordedWindows, decode, encode};
use crate::registry::retain::Retain;

/// Returns the longest retention period of each kind that the program's functions declare for this consumer.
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

/// Withdraws the acceptance of a shorter retention period if the program now declares a longer window than was in force
/// before that change, and returns the change's name.
///
/// An old replica that restarts with exactly the earlier window leaves the acceptance in place.
pub(crate) fn outdated_acceptance(record: &mut ConsumerRecord, declared: RecordedWindows) -> Option<String> {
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

/// Stores the declared retention periods (windows) in the consumer's record. If the consumer has claims or waiting work
/// to lose, a period that would shrink is not applied. It is returned instead, with a description, as a change that
/// needs acceptance.
pub(crate) fn update(
    consumer: &str,
    record: &mut ConsumerRecord,
    declared: RecordedWindows,
    has_something_to_lose: bool,
) -> Option<(Shortening, String)> {
    let entries = &record.entries;
    let has_business_keys = entries
        .iter()
        .any(|entry| entry.declaration.keys.business_key.is_some());

    // `target` has the periods that would be in force if the change were accepted.
    let recorded = record.windows;
    let target = RecordedWindows {
        retain: declared.retain.or(recorded.retain),
        business_retain: declared.business_retain.or(recorded.business_retain),
        letter_retain: declared.letter_retain.or(recorded.letter_retain),
    };

    // A shorter retention period needs acceptance only if the consumer has data to lose and has started before. At its
    // first start, there is no earlier declaration to compare with.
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
        // If no retention period is stored, everything was kept forever so far. Any finite period then counts as
        // shorter.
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

    // The user accepts the change by its name, which is a hash of the declared periods.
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
