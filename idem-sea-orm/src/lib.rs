#![doc = include_str!("../README.md")]

// Import the runtime as `idem`, so that this crate uses the same paths as users do.
extern crate idem_runtime as idem;

mod driver;
mod orm;
mod savepoints;

pub use crate::driver::{Driver, Joinable, pool};
pub use crate::orm::Orm;
