#![doc = include_str!("../README.md")]

mod driver;
mod orm;
mod savepoints;

pub use crate::driver::{Driver, Joinable, pool};
pub use crate::orm::Orm;
