#![doc = include_str!("../README.md")]

// The code names the runtime's items by the paths that users know.
extern crate idem_runtime as idem;

mod driver;
mod orm;
mod savepoints;

pub use crate::driver::{Driver, Joinable, pool};
pub use crate::orm::Orm;
