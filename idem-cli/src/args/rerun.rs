//! The options of `idem rerun`.

use clap::{Args, ValueEnum};

use super::time::{Moment, moment};

#[derive(Debug, Args)]
#[allow(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(crate) struct RerunArgs {
    /// The handler's name, as in `consumer = "billing"`
    pub(crate) handler: String,

    /// The start of the period: an age such as `2h`, or a time in UTC such as `2026-11-30T09:15`
    #[arg(long, value_name = "TIME", value_parser = moment, required_unless_present = "id")]
    pub(crate) since: Option<Moment>,

    /// The end of the period, which is exclusive: `now`, an age, or a time in the past
    #[arg(long, value_name = "TIME", value_parser = moment, required_unless_present = "id")]
    pub(crate) until: Option<Moment>,

    /// Only the message with this id (may be repeated)
    #[arg(long, value_name = "ID")]
    pub(crate) id: Vec<String>,

    /// Only the messages that this release has processed, as `idem trace` names it (may be repeated)
    #[arg(long, value_name = "NAME")]
    pub(crate) release: Vec<String>,

    /// The messages of all releases that have run in the period
    #[arg(long, conflicts_with = "release")]
    pub(crate) all_releases: bool,

    /// Which payload runs again, if a message was kept with different ones
    #[arg(long, value_name = "WHICH")]
    pub(crate) payload: Option<PayloadArg>,

    /// Include the messages with a business key, and remove those claims too
    #[arg(long)]
    pub(crate) business: bool,

    /// List the messages, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,

    /// Do not ask for confirmation (required without a terminal)
    #[arg(long, short)]
    pub(crate) yes: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum PayloadArg {
    /// The one that the handler processed first
    First,
    /// The one that arrived last, and was skipped as a duplicate
    Latest,
}
