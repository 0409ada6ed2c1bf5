//! The list of the program's handlers, with their retention windows. The `#[idempotent]` attribute registers each
//! handler here.

pub(crate) mod calls;
mod path;
pub(crate) mod recorded;
pub(crate) mod retain;
pub(crate) mod windows;

use std::time::Duration;

use crate::registry::retain::Retain;

/// Returns this program's `#[idempotent]` handlers, from all its crates, in no particular order. Each is listed once,
/// whether or not it was ever called. The pruner and [`doctor`](crate::doctor()) read the handlers' windows from here.
///
/// ```
/// # extern crate idem_runtime as idem;
/// for handler in idem::retention::handlers() {
///     println!("{} of {}:{} is the consumer {}", handler.name, handler.file, handler.line, handler.consumer);
/// }
/// ```
///
/// A handler is only listed if it is linked. If the program uses nothing of a library crate, that crate's handlers are
/// missing.
pub fn handlers() -> impl Iterator<Item = &'static Handler> {
    inventory::iter::<Handler>.into_iter()
}

/// Describes an `#[idempotent]` handler, with the arguments that are written in its attribute.
#[derive(Debug, Clone)]
#[non_exhaustive]
#[allow(clippy::struct_excessive_bools, reason = "each says whether an argument was given")]
pub struct Handler {
    /// The consumer's name.
    pub consumer: &'static str,
    /// The function's name.
    pub name: &'static str,
    /// The expression for the key.
    pub key: &'static str,
    /// How long the claims are kept, if declared: `retain`.
    pub retain: Option<Retain>,
    /// How long the broker may redeliver, if declared: `redelivery`.
    pub redelivery: Option<Duration>,
    /// How long the business keys are kept, if declared: `business_retain`.
    pub business_retain: Option<Retain>,
    /// How often a message is tried before it becomes a dead letter, if declared: `attempts`.
    pub attempts: Option<u32>,
    /// How long a call may take, if declared: `timeout`.
    pub timeout: Option<Duration>,
    /// The first and the longest delay between attempts, if declared: `backoff`.
    pub backoff: Option<(Duration, Duration)>,
    /// How long the dead letters are kept, if declared: `letter_retain`.
    pub letter_retain: Option<Retain>,
    /// The names of the effects that use the ledger.
    pub effects: &'static [&'static str],
    /// The longest timeout among the providers of the handler's effects, or zero.
    pub longest_call: Duration,
    /// Whether the handler has a business key.
    pub has_business_key: bool,
    /// Whether the claims are versions of aggregates, which are never pruned.
    pub has_version: bool,
    /// Whether the versions have to be consecutive: `gapless`.
    pub is_gapless: bool,
    /// Whether the handler takes batches: `each`.
    pub is_batch: bool,
    /// Whether concurrent deliveries share a transaction: `coalesce`.
    pub coalesces: bool,
    /// The name of the isolation level, if it is declared together with `coalesce`.
    pub(crate) group_isolation: Option<&'static str>,
    /// Whether the handler has both `coalesce` and `allow_pool`.
    pub(crate) coalesces_with_pool: bool,
    pub(crate) allows_shared_consumer: bool,
    /// The strings that the expressions of its keys may end in.
    pub(crate) words_in_keys: &'static [&'static str],
    /// The attribute's optional arguments as they are written, for a service's report.
    #[doc(hidden)]
    pub arguments: &'static [(&'static str, &'static str)],
    /// The name and the value of each part of the declaration, normalised so that harmless edits do not change them.
    pub(crate) normal_form: &'static [(&'static str, &'static str)],
    /// All the handler's effects, including those with `no_ledger`.
    pub(crate) effect_facts: &'static [EffectFacts],
    /// The expression for the message's time, if declared: `time`.
    pub time: Option<&'static str>,
    /// The handler's module.
    pub module: &'static str,
    /// Returns the name of a type that is declared inside the function.
    marker: Option<fn() -> &'static str>,
    /// The handler's file, as the compiler names it.
    pub file: &'static str,
    /// The line of the attribute.
    pub line: u32,
}

inventory::collect!(Handler);

/// The properties of one effect that are recorded in the database, so that a start can detect changes to them.
#[derive(Debug)]
#[cfg_attr(
    not(feature = "declarations"),
    allow(dead_code, reason = "only that feature reads it")
)]
pub struct EffectFacts {
    pub(crate) name: &'static str,
    /// The name of the provider's constant.
    pub(crate) provider: &'static str,
    /// How long the provider remembers a key, if it takes keys.
    pub(crate) window: Option<Duration>,
    pub(crate) has_ledger: bool,
}

impl EffectFacts {
    /// Called by the attribute's expansion.
    #[must_use]
    pub const fn new(name: &'static str, provider: &'static str, window: Option<Duration>, has_ledger: bool) -> Self {
        Self {
            name,
            provider,
            window,
            has_ledger,
        }
    }
}

impl Handler {
    /// Whether the attribute would accept `attempts` beside this handler's other arguments.
    #[doc(hidden)]
    #[must_use]
    pub fn can_count_attempts(&self) -> bool {
        self.time.is_none() && self.effect_facts.iter().all(|effect| effect.has_ledger)
    }

    /// Whether it has an effect whose provider takes no idempotency key.
    #[doc(hidden)]
    #[must_use]
    pub fn has_unrepeatable_effect(&self) -> bool {
        self.effect_facts.iter().any(|effect| effect.window.is_none())
    }

    /// Whether the handler uses the tables for attempts, dead letters or effects.
    pub(crate) fn needs_side_tables(&self) -> bool {
        self.attempts.is_some() || !self.effects.is_empty()
    }
}

/// The code that `#[idempotent]` generates calls these builder methods with the attribute's arguments.
#[doc(hidden)]
impl Handler {
    #[must_use]
    pub const fn new(consumer: &'static str, name: &'static str, key: &'static str) -> Self {
        Self {
            consumer,
            name,
            key,
            retain: None,
            redelivery: None,
            business_retain: None,
            attempts: None,
            timeout: None,
            backoff: None,
            effects: &[],
            longest_call: Duration::ZERO,
            letter_retain: None,
            has_business_key: false,
            has_version: false,
            is_gapless: false,
            is_batch: false,
            coalesces: false,
            group_isolation: None,
            coalesces_with_pool: false,
            allows_shared_consumer: false,
            words_in_keys: &[],
            arguments: &[],
            normal_form: &[],
            effect_facts: &[],
            time: None,
            module: "",
            marker: None,
            file: "",
            line: 0,
        }
    }

    #[must_use]
    pub const fn retain(mut self, retain: Retain) -> Self {
        self.retain = Some(retain);
        self
    }

    #[must_use]
    pub const fn redelivery_ms(mut self, milliseconds: u64) -> Self {
        self.redelivery = Some(Duration::from_millis(milliseconds));
        self
    }

    #[must_use]
    pub const fn business_retain(mut self, retain: Retain) -> Self {
        self.business_retain = Some(retain);
        self
    }

    #[must_use]
    pub const fn attempts(mut self, attempts: u32) -> Self {
        self.attempts = Some(attempts);
        self
    }

    #[must_use]
    pub const fn timeout_ms(mut self, milliseconds: u64) -> Self {
        self.timeout = Some(Duration::from_millis(milliseconds));
        self
    }

    #[must_use]
    pub const fn backoff_ms(mut self, first: u64, longest: u64) -> Self {
        self.backoff = Some((Duration::from_millis(first), Duration::from_millis(longest)));
        self
    }

    #[must_use]
    pub const fn letter_retain(mut self, retain: Retain) -> Self {
        self.letter_retain = Some(retain);
        self
    }

    #[must_use]
    pub const fn effects(mut self, effects: &'static [&'static str]) -> Self {
        self.effects = effects;
        self
    }

    #[must_use]
    pub const fn calls_for(mut self, timeout: Duration) -> Self {
        if timeout.as_nanos() > self.longest_call.as_nanos() {
            self.longest_call = timeout;
        }
        self
    }

    #[must_use]
    pub const fn business_key(mut self) -> Self {
        self.has_business_key = true;
        self
    }

    #[must_use]
    pub const fn version(mut self) -> Self {
        self.has_version = true;
        self
    }

    #[must_use]
    pub const fn gapless(mut self) -> Self {
        self.is_gapless = true;
        self
    }

    #[must_use]
    pub const fn each(mut self) -> Self {
        self.is_batch = true;
        self
    }

    #[must_use]
    pub const fn coalesce(mut self) -> Self {
        self.coalesces = true;
        self
    }

    #[must_use]
    pub const fn group_isolation(mut self, level: &'static str) -> Self {
        self.group_isolation = Some(level);
        self
    }

    #[must_use]
    pub const fn coalesce_with_pool(mut self) -> Self {
        self.coalesces_with_pool = true;
        self
    }

    #[must_use]
    pub const fn allow_shared_consumer(mut self) -> Self {
        self.allows_shared_consumer = true;
        self
    }

    #[must_use]
    pub const fn words_in_keys(mut self, words: &'static [&'static str]) -> Self {
        self.words_in_keys = words;
        self
    }

    #[must_use]
    pub const fn time(mut self, time: &'static str) -> Self {
        self.time = Some(time);
        self
    }

    #[must_use]
    pub const fn arguments(mut self, arguments: &'static [(&'static str, &'static str)]) -> Self {
        self.arguments = arguments;
        self
    }

    #[must_use]
    pub const fn normal_form(mut self, parts: &'static [(&'static str, &'static str)]) -> Self {
        self.normal_form = parts;
        self
    }

    /// Whether the key is a service's `MessageId`, and nothing else.
    #[doc(hidden)]
    #[must_use]
    pub fn is_keyed_by_message_id(&self) -> bool {
        self.normal_form.contains(&("key", "MessageId"))
    }

    /// Whether its attribute has this argument.
    #[doc(hidden)]
    #[must_use]
    pub fn has_argument(&self, name: &str) -> bool {
        self.normal_form.iter().any(|(own, _)| *own == name)
    }

    #[must_use]
    pub const fn effect_facts(mut self, effects: &'static [EffectFacts]) -> Self {
        self.effect_facts = effects;
        self
    }

    #[must_use]
    pub const fn at(mut self, module: &'static str, file: &'static str, line: u32) -> Self {
        self.module = module;
        self.file = file;
        self.line = line;
        self
    }

    #[must_use]
    pub const fn around<Marker>(mut self) -> Self {
        self.marker = Some(std::any::type_name::<Marker>);
        self
    }
}

/// Registers a handler. A macro is needed so that the file and line are those of the user's attribute.
#[doc(hidden)]
#[macro_export]
macro_rules! __register {
    ($handler:expr) => {
        const _: () = {
            struct __IdemMarker;

            $crate::expansion::submit! {
                $handler.around::<__IdemMarker>().at(
                    $crate::expansion::module_path!(),
                    $crate::expansion::file!(),
                    $crate::expansion::line!(),
                )
            }
        };
    };
}
