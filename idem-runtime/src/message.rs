//! What identifies a message, and what is stored about it: the types behind the attribute's `key`, `version`, `time`,
//! `fingerprint` and `replay`.

pub(crate) mod consumer;
pub(crate) mod fingerprint;
#[cfg(any(feature = "fingerprint", feature = "replay"))]
pub(crate) mod form;
pub(crate) mod invalid_event;
pub(crate) mod key;
pub(crate) mod pattern;
pub(crate) mod placeholder;
pub(crate) mod replay;
pub(crate) mod tenant;
pub(crate) mod time;
pub(crate) mod tombstone;
pub(crate) mod value;
pub(crate) mod version;

pub use crate::message::consumer::{InvalidConsumer, MAX_CONSUMER_BYTES};
pub use crate::message::fingerprint::Fingerprint;
pub use crate::message::invalid_event::{InvalidEvent, MAX_EVENT_BYTES, MAX_PUBLISHED_BYTES};
#[doc(hidden)]
pub use crate::message::key::OptionalKey;
pub use crate::message::key::{InvalidKey, MAX_KEY_BYTES};
pub use crate::message::key::{KafkaKey, Key, KeyWriter};
pub use crate::message::replay::Replay;
pub use crate::message::tenant::InvalidTenant;
pub use crate::message::time::Time;
pub use crate::message::time::day::Day;
pub use crate::message::time::day::InvalidTime;
pub use crate::message::value::{InvalidValue, MAX_VALUE_BYTES};
pub use crate::message::version::{InvalidVersion, Version};
