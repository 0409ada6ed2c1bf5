//! The retention and redelivery windows of all consumers, and the check that they fit each other.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fmt;
use std::time::Duration;

use crate::registry::handlers;
use crate::registry::recorded::{RecordedWindows, decode};
use crate::registry::retain::Retain;
use idem_duration as duration;

/// How long the claims of each consumer are kept, and how long its broker may redeliver.
///
/// A consumer without a window is never pruned. Business keys are kept forever unless they have their own window,
/// because two messages may ask for the same action however far apart they are. Versions are always kept, whatever the
/// windows say.
///
/// A pruner never goes below the windows that a `Service` or `idem::declare` has recorded for a consumer, unless you
/// name that consumer in [`window`](Self::window), [`business_window`](Self::business_window) or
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
    /// Whether the default for claims only applies to the consumers that have a record in the database.
    default_needs_record: bool,
    /// The consumers whose handlers keep their claims in the table that is partitioned by day.
    by_day: Vec<&'static str>,
    /// The retention periods that were set for one consumer by name. They apply even if the database has a longer
    /// period stored for that consumer.
    set_by_name: HashSet<(String, WindowKind)>,
    /// The consumers whose retention period was set by name, and is shorter than the one stored in the database.
    pub(crate) below_record: BTreeSet<String>,
    /// Whether the database has an inbox. A claim is then kept for as long as the inbox holds a message whose id is the
    /// claim's key.
    pub(crate) has_inbox: bool,
}

/// What a retention period applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum WindowKind {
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
    fn lengthen(&mut self, time: Duration) {
        for retain in [&mut self.retain, &mut self.business] {
            if let Some(Retain::For(retain)) = retain {
                *retain = retain.saturating_add(time);
            }
        }
    }

    fn for_kind(&mut self, kind: WindowKind) -> &mut Option<Retain> {
        match kind {
            WindowKind::Claims => &mut self.retain,
            WindowKind::BusinessKeys => &mut self.business,
            WindowKind::Letters => &mut self.letters,
        }
    }
}

impl Windows {
    /// Creates a set without any window, with which nothing is pruned.
    pub fn new() -> Self {
        Self::default()
    }

    /// Collects the windows that this program's handlers declare as `retain`, `business_retain`, `letter_retain` and
    /// `redelivery`. If several handlers share a consumer's name, the longest window counts.
    pub fn of_handlers() -> Self {
        let mut windows = Self::new();
        for handler in handlers() {
            let window = windows.window_mut(handler.consumer);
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

    /// For a pruner that knows no handlers: limits the default window to the consumers with a record. Any other one's handler
    /// may keep its claims forever.
    #[doc(hidden)]
    pub fn default_needs_record(mut self) -> Self {
        self.default_needs_record = true;
        self
    }

    /// How long to keep the claims of this consumer, instead of its handler's `retain`.
    pub fn window(self, consumer: impl Into<String>, retain: impl Into<Retain>) -> Self {
        self.set(consumer.into(), WindowKind::Claims, retain.into())
    }

    /// How long to keep the business keys of this consumer, instead of its handler's `business_retain`.
    pub fn business_window(self, consumer: impl Into<String>, retain: impl Into<Retain>) -> Self {
        self.set(consumer.into(), WindowKind::BusinessKeys, retain.into())
    }

    /// How long to keep the dead letters of this consumer after their last failure, instead of its handler's
    /// `letter_retain`. The pruner then discards them unless they are marked for replay, so their messages never take
    /// effect. A letter whose message has an unsettled effect stays. The default window does not apply to letters.
    pub fn letter_window(self, consumer: impl Into<String>, retain: impl Into<Retain>) -> Self {
        self.set(consumer.into(), WindowKind::Letters, retain.into())
    }

    /// How long the broker may redeliver a message to consumers without their own redelivery window.
    pub fn default_redelivery(mut self, window: Duration) -> Self {
        self.default.redelivery = Some(window);
        self
    }

    /// How long the broker may redeliver a message to this consumer, instead of its handler's `redelivery`.
    pub fn redelivery(mut self, consumer: impl Into<String>, window: Duration) -> Self {
        self.window_mut(consumer).redelivery = Some(window);
        self
    }

    /// Checks that every claim is kept for longer than its message may be redelivered, as far as both are known. A
    /// window of zero length is always too short.
    ///
    /// # Errors
    ///
    /// Returns the first window that is too short.
    pub fn check(&self) -> Result<(), InvalidWindow> {
        let default = (None, &self.default);
        let named = self.of_consumers.iter();
        for (consumer, window) in named.map(|(name, window)| (Some(name), window)).chain([default]) {
            // Claims must be kept for longer than the broker may redeliver a message. If that time is unknown, take it
            // as zero, which still rejects a retention period of zero.
            let redelivery = window.redelivery.or(self.default.redelivery);
            let redelivery = redelivery.unwrap_or_default();
            let retain = window.retain.or(self.default.retain);
            // The retention period of dead letters only has to be longer than zero. When a dead letter is removed, its
            // claim stays, and still stops redeliveries.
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

    /// Checks that daily partitions may be dropped after `retain`. It has to exceed the broker's redelivery period for
    /// every consumer that has claims in those partitions, and the default redelivery period.
    pub(crate) fn check_days(&self, retain: Retain) -> Result<(), InvalidWindow> {
        let check_consumer = |consumer: Option<&str>| {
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
        self.by_day
            .iter()
            .try_for_each(|consumer| check_consumer(Some(consumer)))?;
        check_consumer(None)
    }

    /// How long the claims of this consumer are kept.
    #[must_use]
    pub fn retain_of(&self, consumer: &str) -> Option<Retain> {
        let window = self.of_consumers.get(consumer);
        window.and_then(|window| window.retain).or(self.default_retain())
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
        // A daily partition is kept for the longest retention period among the consumers that use it. A consumer
        // without its own period uses the default, and without a default it keeps its claims forever.
        let windows = self
            .by_day
            .iter()
            .map(|consumer| Some(self.retain_of(consumer).unwrap_or(Retain::Forever)));
        windows.fold(None, longest)
    }

    /// Returns those of these consumers that have no retention period. It leaves out this program's handlers with
    /// `version`, whose claims are never pruned.
    pub(crate) fn without_window(&self, consumers: &[String]) -> Vec<String> {
        let has_versions =
            |consumer: &str| handlers().any(|handler| handler.has_version && handler.consumer == consumer);
        consumers
            .iter()
            .filter(|consumer| self.retain_of(consumer).is_none() && !has_versions(consumer))
            .cloned()
            .collect()
    }

    /// Returns these retention periods with `time`, the age of the inbox's oldest row, added to those for claims and
    /// business keys.
    pub(crate) fn lengthened(&self, time: Duration) -> Self {
        let mut windows = self.clone();
        windows.has_inbox = true;
        for window in windows.of_consumers.values_mut().chain([&mut windows.default]) {
            window.lengthen(time);
        }
        windows
    }

    /// Adds `time` to one consumer's retention periods for claims and business keys.
    pub(crate) fn lengthen(&mut self, consumer: &str, time: Duration) {
        let retain = self.retain_of(consumer);
        let window = self.window_mut(consumer);
        window.retain = retain;
        window.lengthen(time);
    }

    /// Keeps everything of this consumer forever.
    #[cfg(feature = "declarations")]
    pub(crate) fn keep(&mut self, consumer: &str) {
        let window = self.window_mut(consumer);
        for kind in [WindowKind::Claims, WindowKind::BusinessKeys, WindowKind::Letters] {
            *window.for_kind(kind) = Some(Retain::Forever);
        }
    }

    /// Raises a consumer's retention periods to at least those stored in the database (`recorded`). A period that the
    /// program set for this consumer by name stays, and is noted in `below_record`. What has no period gets none, so it
    /// is still kept forever.
    pub(crate) fn raise(&mut self, consumer: &str, recorded: RecordedWindows) {
        if self.default_needs_record {
            let default = self.default.retain;
            let window = self.window_mut(consumer);
            window.retain = window.retain.or(default);
        }
        for (kind, recorded) in [
            (WindowKind::Claims, recorded.retain),
            (WindowKind::BusinessKeys, recorded.business_retain),
            (WindowKind::Letters, recorded.letter_retain),
        ] {
            let recorded = recorded.map(decode);
            let default = *self.default.for_kind(kind);
            let own = self
                .of_consumers
                .get_mut(consumer)
                .and_then(|window| *window.for_kind(kind));
            let Some(window) = own.or(default) else { continue };
            // Choose the shortest period that is allowed. If none is stored, nobody has accepted the handler's own
            // period yet, so use the default period, or else "forever".
            let least = recorded.or(default).unwrap_or(Retain::Forever);

            // The period is already long enough.
            if window.longer(least) == window {
                continue;
            }
            if !self.set_by_name.contains(&(consumer.to_owned(), kind)) {
                *self.window_mut(consumer).for_kind(kind) = Some(least);
            } else if recorded.is_some() {
                self.below_record.insert(consumer.to_owned());
            }
        }
    }

    fn set(mut self, consumer: String, kind: WindowKind, retain: Retain) -> Self {
        *self.window_mut(&consumer).for_kind(kind) = Some(retain);
        self.set_by_name.insert((consumer, kind));
        self
    }

    /// Returns the consumers that have retention or redelivery periods of their own.
    pub(crate) fn named(&self) -> impl Iterator<Item = &str> {
        self.of_consumers.keys().map(String::as_str)
    }

    pub(crate) fn default_retain(&self) -> Option<Retain> {
        self.default.retain.filter(|_| !self.default_needs_record)
    }

    fn window_mut(&mut self, consumer: impl Into<String>) -> &mut Window {
        self.of_consumers.entry(consumer.into()).or_default()
    }
}

/// Returns the longer of two retention periods, or the only one that is set.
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
            return f.write_str(
                " would be dropped before anyone could replay them. Give them a retention window such as `30d`",
            );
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
