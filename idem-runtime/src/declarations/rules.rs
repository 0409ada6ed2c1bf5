//! The rules that find what is unsafe about a start, one file for each kind of change. None of them does any I/O.

pub(super) mod addresses;
pub(super) mod arrivals;
pub(super) mod ids;
pub(super) mod keys;
pub(super) mod owners;
mod senders;
pub(super) mod transfers;
pub(super) mod windows;
