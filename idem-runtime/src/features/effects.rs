//! Effects: calls to other systems that must act once for each message, and the ledger, the table that records them.

pub(crate) mod checks;
#[cfg(feature = "effects")]
pub(crate) mod effect;
#[cfg(feature = "effects")]
pub(crate) mod entry;
#[cfg(feature = "effects")]
pub(crate) mod filter;
#[cfg(feature = "effects")]
pub(crate) mod key;
#[cfg(feature = "effects")]
pub(crate) mod names;
#[cfg(feature = "effects")]
pub(crate) mod provider;
pub(crate) mod prune;
#[cfg(feature = "effects")]
pub(crate) mod queries;
#[cfg(feature = "effects")]
pub(crate) mod read;
#[cfg(feature = "effects")]
pub(crate) mod record;
#[cfg(feature = "effects")]
pub(crate) mod resolve;
pub(crate) mod retries;
#[cfg(feature = "effects")]
pub(crate) mod settle;
#[cfg(feature = "effects")]
pub(crate) mod table;
#[cfg(feature = "effects")]
pub(crate) mod telemetry;

#[cfg(feature = "effects")]
pub use crate::{
    features::effects::effect::{Call, Effect, Failed, Found},
    features::effects::entry::{Entry, Status},
    features::effects::filter::Filter,
    features::effects::key::{EffectKey, InvalidEffectKey, set_namespace},
    features::effects::provider::Provider,
    features::effects::settle::Settled,
    features::effects::table::Ledger,
    protocol::source::EffectSource,
};
