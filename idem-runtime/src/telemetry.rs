//! Reports deliveries to the features `metrics` and `tracing`.

#[cfg(feature = "metrics")]
pub(crate) mod catalog;
pub(crate) mod ending;
#[cfg(feature = "tracing")]
pub(crate) mod log;
#[cfg(feature = "metrics")]
pub(crate) mod meter;
#[cfg(feature = "metrics")]
pub(crate) mod series;
#[cfg(feature = "metrics")]
pub(crate) mod shares;
