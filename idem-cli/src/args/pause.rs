//! The arguments of `idem pause` and `idem resume`.

use clap::Args;

#[derive(Debug, Args)]
pub(crate) struct PauseArgs {
    /// The source's name, as `idem status` shows it; leave it out to mean a handler on every source
    #[arg(required_unless_present = "handler")]
    pub(crate) consumer: Option<String>,
    /// Only this handler, by the `consumer` of its attribute
    #[arg(long, value_name = "NAME")]
    pub(crate) handler: Option<String>,
    /// The service, if several have a source or a handler with this name
    #[arg(long, value_name = "NAME")]
    pub(crate) service: Option<String>,
    /// The queue, if sources with this name read different ones
    #[arg(long, value_name = "NAME", requires = "consumer")]
    pub(crate) queue: Option<String>,
}
