//! Why a message's day has no partition.

use std::fmt;

use crate::message::time::day::Day;

/// Why a day that should accept messages has no partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum MissingDay {
    /// The partition has not been created yet.
    NotMade,
    /// The partition was dropped or detached: by hand, or by a pruner while the database's clock was ahead.
    Removed,
    /// The day is in the future by the database's clock, but not by this machine's: one of the clocks is wrong.
    ClocksDiffer {
        /// Today, by the database's clock.
        today: Day,
    },
}

/// Writes the end of the message of `Error::NoDay`, including the punctuation that it starts with.
impl fmt::Display for MissingDay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotMade => f.write_str(
                "; let an `idem::Pruner` run, which creates them ahead, or call `idem::retention::Days::new(&pool).create().await?`",
            ),
            Self::Removed => f.write_str(
                ", which was dropped or detached, so there is no way to tell which of its messages were processed; `idem::retention::Days::create_again`, or `idem days create --again-from DAY`, creates it again",
            ),
            Self::ClocksDiffer { today } => write!(
                f,
                ": by the database's clock today is {today}, and this machine's clock disagrees; set the clock that is wrong"
            ),
        }
    }
}
