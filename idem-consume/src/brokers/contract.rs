//! The tests that a [broker of your own](crate::custom) has to pass, with the real loop and a real server.
//!
//! Implement [`Fixture`], and call [`check`] in a test. The checks are:
//!
//! | Check | What must hold |
//! |---|---|
//! | `intact` | More messages than the prefetch arrive, with their ids, payloads and headers. |
//! | `acknowledged` | After a stop, acknowledged messages do not come again. |
//! | `stop`, `drop`, `cut` | Unacknowledged messages come again as redeliveries, although later ones were acknowledged: after a stop, a dropped consumer, and a lost connection. |
//! | `order` | If the broker claims an order, each key's messages keep it, also across a stop. |
//! | `failure` | A failing message is retried and becomes a dead letter, while others go on. |
//! | `oversized` | A dead letter that is too large for the table is forwarded, or else comes again. |
//!
//! They do not restart the server, run two consumers at once, or outlast an ack deadline. Later versions may add checks
//! of what [the module `custom`](crate::custom) already demands.

mod checks;
mod fixture;
mod trial;

use idem::Backend;
use sqlx::Pool;

pub use fixture::{Fixture, Sample};
use trial::Trial;

/// The error of a failed check.
#[derive(Debug, thiserror::Error)]
#[error("the broker fails the check `{check}`: {what}")]
#[non_exhaustive]
pub struct Violation {
    /// The check's name.
    pub check: &'static str,
    /// What went wrong.
    pub what: String,
}

/// Runs each check on a new queue. Pass a throw-away database, which gets idem's tables and a dead letter; a file of
/// SQLite will do. The queues are not deleted.
///
/// # Errors
///
/// The first check that fails, also if the fixture or the database is the cause.
pub async fn check<DB: Backend>(fixture: &impl Fixture, pool: &Pool<DB>) -> Result<(), Violation> {
    macro_rules! run {
        ($($name:ident)+) => {$(
            let check = stringify!($name);
            let checking = async { checks::$name(&Trial::new(fixture, pool, check).await?).await };
            Box::pin(checking).await.map_err(|error| Violation { check, what: crate::error::describe(&*error) })?;
        )+};
    }
    run!(intact acknowledged stop drop cut order failure oversized);
    Ok(())
}
