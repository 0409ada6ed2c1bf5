//! A web console for idem: dead letters, effects, the outbox, and the story of each message.
//!
//! The recommended way is to pass a [`Console`] to `Service::console`, which serves it on the service's admin port and
//! needs the feature `console`. `idem console` serves it from the command line. To mount it in your own server, choose
//! how visitors authenticate:
//!
//! ```
//! # extern crate idem_runtime as idem;
//! use idem_console::{Access, Console};
//!
//! /// What your login puts into each request.
//! #[derive(Clone)]
//! struct Admin(String);
//!
//! fn routes<DB: idem::Backend>(pool: &sqlx::Pool<DB>) -> axum::Router {
//!     let access = Access::login(|request| Some(request.extensions.get::<Admin>()?.0.clone()));
//!     axum::Router::new().nest_service("/idem", Console::new(pool).router(access.host("admin.example.org")))
//! }
//! ```

// Import the runtime as `idem`, so that this crate uses the same paths as users do.
extern crate idem_runtime as idem;

mod access;
mod app;
mod cache;
#[cfg(debug_assertions)]
mod compiled;
mod console;
mod error;
mod guard;
mod log;
mod loops;
mod pages;
mod params;
mod problem;
mod reply;
mod routes;
mod summary;
mod text;
mod view;
mod visit;

#[doc(hidden)]
pub use crate::text::MOST_COUNTED;
pub use access::Access;
#[cfg(debug_assertions)]
#[doc(hidden)]
pub use compiled::compiled;
pub use console::{Console, Server};
pub use error::Error;
pub use log::Change;
pub use loops::{Loop, Loops};
pub use summary::{Concern, concerns};
#[doc(hidden)]
pub use view::payload::inflated;
