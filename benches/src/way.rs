//! The ways to deliver a message. Each claims it and, if it is new, updates one row.

/// The messages in a batch.
pub(crate) const BATCH: u32 = 100;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Way {
    ByHand,
    ByHandHeld,
    Pool,
    Held,
    Worker,
    Workers,
    /// Each message has a task of its own.
    WorkersInTasks,
    Memory,
    Publishing,
    /// The handler inserts an event's row itself, with a prepared statement.
    PublishingByHand,
    /// The floor: no transaction and no effect.
    ClaimOnly,
    StatementByHand,
    StatementOnPool,
    StatementOnWorker,
    BatchByHand,
    Batch,
    BatchOfStatements,
}

impl Way {
    pub(crate) const BATCHES: [Self; 3] = [Self::BatchByHand, Self::Batch, Self::BatchOfStatements];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::ByHand => "by hand on a pool",
            Self::ByHandHeld => "by hand on a held connection",
            Self::Pool => "idem on a pool",
            Self::Held => "idem on a held connection",
            Self::Worker => "idem on a worker",
            Self::Workers => "idem on workers",
            Self::WorkersInTasks => "idem on workers, with a task for each message",
            Self::Memory => "idem from memory",
            Self::Publishing => "idem on a pool with one event",
            Self::PublishingByHand => "idem on a pool with a prepared INSERT",
            Self::ClaimOnly => "only an autocommit insert",
            Self::StatementByHand => "one statement by hand on a pool",
            Self::StatementOnPool => "one statement on a pool",
            Self::StatementOnWorker => "one statement on a worker",
            Self::BatchByHand => "batch by hand with one UPDATE",
            Self::Batch => "batch with one UPDATE",
            Self::BatchOfStatements => "batch with an UPDATE each",
        }
    }

    pub(crate) fn messages(self) -> u32 {
        if Self::BATCHES.contains(&self) { BATCH } else { 1 }
    }
}
