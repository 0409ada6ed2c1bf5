//! The rules that find unsafe changes in the handlers of a starting program, one file for each kind of change. None of
//! them does any I/O.

pub(super) mod addresses;
pub(super) mod arrivals;
pub(super) mod first_effects;
pub(super) mod ids;
pub(super) mod inboxes;
pub(super) mod keys;
pub(super) mod owners;
pub(super) mod roles;
pub(super) mod routes;
pub(super) mod senders;
pub(super) mod transfers;
pub(super) mod windows;
