//! Verdicts, attempts and dead letters.

pub(crate) mod alone;
pub(crate) mod attempt;
pub(crate) mod contents;
pub(crate) mod counts;
pub(crate) mod dead_letters;
pub(crate) mod filter;
pub(crate) mod give_up;
pub(crate) mod letter;
pub(crate) mod replayer;
pub(crate) mod run;
pub(crate) mod second;
pub(crate) mod trace;

pub use crate::database::letters::ID_HEADER;
pub use crate::error::letter::MAX_LETTER_BYTES;
pub use crate::protocol::letter::discard::Discarded;
pub use crate::protocol::received::{On, PoolSource, ReceivedSource};
pub use crate::verdict::breaker::Outage;
pub use crate::verdict::kind::Reason;
pub use crate::verdict::policy::{FirstLetter, Rule};
pub use crate::verdict::received::Handled;
pub use filter::Filter;
pub use give_up::Put;
pub use letter::{Contents, Group, Letter, State};
pub use replayer::{Replayer, Replaying, Replays};
