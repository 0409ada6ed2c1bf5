//! The options of `idem rerun`.

use clap::Args;

use super::time::{Moment, moment};

#[derive(Debug, Args)]
pub(crate) struct RerunArgs {
    /// The handler's name, as in `consumer = "billing"`
    pub(crate) handler: String,

    /// The start of the period: an age such as `2h`, or a time in UTC such as `2026-11-30T09:15`
    #[arg(long, value_name = "TIME", value_parser = moment)]
    pub(crate) since: Moment,

    /// The end of the period, which is exclusive: `now`, an age, or a time in the past
    #[arg(long, value_name = "TIME", value_parser = moment)]
    pub(crate) until: Moment,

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
