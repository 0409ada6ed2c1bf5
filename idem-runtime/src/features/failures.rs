//! The public types of verdicts, attempts and dead letters.

pub use crate::backend::letters::ID_HEADER;
pub use crate::error::letter::MAX_LETTER_BYTES;
pub use crate::features::attempts::entry::{Attempts, Retry};
pub use crate::features::dead_letters::backlog::Backlog;
pub use crate::features::dead_letters::discard::Discarded;
pub use crate::features::dead_letters::entry::{Contents, Group, Letter, State};
pub use crate::features::dead_letters::filter::Filter;
pub use crate::features::dead_letters::give_up::Put;
pub use crate::features::dead_letters::replayer::{Replayer, Replaying, Replays};
pub use crate::protocol::received::{On, PoolSource, ReceivedSource};
pub use crate::verdict::breaker::Outage;
pub use crate::verdict::kind::Reason;
pub use crate::verdict::new_group::FirstLetter;
pub use crate::verdict::policy::Rule;
pub use crate::verdict::received::results::Handled;
