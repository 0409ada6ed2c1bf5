//! The texts that pausing a consumer and pausing a handler have in common.

use idem::replicas::{PauseOptions, Replicas};

pub(super) const RIGHTS: &str =
    "SELECT, INSERT, UPDATE and DELETE on idem_pauses, and SELECT, UPDATE and DELETE on idem_processes";
pub(super) const DELAY: &str = "this takes effect on every replica within five seconds";
pub(super) const NOT_PAUSED: &str = "was not paused; `idem status` lists the pauses";
pub(super) const START_FIRST: &str = "start the service first. A service only reports its sources if it has the tables \
    that `idem migrate --letters` creates";

/// Returns a line that says so if other handlers may have to wait for the paused one.
pub(super) fn others_wait(replicas: &Replicas, handler: Option<&str>, options: PauseOptions<'_>) -> &'static str {
    if options.overtake || !handler.is_some_and(|name| replicas.may_wait_for(name)) {
        return "";
    }
    "\nother handlers will wait for its earlier messages with the same ordering key; to let them go on, repeat the command \
     with --overtake"
}
