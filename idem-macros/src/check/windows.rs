//! Checks that a handler keeps its claims (`retain`, `business_retain`) for longer than the broker may redeliver
//! (`redelivery`).

use std::time::Duration;

use crate::args::{Args, CENTURY, Window};
use crate::errors::Errors;

const FOUR_DAYS: Duration = Duration::from_hours(4 * 24);

/// Refuses a `retain` or `business_retain` that would let a message run twice, because the row that marks it as
/// processed would be pruned while the broker may still redeliver it.
pub(crate) fn check(args: &Args, errors: &mut Errors) {
    // Skip a handler with `version`, which cannot have `retain`, and skip `business_retain` without a `business_key`.
    // `combinations::check` has already reported both mistakes.
    if args.has("version") {
        return;
    }
    let mut kept = vec![("retain", "claims", &args.retain)];
    if args.has("business_key") {
        kept.push(("business_retain", "business keys", &args.business_retain));
    }
    let redelivery = args.redelivery.as_ref().and_then(|window| window.length);
    for (argument, noun, window) in kept {
        let Some(Window {
            length: Some(retain),
            value,
        }) = window
        else {
            continue;
        };
        if !args.has("redelivery") {
            // Return at once, so that the missing `redelivery` is not reported for both `retain` and `business_retain`.
            return errors.at(value, missing_redelivery(noun, *retain));
        }
        if let Some(redelivery) = redelivery.filter(|redelivery| retain <= redelivery) {
            errors.at(value, too_short(argument, noun, *retain, redelivery));
        }
    }
}

/// Returns the error message for a handler that has a finite `retain`, but no `redelivery`.
fn missing_redelivery(noun: &str, retain: Duration) -> String {
    // Suggest a `redelivery` below `retain`, so that following the advice does not cause the next error.
    let example = if retain > FOUR_DAYS { FOUR_DAYS } else { retain / 2 };
    format!(
        "`redelivery` is missing, so {noun} may not be kept long enough: a message redelivered after its claim is \
         gone runs a second time; add your broker's limit, as in `redelivery = \"{}\"`",
        idem_duration::write(example)
    )
}

/// Returns the error message for a `retain` or `business_retain` that does not exceed `redelivery`.
fn too_short(argument: &str, noun: &str, retain: Duration, redelivery: Duration) -> String {
    let twice = redelivery.saturating_mul(2);
    let longer = if twice <= CENTURY {
        idem_duration::write(twice)
    } else {
        "forever".to_owned()
    };
    let retain = idem_duration::write(retain);
    let redelivery = idem_duration::write(redelivery);
    format!(
        "{noun} are gone after {retain}, but the broker may redeliver for {redelivery}: a message redelivered after its claim is gone runs a second time; keep them longer, as in `{argument} = \"{longer}\"`"
    )
}
