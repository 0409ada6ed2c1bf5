//! *Jobs*: replays and drops of many dead letters that are stored in the database, so that any process can show, stop
//! or continue them.
//!
//! A job lists its dead letters before it changes any. Each step then changes some dead letters and their rows in that
//! list in one transaction, so the list is right whenever the process dies.

pub(crate) mod entry;
pub(super) mod run;
mod stop;
