//! The parts of `tests/support` that the contract uses. The whole of it needs every driver, and Linux.
#![allow(
    dead_code,
    unreachable_pub,
    clippy::unused_self,
    reason = "these files are written for a library"
)]

#[path = "../../support/cancel.rs"]
mod cancel;
#[path = "../../support/fixture.rs"]
mod fixture;
#[path = "../../support/proxy.rs"]
mod proxy;
#[path = "../../support/shuffle.rs"]
mod shuffle;

pub(crate) use cancel::{cancelled_after, poll_times};
pub(crate) use fixture::Fixture;
pub(crate) use proxy::{Proxy, Wire};
pub(crate) use shuffle::shuffled;
