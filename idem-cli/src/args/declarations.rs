//! The arguments of `idem accept` and `idem adopt`.

use clap::Args;

#[derive(Debug, Args)]
pub(crate) struct AcceptArgs {
    /// The name of each change, as the refused start or `idem status` shows it [default: show the last refusal, and ask]
    #[arg(value_name = "CHANGE")]
    pub(crate) changes: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct AdoptArgs {
    /// The new owner: the namespace that your program passes to `Service::new`
    pub(crate) namespace: String,

    /// The namespace to take over from, if this database has several
    #[arg(long, value_name = "NAMESPACE")]
    pub(crate) from: Option<String>,

    /// Show what would change, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,

    /// Do not ask for confirmation (required without a terminal)
    #[arg(long, short)]
    pub(crate) yes: bool,
}
