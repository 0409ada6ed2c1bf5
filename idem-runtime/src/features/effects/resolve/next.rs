//! Decides whether an effect without a result may be called again. This rule keeps an effect from acting twice, which
//! is promise P13 in the guide.

use std::time::Duration;

use crate::features::effects::effect::Found;
use crate::features::effects::provider::Provider;
use crate::features::effects::record::{LedgerState, Record};

/// What to do about an effect whose row has no result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Next {
    /// Send the same request with the same idempotency key, within this time, for which the provider still remembers
    /// the key.
    Repeat(Duration),
    /// Call again as if for the first time, because no earlier request can take effect any more.
    Afresh,
    /// Like `Afresh`, but the old key cannot be reused.
    NewKey,
    /// Do not call yet: "not seen" from `find` can only be trusted after this much more time.
    Wait(Duration),
    /// Fail, because the call may have acted and the provider would not recognise a repetition.
    Uncertain,
    /// Fail, because the call may have acted and the provider may have forgotten its key.
    TooOld,
}

/// The default of `settles_within` for a keyed provider: how long a call may stay invisible to `find`.
const SETTLE: Duration = Duration::from_hours(3);

/// The shortest pause between two questions to `find`.
const FIRST_PAUSE: Duration = Duration::from_secs(5);

/// Returns how long to pause before `find` is asked again, at most `wait`. The pause equals the time since the last
/// request could be sent, so it doubles each time, whichever process asks. That keeps the broker's count of deliveries
/// low: 13 in three hours.
pub(crate) fn pause(record: &Record, wait: Duration) -> Duration {
    record.quiet_for().max(FIRST_PAUSE).min(wait)
}

/// Decides whether an effect may be called again, after the lease on its row ended without a result. `found` is what
/// the user's `find` learned from the provider after the row was read.
pub(crate) fn next<T>(provider: &Provider, record: &Record, found: Option<&Found<T>>) -> Next {
    // Do not trust the answer "not seen" if an earlier request was sent before the effect had a `find`. That request
    // may lack the reference that `find` searches for at the provider.
    let found = found.filter(|found| record.was_sent_with_find() || !matches!(found, Found::NotSeen));
    let is_spoiled = record.state == LedgerState::Spoiled;

    // `left` is how much longer the provider is sure to remember the idempotency key, or `None` if it takes no keys.
    let usable = provider.usable().min(record.max_age);
    let left = usable.map(|usable| usable.saturating_sub(record.age));

    // Return at once if the state decides. Otherwise `settle` is how long after the last request the answer "not seen"
    // can be trusted, or `None` if there is no such answer or time.
    let settle = match (record.state, found, left) {
        // No request has acted. After `Declined` or `Never`, the key is used up.
        (LedgerState::Rejected, ..) => return Next::Afresh,
        (LedgerState::Declined, ..) | (_, Some(Found::Never), _) => return Next::NewKey,
        // A request may have acted. Repeating it is safe only while the provider remembers the key.
        (LedgerState::Started, _, Some(left)) if !left.is_zero() => return Next::Repeat(left),
        (LedgerState::Started, None, Some(_)) => return Next::TooOld,
        (LedgerState::Started, Some(_), Some(_)) => provider.settle.or(Some(SETTLE)),
        (_, Some(_), _) => provider.settle,
        (_, None, _) => None,
    };

    // Subtract the time for which no request can have been sent.
    match settle.map(|settle| settle.saturating_sub(record.quiet_for())) {
        None => Next::Uncertain,
        // No earlier request can take effect any more, so call again. Use a new idempotency key if the provider has
        // stored an error under the old one, or if it expires keys: it could forget the old key between two repetitions
        // of the new call.
        Some(Duration::ZERO) if is_spoiled || provider.is_keyed() || record.max_age.is_some() => Next::NewKey,
        Some(Duration::ZERO) => Next::Afresh,
        Some(wait) => Next::Wait(wait),
    }
}
