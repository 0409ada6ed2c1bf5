//! The options of `idem effects`.

use clap::{Args, Subcommand, ValueEnum, value_parser};
use idem::effects::{EffectKey, Status};

use super::time::{Moment, moment};

pub(super) const EXAMPLES: &str = "\
Examples:
  idem effects list --status uncertain
  idem effects show 6K25C3A447HTKAM1RZNWDJ5T4Q
  idem effects settle 6K25C3A447HTKAM1RZNWDJ5T4Q --done '{\"id\": \"ch_17\"}'
  idem effects settle 6K25C3A447HTKAM1RZNWDJ5T4Q --not-done
  idem effects settle --not-done --handler billing --status unanswered
  idem effects settle --undone --handler shipping --effect label --since 2026-11-30T09:15 --until 2026-11-30T10:40";

#[derive(Debug, Subcommand)]
pub(crate) enum EffectsAction {
    /// List the effects whose message has not been processed, oldest first
    List(ListArgs),

    /// Show one effect with its request and result
    Show {
        /// The idempotency key, as it was sent to the provider
        key: EffectKey,
    },

    /// Record the outcome of an effect, after you have checked with its provider
    ///
    /// Asks for confirmation. With --done or --not-done, the message's dead letter is marked for replay, if it has one.
    Settle(SettleArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Only effects with this status; earlier idempotency keys are only listed as `replaced` [default: all but applied]
    #[arg(long, value_enum)]
    pub(crate) status: Option<EffectStatus>,

    /// Only effects of this handler, by the `consumer` of its attribute
    #[arg(long, visible_alias = "handler", value_name = "NAME")]
    pub(crate) consumer: Option<String>,

    /// Only effects of the message with this key, as it is stored; a business key follows a `|`
    #[arg(long, value_name = "KEY")]
    pub(crate) message: Option<String>,

    /// How many effects to show
    #[arg(long, value_name = "EFFECTS", default_value_t = 30, value_parser = value_parser!(u32).range(1..))]
    pub(crate) limit: u32,

    /// Start after the effect with this idempotency key, for the next page
    #[arg(long, value_name = "KEY")]
    pub(crate) after: Option<EffectKey>,
}

#[derive(Debug, Args)]
pub(crate) struct SettleArgs {
    /// The idempotency key, as it was sent to the provider
    #[arg(required_unless_present_any = ["consumer", "status", "effect"], conflicts_with_all = ["consumer", "status", "effect"])]
    pub(crate) key: Option<EffectKey>,

    /// Instead of an idempotency key, settle many effects of this handler: with --not-done and --status, or with
    /// --undone, --effect, --since and --until
    #[arg(
        long,
        visible_alias = "handler",
        value_name = "NAME",
        requires = "selection",
        conflicts_with = "done"
    )]
    pub(crate) consumer: Option<String>,

    /// The status of the handler's effects that are to be settled as not done
    #[arg(
        long,
        value_enum,
        group = "selection",
        requires = "consumer",
        conflicts_with = "undone"
    )]
    pub(crate) status: Option<EffectStatus>,

    /// The name of the one effect whose calls are to be settled as undone; the handler has to be paused
    #[arg(long, value_name = "NAME", group = "selection", requires_all = ["consumer", "since", "until"], conflicts_with = "not_done")]
    pub(crate) effect: Option<String>,

    /// The start of the period in which those calls were made: an age such as `2h`, or a time in UTC
    #[arg(long, value_name = "TIME", value_parser = moment, requires = "effect", conflicts_with_all = ["key", "status"])]
    pub(crate) since: Option<Moment>,

    /// The end of that period, which is exclusive: `now`, an age, or a time
    #[arg(long, value_name = "TIME", value_parser = moment, requires = "effect", conflicts_with_all = ["key", "status"])]
    pub(crate) until: Option<Moment>,

    /// List the handler's effects that would be settled, and change nothing
    #[arg(long, conflicts_with = "key")]
    pub(crate) dry_run: bool,

    #[command(flatten)]
    pub(crate) outcome: OutcomeArgs,

    /// With --done, override an earlier answer (a stored result, or "not done"), or accept the call for a corrected dead
    /// letter
    #[arg(long, conflicts_with_all = ["not_done", "undone"])]
    pub(crate) replace: bool,

    /// Do not ask for confirmation (required without a terminal)
    #[arg(long, short)]
    pub(crate) yes: bool,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct OutcomeArgs {
    /// The effect happened, and its `call` would have returned this value
    #[arg(long, value_name = "JSON", value_parser = json)]
    pub(crate) done: Option<serde_json::Value>,

    /// The effect did not happen and never will: call the provider again, with a fresh request and a new idempotency
    /// key
    #[arg(long)]
    pub(crate) not_done: bool,

    /// The effect was stranded, and you have undone it, for example by a refund
    #[arg(long)]
    pub(crate) undone: bool,
}

fn json(text: &str) -> Result<serde_json::Value, String> {
    serde_json::from_str(text).map_err(|error| {
        format!("this is not JSON ({error}); write a string as '\"ch_17\"', and `null` for an effect without a value")
    })
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "snake_case")]
pub(crate) enum EffectStatus {
    /// A worker is calling the provider, or has just received the result
    InFlight,
    /// A call got no response; the next delivery retries it with the same idempotency key
    Unanswered,
    /// The effect may have happened, and cannot safely be retried
    Uncertain,
    /// The effect may have happened, and cannot safely be retried because the provider may have forgotten the
    /// idempotency key
    TooOld,
    /// The effect happened, but its message has not been processed
    Stranded,
    /// The effect was rejected, declined or undone
    NotDone,
    /// The effect's message has been processed
    Applied,
    /// A newer idempotency key has replaced this one
    Replaced,
}

impl From<EffectStatus> for Status {
    fn from(status: EffectStatus) -> Self {
        match status {
            EffectStatus::InFlight => Self::InFlight,
            EffectStatus::Unanswered => Self::Unanswered,
            EffectStatus::Uncertain => Self::Uncertain,
            EffectStatus::TooOld => Self::TooOld,
            EffectStatus::Stranded => Self::Stranded,
            EffectStatus::NotDone => Self::NotDone,
            EffectStatus::Applied => Self::Applied,
            EffectStatus::Replaced => Self::Replaced,
        }
    }
}
