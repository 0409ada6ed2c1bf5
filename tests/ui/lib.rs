//! What the cases of effects share. The cases are beside this file, and `ui.rs` runs them.
// Without an attribute of ours, rustdoc would allow `unused` in the cases of `pass`.
#![doc(test(attr(warn(unused))))]

#[cfg(doctest)]
mod pass;

use std::future::{Ready, ready};
use std::io;
use std::time::Duration;

use idem::effects::{EffectKey, Found, Provider};

/// Remembers a key for a day.
pub const STRIPE: Provider = Provider::keyed(Duration::from_hours(24));

/// A call.
pub fn pay<R>(_: &EffectKey, _: R) -> Ready<io::Result<u64>> {
    ready(Ok(1))
}

/// A search.
pub fn look_up(_: &EffectKey) -> Ready<io::Result<Found<u64>>> {
    ready(Ok(Found::NotSeen))
}
