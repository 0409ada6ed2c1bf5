//! The retention and redelivery windows of all consumers, and the check that they fit each other.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use crate::duration;
use crate::registry::handlers;
use crate::registry::recorded::{RecordedWindows, decode};
use crate::registry::retain::Retain;

/// How long the claims of each consumer are kept, and how long its broker may redeliver.
///
/// A consumer without a window is never pruned. Business keys are kept forever unless they have their own window,
/// because two messages may ask for the same action however far apart they are. Versions are always kept, whatever the
/// windows say.
///
/// A pruner never goes below the windows that a `Service` or `idem::declare` has recorded for a consumer, unless you name
/// that consumer in [`window`](Self::window), [`business_window`](Self::business_window) or
/// [`letter_window`](Self::letter_window).
///
/// ```
/// # extern crate idem_runtime as idem;
/// use std::time::Duration;
/// use idem::retention::Windows;
///
/// const DAY: Duration = Duration::from_hours(24);
/// let windows = Windows::of_handlers()      // what the handlers say by `retain` and `redelivery`
///     .default_window(14 * DAY)             // for consumers that are not in this program
///     .default_redelivery(4 * DAY);
/// assert!(windows.check().is_ok());
/// assert!(windows.window("billing", 2 * DAY).check().is_err(), "shorter than the broker redelivers");
/// ```
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct Windows {
    of_consumers: BTreeMap<String, Window>,
    default: Window,
    /// The consumers whose claims are in the table by days, according to the handlers.
    by_day: Vec<&'static str>,
    /// The windows that were set for one consumer by name. No record raises these.
    set_by_name: BTreeSet<(String, Kept)>,
    /// The consumers for which such a window is shorter than the recorded one.
    pub(crate) below_record: BTreeSet<String>,
    /// Whether there is an inbox. A claim is then kept for as long as a message with its key as id is in there.
    pub(crate) has_inbox: bool,
}

/// What a window applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kept {
    Claims,
    BusinessKeys,
    Letters,
}

#[derive(Debug, Clone, Copy, Default)]
struct Window {
    retain: Option<Retain>,
    business: Option<Retain>,
    letters: Option<Retain>,
    redelivery: Option<Duration>,
}

impl Window {
    fn for_kept(&mut self, kept: Kept) -> &mut Option<Retain> {
        match kept {
            Kept::Claims => &mut self.retain,
            Kept::BusinessKeys => &mut self.business,
            Kept::Letters => &mut self.letters,
        }
    }
}

impl Windows {
    /// No windows: nothing is pruned.
    pub fn new() -> Self {
        Self::default()
    }

    /// The windows that this program's handlers declare as `retain`, `business_retain`, `letter_retain` and
    /// `redelivery`. If several handlers share a consumer's name, the longest one counts.
    pub fn of_handlers() -> Self {
        let mut windows = Self::new();
        for handler in handlers() {
            let window = windows.of(handler.consumer);
            window.retain = longest(window.retain, handler.retain);
            window.business = longest(window.business, handler.business_retain);
            window.letters = longest(window.letters, handler.letter_retain);
            window.redelivery = window.redelivery.max(handler.redelivery);
            if handler.time.is_some() {
                windows.by_day.push(handler.consumer);
            }
        }
        windows
    }

    /// How long to keep the claims of consumers without their own window.
    pub fn default_window(mut self, retain: impl Into<Retain>) -> Self {
        self.default.retain = Some(retain.into());
        self
    }

    /// How long to keep the claims of this consumer, instead of its handler's `retain`.
    pub fn window(self, consumer: impl Into<String>, retain: impl Into<Retain>) -> Self {
        self.set(consumer.into(), Kept::Claims, retain.into())
    }

    /// How long to keep the business keys of this consumer, instead of its handler's `business_retain`.
    pub fn business_window(self, consumer: impl Into<String>, retain: impl Into<Retain>) -> Self {
        self.set(consumer.into(), Kept::BusinessKeys, retain.into())
    }

    /// How long to keep the dead letters of this consumer after their last failure, instead of its handler's
    /// `letter_retain`. The pruner then discards them unless they are marked for replay, so their messages never take
    /// effect. A letter whose message has an unsettled effect stays. The default window does not apply to letters.
    pub fn letter_window(self, consumer: impl Into<String>, retain: impl Into<Retain>) -> Self {
        self.set(consumer.into(), Kept::Letters, retain.into())
    }

    /// How long the broker may redeliver a message to consumers without their own redelivery window.
    pub fn default_redelivery(mut self, window: Duration) -> Self {
        self.default.redelivery = Some(window);
        self
    }

    /// How long the broker may redeliver a message to this consumer, instead of its handler's `redelivery`.
    pub fn redelivery(mut self, consumer: impl Into<String>, window: Duration) -> Self {
        self.of(consumer).redelivery = Some(window);
        self
    }

    /// Checks that every claim is kept for longer than its message may be redelivered, as far as both are known. A
    /// window of zero length is always too short.
    ///
    /// # Errors
    ///
    /// The first window that is too short.
    pub fn check(&self) -> Result<(), InvalidWindow> {
        let default = (None, &self.default);
        let named = self.of_consumers.iter();
        for (consumer, window) in named.map(|(name, window)| (Some(name), window)).chain([default]) {
            // If no redelivery window is known, a window of zero length is still too short.
            let redelivery = window.redelivery.or(self.default.redelivery);
            let redelivery = redelivery.unwrap_or_default();
            let retain = window.retain.or(self.default.retain);
            // A letter's claim outlives it, so the redelivery window does not matter for letters.
            for (retain, least, is_business, is_letters) in [
                (retain, redelivery, false, false),
                (window.business, redelivery, true, false),
                (window.letters, Duration::ZERO, false, true),
            ] {
                if let Some(retain) = retain.filter(|retain| !retain.exceeds(least)) {
                    return Err(InvalidWindow {
                        consumer: consumer.cloned(),
                        retain,
                        redelivery,
                        is_business,
                        is_letters,
                    });
                }
            }
        }
        Ok(())
    }

    /// Checks that days may be dropped after this long, whichever consumers have claims in them.
    pub(crate) fn check_days(&self, retain: Retain) -> Result<(), InvalidWindow> {
        let of = |consumer: Option<&str>| {
            let window = consumer.and_then(|consumer| self.of_consumers.get(consumer));
            let redelivery = window.and_then(|window| window.redelivery);
            let redelivery = redelivery.or(self.default.redelivery).unwrap_or_default();
            if retain.exceeds(redelivery) {
                return Ok(());
            }
            Err(InvalidWindow {
                consumer: consumer.map(ToOwned::to_owned),
                retain,
                redelivery,
                is_business: false,
                is_letters: false,
            })
        };
        self.by_day.iter().try_for_each(|consumer| of(Some(consumer)))?;
        of(None)
    }

    /// How long the claims of this consumer are kept.
    #[must_use]
    pub fn retain_of(&self, consumer: &str) -> Option<Retain> {
        let window = self.of_consumers.get(consumer);
        window.and_then(|window| window.retain).or(self.default.retain)
    }

    /// How long the business keys of this consumer are kept: forever, unless it has a window for them.
    #[must_use]
    pub fn business_retain_of(&self, consumer: &str) -> Retain {
        let window = self.of_consumers.get(consumer);
        window.and_then(|window| window.business).unwrap_or(Retain::Forever)
    }

    /// How long the dead letters of this consumer are kept: forever, unless it has a window for them.
    #[must_use]
    pub fn letter_retain_of(&self, consumer: &str) -> Retain {
        self.declared_for_letters(consumer).unwrap_or(Retain::Forever)
    }

    pub(crate) fn declared_for_letters(&self, consumer: &str) -> Option<Retain> {
        self.of_consumers.get(consumer)?.letters
    }

    /// How long the table by days keeps its days at least: the longest window of the handlers with `time`, or the
    /// default if this program has none. A day also stays for each consumer that has claims in it.
    #[must_use]
    pub fn retain_of_days(&self) -> Option<Retain> {
        if self.by_day.is_empty() {
            return self.default.retain;
        }
        // A handler without a window has the default, or keeps its claims forever.
        let windows = self
            .by_day
            .iter()
            .map(|consumer| Some(self.retain_of(consumer).unwrap_or(Retain::Forever)));
        windows.fold(None, longest)
    }

    /// Which of these consumers have no window. Consumers of this program whose claims are versions need none.
    pub(crate) fn without_window(&self, consumers: &[String]) -> Vec<String> {
        let has_versions =
            |consumer: &str| handlers().any(|handler| handler.has_version && handler.consumer == consumer);
        consumers
            .iter()
            .filter(|consumer| self.retain_of(consumer).is_none() && !has_versions(consumer))
            .cloned()
            .collect()
    }

    /// The windows beside an inbox whose oldest row has waited for this time. Every claim is kept that much longer.
    pub(crate) fn lengthened(&self, time: Duration) -> Self {
        let mut windows = self.clone();
        windows.has_inbox = true;
        for window in windows.of_consumers.values_mut().chain([&mut windows.default]) {
            for retain in [&mut window.retain, &mut window.business] {
                if let Some(Retain::For(retain)) = retain {
                    *retain = retain.saturating_add(time);
                }
            }
        }
        windows
    }

    /// Raises a consumer's windows to those in its record. It gives no window to what would otherwise be kept forever.
    pub(crate) fn raise(&mut self, consumer: &str, recorded: RecordedWindows) {
        for (kept, recorded) in [
            (Kept::Claims, recorded.retain),
            (Kept::BusinessKeys, recorded.business_retain),
            (Kept::Letters, recorded.letter_retain),
        ] {
            let recorded = recorded.map(decode);
            let default = *self.default.for_kept(kept);
            let own = self
                .of_consumers
                .get_mut(consumer)
                .and_then(|window| *window.for_kept(kept));
            let Some(window) = own.or(default) else { continue };
            // If the record has no window, a handler's own has not been accepted yet, and the default still applies.
            let least = recorded.or(default).unwrap_or(Retain::Forever);
            if window.longer(least) == window {
                continue;
            }
            if !self.set_by_name.contains(&(consumer.to_owned(), kept)) {
                *self.of(consumer).for_kept(kept) = Some(least);
            } else if recorded.is_some() {
                self.below_record.insert(consumer.to_owned());
            }
        }
    }

    fn set(mut self, consumer: String, kept: Kept, retain: Retain) -> Self {
        *self.of(&consumer).for_kept(kept) = Some(retain);
        self.set_by_name.insert((consumer, kept));
        self
    }

    /// The consumers with their own windows.
    pub(crate) fn named(&self) -> impl Iterator<Item = &str> {
        self.of_consumers.keys().map(String::as_str)
    }

    pub(crate) fn default_retain(&self) -> Option<Retain> {
        self.default.retain
    }

    fn of(&mut self, consumer: impl Into<String>) -> &mut Window {
        self.of_consumers.entry(consumer.into()).or_default()
    }
}

fn longest(one: Option<Retain>, other: Option<Retain>) -> Option<Retain> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.longer(other)),
        (one, other) => one.or(other),
    }
}

/// A retention window that does not exceed the redelivery window.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub struct InvalidWindow {
    /// The consumer whose window is too short; `None` for the default window.
    pub consumer: Option<String>,
    /// How long claims would be kept.
    pub retain: Retain,
    /// How long the broker may redeliver.
    pub redelivery: Duration,
    /// Whether the window is that for business keys.
    pub is_business: bool,
    /// Whether the window is that for dead letters, which only has to be longer than zero.
    pub is_letters: bool,
}

impl fmt::Display for InvalidWindow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = if self.is_letters {
            "dead letters"
        } else if self.is_business {
            "business keys"
        } else {
            "claims"
        };
        match &self.consumer {
            Some(consumer) => write!(f, "the {what} of the consumer `{consumer}`")?,
            None => write!(f, "{what}")?,
        }
        if self.is_letters {
            return f
                .write_str(" would be discarded before anyone could replay them; give them a window such as `30d`");
        }
        if self.redelivery.is_zero() {
            return f.write_str(" would not be kept at all, so every redelivery runs again; keep them for longer than the broker may redeliver");
        }
        let redelivery = duration::write(self.redelivery);
        write!(
            f,
            " would be kept for {}, and the broker may redeliver for {redelivery}: a message redelivered after its claim is gone runs a second time; keep them for longer than {redelivery}",
            self.retain
        )
    }
}

#[cfg(test)]
mod tests;
