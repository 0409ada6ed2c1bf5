//! A whole service: consumers with routes, the relay, the pruner and the replayer, under one start, one health and one
//! stop. The guide has [a chapter](idem::guide::service) on it.

#[cfg(feature = "admin")]
pub mod admin;
mod builder;
#[cfg(feature = "console")]
mod console;
mod content;
mod extract;
mod handler;
mod health;
mod parts;
mod pattern;
mod router;
mod routes;
mod run;
mod start;
mod supervise;

pub use builder::Service;
pub use content::{Content, Envelope, RouteBy};
pub use extract::{Bytes, FromMessage, Headers, Json, Key, MessageId, State};
pub use handler::{Handler, Parameter, Parameters};
pub use health::{Health, Monitor, Part};
pub use router::Router;
