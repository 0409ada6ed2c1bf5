//! The options of `idem outbox`.

use clap::{Args, Subcommand, ValueEnum, value_parser};
use idem::outbox::{EventId, State};

use super::time::{self, Moment};

pub(super) const EXAMPLES: &str = "\
Examples:
  idem outbox status
  idem outbox list --state dead
  idem outbox show 17
  idem outbox retry --topic orders
  idem outbox drop 17
  idem outbox resend --topic orders --since 2h --dry-run";

#[derive(Debug, Subcommand)]
pub(crate) enum OutboxAction {
    /// Show how many events are waiting, the age of the oldest, and whether relays are running
    Status,

    /// List events, in the order of their positions
    List {
        /// How many events to show
        #[arg(long, value_name = "EVENTS", default_value_t = 30, value_parser = value_parser!(u32).range(1..))]
        limit: u32,
        /// Show the page that follows this position
        #[arg(long, value_name = "POSITION")]
        after: Option<i64>,
        #[command(flatten)]
        filter: EventFilterArgs,
    },

    /// Show one event with its error, headers and payload
    Show {
        /// The event's position
        position: i64,
        /// Look among the sent events, which have their own positions
        #[arg(long)]
        sent: bool,
        /// Write only the payload: byte for byte to a file or pipe, escaped to a terminal
        #[arg(long)]
        payload: bool,
    },

    /// Have a relay retry refused and dead-lettered events, and reset their attempts
    ///
    /// This also resets the age of these events and of the events queued behind them. If an event was too old and has been
    /// sent before, a receiver that has pruned its claim applies it again.
    Retry(EventChangeArgs),

    /// Delete events, so that they are never sent and no longer block their ordering keys
    ///
    /// Asks for confirmation, and skips events that only match the filter after the prompt. An event that a relay has
    /// already read may still be sent, unless it is a dead letter. With `--state sent`, deletes the copies.
    Drop(EventQuestionArgs),

    /// Put sent events back into the outbox, with their original ids
    ///
    /// Asks for confirmation. Needs the copies that `Relay::keep_sent` keeps. The events are queued behind newer events
    /// with the same ordering key. A receiver that still has an event's claim drops it; one that has pruned the claim
    /// applies it again.
    Resend(EventQuestionArgs),
}

#[derive(Debug, Args)]
pub(crate) struct EventQuestionArgs {
    /// Do not ask for confirmation (required without a terminal)
    #[arg(long, short)]
    pub(crate) yes: bool,

    #[command(flatten)]
    pub(crate) change: EventChangeArgs,
}

/// What the commands that change events share.
#[derive(Debug, Args)]
pub(crate) struct EventChangeArgs {
    /// Show which events are selected, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,

    /// Select all events that the command applies to (required without a filter)
    #[arg(long, conflicts_with = "EventFilterArgs")]
    pub(crate) all: bool,

    #[command(flatten)]
    pub(crate) filter: EventFilterArgs,
}

/// An event has to match all of these filters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
#[command(next_help_heading = "Filters")]
pub(crate) struct EventFilterArgs {
    /// Only the events at these positions; sent events have their own
    #[arg(value_name = "POSITION")]
    pub(crate) positions: Vec<i64>,

    /// Only the event with this id, as its receivers know it; may be repeated
    #[arg(long = "id", value_name = "UUID")]
    pub(crate) ids: Vec<EventId>,

    /// Only events with this ordering key, as it is stored
    #[arg(long)]
    pub(crate) key: Option<String>,

    /// Only events for this topic
    #[arg(long)]
    pub(crate) topic: Option<String>,

    /// Only events in this state; sent ones are left out otherwise, except by `resend`
    #[arg(long, value_enum)]
    pub(crate) state: Option<EventState>,

    /// Only events that were published at this time or later: 2h (ago), 2026-11-30 or 2026-11-30T09:15 (UTC)
    #[arg(long, value_name = "TIME", value_parser = time::moment)]
    pub(crate) since: Option<Moment>,

    /// Only events that were published before this time
    #[arg(long, value_name = "TIME", value_parser = time::moment)]
    pub(crate) before: Option<Moment>,
}

impl EventFilterArgs {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum EventState {
    /// Waiting for a relay, or for an earlier event with the same ordering key
    Waiting,
    /// Published with `not_before`
    Later,
    /// The broker refused the event or was unavailable; the event will be retried
    Refused,
    /// Needs a decision from an operator
    Dead,
    /// The relay has kept a copy
    Sent,
}

impl From<EventState> for State {
    fn from(state: EventState) -> Self {
        match state {
            EventState::Waiting => Self::Waiting,
            EventState::Later => Self::Later,
            EventState::Refused => Self::Refused,
            EventState::Dead => Self::Dead,
            EventState::Sent => Self::Sent,
        }
    }
}
