//! What identifies a message, and what is stored about it: the types behind the attribute's `key`, `version`, `time`,
//! `fingerprint` and `replay`.

pub(crate) mod consumer;
pub(crate) mod fingerprint;
#[cfg(any(feature = "fingerprint", feature = "replay"))]
pub(crate) mod form;
pub(crate) mod identity;
pub(crate) mod invalid_event;
pub(crate) mod key;
pub(crate) mod replay;
pub(crate) mod tenant;
pub(crate) mod time;
pub(crate) mod tombstone;
pub(crate) mod value;
pub(crate) mod version;

pub use consumer::{InvalidConsumer, MAX_CONSUMER_BYTES};
pub use fingerprint::Fingerprint;
pub use invalid_event::{InvalidEvent, MAX_EVENT_BYTES, MAX_PUBLISHED_BYTES};
pub use key::invalid::{InvalidKey, MAX_KEY_BYTES};
#[doc(hidden)]
pub use key::optional::OptionalKey;
pub use key::{KafkaKey, Key, KeyWriter};
pub use replay::Replay;
pub use tenant::InvalidTenant;
pub use time::Time;
pub use time::day::Day;
pub use time::invalid::InvalidTime;
#[doc(hidden)]
pub use tombstone::Tombstone;
pub use value::{InvalidValue, MAX_VALUE_BYTES};
pub use version::{InvalidVersion, Version};
