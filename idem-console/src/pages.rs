//! The pages. Each reads through the library's API for operators, and then renders what it has read.

mod confirmation;
pub(crate) mod effects;
pub(crate) mod handler;
pub(crate) mod inbox;
pub(crate) mod letters;
pub(crate) mod message;
pub(crate) mod outbox;
pub(crate) mod overview;
mod rows;
