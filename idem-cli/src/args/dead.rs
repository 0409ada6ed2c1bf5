//! The options of `idem dead`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum, value_parser};
use idem::failures::State;

use super::time::{self, Moment};

pub(super) const EXAMPLES: &str = "\
Examples:
  idem dead groups
  idem dead list --handler billing --since 2h
  idem dead show 17
  idem dead replay --group 3fa9c01b7e --rate 50
  idem dead replay 17 --payload corrected.json
  idem dead stop 4
  idem dead drop --before 30d --dry-run";

#[derive(Debug, Subcommand)]
pub(crate) enum DeadAction {
    /// List dead letters, in the order in which they were stored
    List {
        /// How many dead letters to show
        #[arg(long, value_name = "LETTERS", default_value_t = 30, value_parser = value_parser!(u32).range(1..))]
        limit: u32,
        /// Show the page that follows this dead letter
        #[arg(long, value_name = "ID")]
        after: Option<i64>,
        #[command(flatten)]
        filter: FilterArgs,
    },

    /// Show one line for each handler and kind of error, the largest group first
    ///
    /// Errors are grouped together if they differ only in numbers, ids and quoted values, which are shown as `?`. An HTTP
    /// status is kept.
    Groups(FilterArgs),

    /// Show one dead letter with its error, headers and payload
    Show(ShowArgs),

    /// Mark dead letters for replay by a worker in your program
    ///
    /// Only your program has the handlers, so nothing happens until it runs a `Service` or `idem::DeadLetters::worker`. A
    /// dead letter whose replay succeeds is removed. If the replay fails, the dead letter is kept with its new error. A
    /// dead letter with an effect that was undone is skipped, unless it is the only one that you name. Asks for
    /// confirmation if a dead letter has an ordering key, because later messages of that key may have been applied.
    Replay(ReplayArgs),

    /// Delete dead letters, so that their messages never take effect
    ///
    /// Asks for confirmation, and skips dead letters that arrive or change after the prompt. Each claim is marked as
    /// discarded and kept for another retention window, so late copies of the message do not run. Under `gapless`, only the
    /// next version can be skipped, and the dead letters that waited for it are then replayed.
    Drop(DiscardArgs),

    /// Like `drop`, but keep the dead letters for reference
    ///
    /// An archived dead letter cannot be replayed. It stays until its window ends, or until you drop it with `--state
    /// archived`.
    Archive(DiscardArgs),

    /// Show the replays and drops that are not finished, regardless of which process started them
    Jobs {
        /// Show only this job, even if it is finished
        job: Option<i64>,
    },

    /// Stop a replay or a drop, and unmark the dead letters that have not been replayed
    ///
    /// Completed replays and drops are not undone. A dead letter that is being replayed stays marked if its replay takes
    /// more than three seconds; the exit code is then 1, and you can stop the job again.
    Stop {
        /// The job's id, from `idem dead jobs`
        job: i64,
    },

    /// Continue a replay or a drop whose process has died
    ///
    /// Only the dead letters that were confirmed are changed, and only if they have not changed since.
    Continue {
        /// The job's id, from `idem dead jobs`
        job: i64,
    },
}

#[derive(Debug, Args)]
pub(crate) struct ShowArgs {
    /// The dead letter's id
    pub(crate) id: i64,

    /// Write only the payload: byte for byte to a file or pipe, escaped to a terminal
    #[arg(long)]
    pub(crate) payload: bool,

    /// Write the payload as it arrived, even if it has been corrected
    #[arg(long, requires = "payload")]
    pub(crate) original: bool,

    /// Write the payload of this copy, which the producer sent later
    #[arg(long, value_name = "COPY", requires = "payload", conflicts_with = "original")]
    pub(crate) copy: Option<i64>,
}

#[derive(Debug, Args)]
pub(crate) struct ReplayArgs {
    /// Replay at most this many dead letters per second for each handler
    #[arg(long, value_name = "LETTERS", value_parser = value_parser!(u32).range(1..))]
    pub(crate) rate: Option<u32>,

    /// Replay one dead letter with the corrected payload in this file, or `-` for stdin
    ///
    /// The message must keep its key. The dead letter also keeps its original payload.
    #[arg(long, value_name = "FILE", conflicts_with = "rate")]
    pub(crate) payload: Option<PathBuf>,

    /// Use the payload even if it is invalid JSON, or another dead letter was given the same one
    #[arg(long, requires = "payload")]
    pub(crate) force: bool,

    /// Do not ask before a replay that may overwrite newer data (required without a terminal)
    #[arg(long, short)]
    pub(crate) yes: bool,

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

/// What the commands that change dead letters share.
#[derive(Debug, Args)]
pub(crate) struct ChangeArgs {
    /// Show which dead letters are selected, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,

    /// Select all dead letters that are not archived (required without a filter)
    #[arg(long, conflicts_with = "FilterArgs")]
    pub(crate) all: bool,

    #[command(flatten)]
    pub(crate) filter: FilterArgs,
}

/// A dead letter has to match all of these filters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
#[command(next_help_heading = "Filters")]
pub(crate) struct FilterArgs {
    /// Only the dead letters with these ids
    #[arg(value_name = "ID")]
    pub(crate) ids: Vec<i64>,

    /// Only dead letters of this handler, by the `consumer` of its attribute
    #[arg(long, visible_alias = "handler", value_name = "NAME")]
    pub(crate) consumer: Option<String>,

    /// Only dead letters whose message has this key, as it is stored, or this id if they have no key
    #[arg(long)]
    pub(crate) key: Option<String>,

    /// Only dead letters of this group, from `idem dead groups`
    #[arg(long)]
    pub(crate) group: Option<String>,

    /// Only dead letters in this state [default: all but archived]
    #[arg(long, value_enum)]
    pub(crate) state: Option<LetterState>,

    /// Only dead letters that last failed at this time or later: 2h (ago), 2026-11-30 or 2026-11-30T09:15 (UTC)
    #[arg(long, value_name = "TIME", value_parser = time::moment)]
    pub(crate) since: Option<Moment>,

    /// Only dead letters that last failed before this time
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
    /// Needs a decision from an operator
    Dead,
    /// Waiting for the dead letter of an earlier version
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
