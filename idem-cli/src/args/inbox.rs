//! The options of `idem inbox` and `idem send`.

use std::path::PathBuf;

use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use clap::{Args, Subcommand, value_parser};
use idem::inbox::{Filter, State};

pub(super) const EXAMPLES: &str = "\
Examples:
  idem inbox status
  idem inbox list --handler mail --state failed
  idem inbox run --handler mail
  idem inbox drop 17";

#[derive(Debug, Subcommand)]
pub(crate) enum InboxAction {
    /// Show how many messages are waiting, for which handlers, and why
    Status,

    /// List messages with their due times and last errors, oldest first
    List {
        /// How many messages to show
        #[arg(long, value_name = "MESSAGES", default_value_t = 30, value_parser = value_parser!(u32).range(1..))]
        limit: u32,
        /// Start after this position, for the next page
        #[arg(long, value_name = "POSITION")]
        after: Option<i64>,
        /// Also show each message's payload
        #[arg(long)]
        payloads: bool,
        #[command(flatten)]
        filter: MessageFilterArgs,
    },

    /// Make delayed messages due, so that your service processes them now
    ///
    /// Asks for confirmation. This includes messages that their sender has delayed on purpose, unless a filter leaves them
    /// out.
    Run(MessageChangeArgs),

    /// Delete messages, so that they never take effect and no longer block their ordering keys
    ///
    /// Asks for confirmation, and skips any message that a process has taken or tried in the meantime.
    Drop(MessageChangeArgs),
}

#[derive(Debug, Args)]
pub(crate) struct MessageChangeArgs {
    /// Do not ask for confirmation (required without a terminal)
    #[arg(long, short)]
    pub(crate) yes: bool,

    /// Show how many messages are selected, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,

    /// Select all messages (required without a filter)
    #[arg(
        long,
        conflicts_with = "MessageFilterArgs",
        required_unless_present = "MessageFilterArgs"
    )]
    all: bool,

    #[command(flatten)]
    pub(crate) filter: MessageFilterArgs,
}

/// A message has to match all of these filters.
#[derive(Debug, Args)]
#[command(next_help_heading = "Filters")]
pub(crate) struct MessageFilterArgs {
    /// Only the messages at these positions
    #[arg(value_name = "POSITION")]
    positions: Vec<i64>,

    /// Only the message with this id
    #[arg(long)]
    pub(crate) id: Option<String>,

    /// Only the messages of this inbox, or of the source with this name
    #[arg(long, value_name = "NAME")]
    inbox: Option<String>,

    /// Only the copies that wait for the handler with this `consumer`
    #[arg(long, value_name = "NAME")]
    handler: Option<String>,

    /// Only messages in this state
    #[arg(long, value_parser = PossibleValuesParser::new(State::ALL.iter().map(|known| known.name())).try_map(state))]
    state: Option<State>,
}

fn state(name: String) -> Result<State, String> {
    State::ALL
        .iter()
        .copied()
        .find(|state| state.name() == name)
        .ok_or(name)
}

impl MessageFilterArgs {
    pub(crate) fn filter(&self) -> Filter {
        let mut filter = Filter::all();
        if !self.positions.is_empty() {
            filter = filter.positions(self.positions.clone());
        }
        if let Some(id) = &self.id {
            filter = filter.id(id);
        }
        if let Some(inbox) = &self.inbox {
            filter = filter.queue(inbox);
        }
        if let Some(handler) = &self.handler {
            filter = filter.handler(handler);
        }
        if let Some(state) = self.state {
            filter = filter.state(state);
        }
        filter
    }
}

#[derive(Debug, Args)]
pub(crate) struct SendArgs {
    /// The inbox's name
    pub(crate) inbox: String,

    /// The message's type, which routes are matched against
    #[arg(value_name = "TYPE")]
    pub(crate) kind: String,

    /// The payload
    #[arg(value_name = "JSON", required_unless_present = "file", allow_negative_numbers = true)]
    pub(crate) payload: Option<String>,

    /// The message's id; sending it again makes a duplicate, which handlers skip
    #[arg(long)]
    pub(crate) id: String,

    /// Take the payload from this file, byte for byte
    #[arg(long, conflicts_with = "payload")]
    pub(crate) file: Option<PathBuf>,

    /// The payload's content type; only JSON is checked
    #[arg(long, value_name = "TYPE", default_value = "application/json")]
    pub(crate) content_type: String,

    /// The ordering key; messages with the same one run in order
    #[arg(long)]
    pub(crate) key: Option<String>,

    /// Deliver the message after this time, such as 90s or 3d
    #[arg(long, value_name = "TIME", value_parser = super::time::duration)]
    pub(crate) delay: Option<std::time::Duration>,

    /// Do not ask if the type has a sender's name and the id lacks it
    #[arg(long, short)]
    pub(crate) yes: bool,
}
