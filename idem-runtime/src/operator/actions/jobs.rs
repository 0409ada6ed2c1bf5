//! Replays and drops as rows in the database, which any process can show, stop or continue.
//!
//! A job lists its letters before it changes any. Each step then changes some letters and their rows in that list in
//! one transaction, so the list is right whenever the process dies.

pub(crate) mod entry;
pub(super) mod run;
mod stop;
