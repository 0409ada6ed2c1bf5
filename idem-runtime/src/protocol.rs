//! The delivery algorithm: begin a transaction, insert the claim, run the handler's body, check that the transaction is
//! intact, and commit. Start reading in `driver.rs`.
//!
//! May import only the foundations.

pub(crate) mod autonomous;
pub(crate) mod checkout;
pub(crate) mod claimant;
pub(crate) mod connection;
mod cut_off;
pub(crate) mod decide;
pub(crate) mod driver;
pub(crate) mod failpoints;
pub(crate) mod first_use;
pub(crate) mod hooks;
pub(crate) mod letter;
pub(crate) mod mailbox;
pub(crate) mod placeholders;
pub(crate) mod quota;
pub(crate) mod received;
pub(crate) mod request;
pub(crate) mod slot;
pub(crate) mod source;
pub(crate) mod steps;
pub(crate) mod stores;
pub(crate) mod tenant;
pub(crate) mod trace;
pub(crate) mod unanswered;
pub(crate) mod waitlist;
pub(crate) mod watchdog;
