//! The options of `idem dead`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum, value_parser};
use idem::failures::State;

use super::time::{self, Moment};

pub(super) const EXAMPLES: &str = "\
Examples:
  idem dead groups
  idem dead list --consumer billing --since 2h
  idem dead show 17
  idem dead replay --group 3fa9c01b7e --rate 50
  idem dead replay 17 --payload corrected.json
  idem dead stop 4
  idem dead drop --before 30d --dry-run";

#[derive(Debug, Subcommand)]
pub(crate) enum DeadAction {
    /// List letters, in the order in which they were given up
    List {
        /// How many letters to show
        #[arg(long, value_name = "LETTERS", default_value_t = 30, value_parser = value_parser!(u32).range(1..))]
        limit: u32,
        /// Show the page that follows this letter
        #[arg(long, value_name = "ID")]
        after: Option<i64>,
        #[command(flatten)]
        filter: FilterArgs,
    },

    /// Show one line for each consumer and kind of error, the largest group first
    ///
    /// Errors are of one kind if they differ only in numbers, ids and quoted values, which are shown as `?`. An HTTP
    /// status is kept.
    Groups(FilterArgs),

    /// Show one letter with its error, headers and payload
    Show(ShowArgs),

    /// Mark letters for replay by a worker in your program
    ///
    /// Only your program has the handlers, so nothing happens until it runs a `Service` or `idem::DeadLetters::worker`.
    /// A letter whose replay succeeds is removed. One that fails is dead again, with its new error. A letter
    /// with an effect that was undone is skipped, unless it is the only one that you name.
    Replay(ReplayArgs),

    /// Delete letters, so that their messages never take effect
    ///
    /// Asks first, and spares letters that arrive or change after the question. Each claim stays as discarded for
    /// another retention window, which stops late copies. Under `gapless`, only the next version can be skipped, and
    /// the letters that waited for it are then replayed.
    Drop(DiscardArgs),

    /// Like `drop`, but keep the letters for reference
    ///
    /// An archived letter cannot be replayed. It stays until its window ends, or until you drop it with `--state
    /// archived`.
    Archive(DiscardArgs),

    /// Show the replays and drops that are not finished, whichever process has started them
    Jobs {
        /// Show only this job, even if it is finished
        job: Option<i64>,
    },

    /// Stop a replay or a drop, and unmark the letters that have not been replayed
    ///
    /// What was replayed or dropped stays so. A letter whose replay is under way stays marked if that takes more than
    /// three seconds; the exit code is then 1, and you can stop the job again.
    Stop {
        /// The job's id, from `idem dead jobs`
        job: i64,
    },

    /// Continue a replay or a drop whose process has died
    ///
    /// Only the letters that were confirmed are changed, and only if they are still as they were.
    Continue {
        /// The job's id, from `idem dead jobs`
        job: i64,
    },
}

#[derive(Debug, Args)]
pub(crate) struct ShowArgs {
    /// The letter's id
    pub(crate) id: i64,

    /// Write only the payload: byte for byte to a file or pipe, escaped to a terminal
    #[arg(long)]
    pub(crate) payload: bool,

    /// Write the payload as it arrived, even if it has been corrected
    #[arg(long, requires = "payload")]
    pub(crate) original: bool,

    /// Write the payload of this copy, which the producer has sent since
    #[arg(long, value_name = "COPY", requires = "payload", conflicts_with = "original")]
    pub(crate) copy: Option<i64>,
}

#[derive(Debug, Args)]
pub(crate) struct ReplayArgs {
    /// Replay at most this many letters per second for each consumer
    #[arg(long, value_name = "LETTERS", value_parser = value_parser!(u32).range(1..))]
    pub(crate) rate: Option<u32>,

    /// Replay one letter with the corrected payload in this file, or `-` for stdin
    ///
    /// The message must keep its key. The letter also keeps its original payload.
    #[arg(long, value_name = "FILE", conflicts_with = "rate")]
    pub(crate) payload: Option<PathBuf>,

    /// Use the payload even if it is broken JSON, or another letter was given the same one
    #[arg(long, requires = "payload")]
    pub(crate) force: bool,

    #[command(flatten)]
    pub(crate) change: ChangeArgs,
}

#[derive(Debug, Args)]
pub(crate) struct DiscardArgs {
    /// Do not ask for confirmation (required without a terminal)
    #[arg(long, short)]
    pub(crate) yes: bool,

    #[command(flatten)]
    pub(crate) change: ChangeArgs,
}

/// What the commands that change letters share.
#[derive(Debug, Args)]
pub(crate) struct ChangeArgs {
    /// Show which letters are selected, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,

    /// Select all letters that are not archived (required without a filter)
    #[arg(long, conflicts_with = "FilterArgs")]
    pub(crate) all: bool,

    #[command(flatten)]
    pub(crate) filter: FilterArgs,
}

/// A letter has to meet all of these.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
#[command(next_help_heading = "Filters")]
pub(crate) struct FilterArgs {
    /// Only the letters with these ids
    #[arg(value_name = "ID")]
    pub(crate) ids: Vec<i64>,

    /// Only letters of this consumer
    #[arg(long)]
    pub(crate) consumer: Option<String>,

    /// Only letters whose message has this key, as it is stored, or this id if they have no key
    #[arg(long)]
    pub(crate) key: Option<String>,

    /// Only letters of this group, from `idem dead groups`
    #[arg(long)]
    pub(crate) group: Option<String>,

    /// Only letters in this state [default: all but archived]
    #[arg(long, value_enum)]
    pub(crate) state: Option<LetterState>,

    /// Only letters that last failed at this time or later: 2h (ago), 2026-11-30 or 2026-11-30T09:15 (UTC)
    #[arg(long, value_name = "TIME", value_parser = time::moment)]
    pub(crate) since: Option<Moment>,

    /// Only letters that last failed before this time
    #[arg(long, value_name = "TIME", value_parser = time::moment)]
    pub(crate) before: Option<Moment>,
}

impl FilterArgs {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum LetterState {
    /// Someone has to decide
    Dead,
    /// Waits for the letter of an earlier version
    Waiting,
    /// Marked for replay
    Replay,
    /// Only kept for reference
    Archived,
}

impl From<LetterState> for State {
    fn from(state: LetterState) -> Self {
        match state {
            LetterState::Dead => Self::Dead,
            LetterState::Waiting => Self::Waiting,
            LetterState::Replay => Self::Replay,
            LetterState::Archived => Self::Archived,
        }
    }
}
