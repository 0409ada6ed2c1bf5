//! The public types of verdicts, attempts and dead letters.

pub use crate::backend::letters::ID_HEADER;
pub use crate::error::letter::MAX_LETTER_BYTES;
#[doc(hidden)]
pub use crate::error::mark::panic_message;
pub use crate::features::attempts::entry::{Attempts, Retry};
pub use crate::features::dead_letters::backlog::Backlog;
pub use crate::features::dead_letters::discard::Discarded;
pub use crate::features::dead_letters::entry::{Contents, Group, Letter, State};
pub use crate::features::dead_letters::filter::Filter;
pub use crate::features::dead_letters::give_up::Put;
#[doc(hidden)]
pub use crate::features::dead_letters::replayer::Holds;
pub use crate::features::dead_letters::replayer::{Replayer, Replaying, Replays};
pub use crate::protocol::received::{On, PoolSource, ReceivedSource};
#[doc(hidden)]
pub use crate::verdict::admission::Deadline;
#[doc(hidden)]
pub use crate::verdict::blame::{Culprit, asks_for_delay};
pub use crate::verdict::breaker::Outage;
#[doc(hidden)]
pub use crate::verdict::group::{describe, describe_failure};
pub use crate::verdict::kind::Reason;
pub use crate::verdict::new_group::FirstLetter;
pub use crate::verdict::policy::Rule;
pub use crate::verdict::received::Handled;
