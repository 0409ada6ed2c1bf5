//! What a new connection can find out about a transaction whose own connection may have gone silent.

use std::time::Duration;

use crate::backend::transactions::Transactions;

/// How a database identifies its transactions and its server. The defaults suit one that runs inside this process.
pub trait Probe: Transactions {
    /// Identifies the transaction whose state was captured, if it can be lost without an error.
    fn transaction_id(_: &Self::TxState) -> Option<TransactionId> {
        None
    }

    /// Identifies the server, and looks for a transaction of this age. Returns `None` if this server cannot tell.
    fn probe(
        _: &mut Self::Connection,
        _: Option<(&TransactionId, Duration)>,
    ) -> impl Future<Output = sqlx::Result<Option<Probed>>> + Send {
        std::future::ready(Ok(None))
    }
}

/// The number of a transaction or its session, and the server that has given it out, if the claim has learned that.
#[derive(Debug, Clone)]
pub struct TransactionId {
    pub(crate) number: u64,
    pub(crate) server: String,
}

/// The result of a probe.
pub struct Probed {
    /// Changes at a failover.
    pub(crate) server: String,
    pub(crate) fate: Fate,
}

/// What has become of a transaction. After a failover, another transaction may have the same number.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    Open,
    Committed,
    /// It was rolled back, or its session has ended.
    Ended,
    /// Its server has been replaced or restarted.
    Orphaned,
    /// It is on another node of the cluster, or no transaction was asked about.
    Unknown,
}
