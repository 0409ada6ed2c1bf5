//! The texts that pausing a consumer and pausing a handler have in common.

pub(super) const RIGHTS: &str =
    "SELECT, INSERT, UPDATE and DELETE on idem_pauses, and SELECT and DELETE on idem_processes";
pub(super) const DELAY: &str = "this takes effect on every replica within five seconds";
pub(super) const NOT_PAUSED: &str = "was not paused; `idem status` lists the pauses";
pub(super) const START_FIRST: &str = "start the service first. A service only reports its sources if it has the tables \
    that `idem migrate --letters` creates";
