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
//!
//! # Pages
//!
//! | Page | Shows | Actions |
//! |---|---|---|
//! | Overview | Problems with their causes and fixes; every process, backlog, rate and schedule | Pause, resume |
//! | Handler | What one handler is doing | Pause, resume |
//! | Message | One message's timeline, last error and next attempt. Press `/` to search keys, ids and payloads. | Erase |
//! | Dead letters | Groups by error; payloads and headers | Correct, replay, drop, stop |
//! | Effects | Effects whose message is not processed | Settle |
//! | Inbox | Waiting messages, with reasons, due times, and the handler that holds up a key | Run now, drop |
//! | Outbox | Lag, relays, blocked keys, events | Retry, drop, resend |
//!
//! A timeline covers one key, so handlers that use different keys for one message have separate timelines. It shows
//! sent events only if the relay has `keep_sent`.
//!
//! A handler's page covers the last 30 minutes. Its facts come from the running processes' reports, so they cost no
//! write for each message, and a restart clears them. Each process reports a handler's ten oldest calls, and its last
//! three errors for an hour, with times by its own clock. Messages that are still at a broker are only counted for
//! their consumer, on the overview.
//!
//! # Large tables
//!
//! The console adds no indexes or writes to your deliveries. Instead, it limits what it reads, and says so on the page:
//!
//! | What | Limit |
//! |---|---|
//! | Counts, and events dropped or resent at once | 10,000 |
//! | Counts and filters of the inbox | For each handler, 10,000 messages that are due, 10,000 that are not, and 10,000 behind others |
//! | Groups of dead letters | The newest 20,000 dead letters, unless you ask for all |
//! | A message's events | Searched among the 10,000 after its claim |
//! | Payload search | The first 16 KiB of the newest 10,000 dead letters, waiting messages and events, unless compressed |
//! | Showing or correcting a payload | 128 KiB; downloads are complete |

// Import the runtime as `idem`, so that this crate uses the same paths as users do.
extern crate idem_runtime as idem;

mod access;
mod app;
mod cache;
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
mod steps;
mod summary;
mod text;
mod view;
mod visit;

#[doc(hidden)]
pub use crate::text::MOST_COUNTED;
pub use access::Access;
pub use console::{Console, Server};
pub use error::Error;
pub use log::Change;
pub use loops::{Loop, Loops};
#[doc(hidden)]
pub use steps::{Step, steps};
pub use summary::{Concern, concerns};
#[doc(hidden)]
pub use view::payload::inflated;
