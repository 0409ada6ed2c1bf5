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
    effects::effect::{Call, Effect, Failed, Found},
    effects::entry::{Entry, Status},
    effects::filter::Filter,
    effects::key::{EffectKey, InvalidEffectKey, set_namespace},
    effects::provider::Provider,
    effects::settle::Settled,
    effects::table::Ledger,
    protocol::source::EffectSource,
};
