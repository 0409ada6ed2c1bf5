//! The arguments of `idem schema` and `idem migrate`.

use clap::Args;

/// Which SQL to print instead of that for the claims table.
#[derive(Debug, Args)]
#[group(multiple = false)]
#[allow(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(crate) struct SchemaArgs {
    /// Every table that a `Service` can use, including the claims table
    #[arg(long)]
    pub(crate) service: bool,
    /// The claims table that is partitioned by day (PostgreSQL)
    #[arg(long)]
    pub(crate) by_day: bool,
    /// The table that `prune --archive-table` moves claims to
    #[arg(long)]
    pub(crate) archive: bool,
    /// The tables for attempts, dead letters and effects
    #[arg(long)]
    pub(crate) letters: bool,
    /// The outbox tables
    #[arg(long)]
    pub(crate) outbox: bool,
    /// The optional table that records operators' actions
    #[arg(long)]
    pub(crate) history: bool,
    /// The inbox table
    #[arg(long)]
    pub(crate) inbox: bool,
    /// The optional tables that track the progress of replays and drops
    #[arg(long)]
    pub(crate) jobs: bool,
    /// The optional table for the last errors of messages that are being retried
    #[arg(long)]
    pub(crate) errors: bool,
    /// The optional tables that a service's replicas use to discover each other
    #[arg(long)]
    pub(crate) replicas: bool,
    /// The optional tables that record what each handler has declared
    #[arg(long)]
    pub(crate) declarations: bool,
    /// The table for a service with `keep_finished`
    #[arg(long)]
    pub(crate) finished: bool,
}

#[derive(Debug, Clone, Copy, Args)]
#[allow(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(crate) struct MigrateArgs {
    /// Also create the table with daily partitions (PostgreSQL)
    #[arg(long)]
    pub(crate) by_day: bool,
    /// Also create the tables for attempts, dead letters and effects
    #[arg(long)]
    pub(crate) letters: bool,
    /// Also create the outbox tables
    #[arg(long)]
    pub(crate) outbox: bool,
    /// Also create the inbox table
    #[arg(long)]
    pub(crate) inbox: bool,
    /// Also create the table for a service with `keep_finished`
    #[arg(long)]
    pub(crate) finished: bool,
}
