//! What a connection can find out about its own session, and about those whose connections may have gone silent.

use std::sync::Arc;
use std::time::Duration;

use crate::backend::script::Script;
use crate::backend::transactions::Transactions;

/// How long a [prepared](Script::may_prepare) statement of the library's own may wait for a table.
pub(crate) const LOCK_WAIT: Duration = Duration::from_secs(10);

/// How a database identifies its transactions and its server. The defaults suit one that runs inside this process.
pub trait Probe: Transactions {
    /// Queries whose first row has the session's id, and whose last row has a counter as text in its second column. Each
    /// statement of the session raises that counter, but a ping does not. `None` if the database has no such counter.
    const STATEMENT_COUNTER: Option<&str> = None;

    /// How much one reading raises that counter, on a server that also raises it for work of its own.
    const COUNTER_STEP: Option<i64> = None;

    /// Cancels this user's statements that can set no lock timeout, and have waited [`LOCK_WAIT`] for a table. `None` if the
    /// database has no such statements.
    const CANCEL_LOCK_WAITS: Option<&str> = None;

    /// Returns a query that counts this user's sessions whose current statement has run for at least this long, and
    /// which may be writing or waiting to write. `None` for a database without sessions.
    fn count_stuck_sessions(_age: Duration) -> Option<Script> {
        None
    }

    /// Returns the id of the transaction whose state was captured. `None` if it has no id, or if this database cannot
    /// lose a transaction without an error.
    fn transaction_id(_: &Self::TxState) -> Option<TransactionId> {
        None
    }

    /// Returns how to end a statement that is running in this transaction, once nobody waits for its answer. `None` if
    /// there is no way.
    fn interruption(_: &Self::TxState) -> Option<Interruption> {
        None
    }

    /// Ends a session from another connection, if that connection is on the session's own server. `age` is at least the
    /// time since the session was identified. Returns whether the session is known to run no statement any more.
    fn kill(
        _: &mut Self::Connection,
        _session: &Session,
        _age: Duration,
    ) -> impl Future<Output = sqlx::Result<bool>> + Send {
        std::future::ready(Ok(false))
    }

    /// Identifies the server, and finds out what became of the given transaction, which comes with its age. Returns
    /// `None` if this server cannot tell.
    fn probe(
        _: &mut Self::Connection,
        _: Option<(&TransactionId, Duration)>,
    ) -> impl Future<Output = sqlx::Result<Option<ProbeResult>>> + Send {
        std::future::ready(Ok(None))
    }
}

/// How a running statement can be ended.
pub enum Interruption {
    /// The server ends it when it notices that the connection is closed.
    Close,
    /// Another connection has to end this session.
    Kill(Arc<Session>),
}

/// Identifies a session, and the run of the server that has it.
#[derive(Debug)]
pub struct Session {
    pub(crate) id: TransactionId,
    /// A random text that the server keeps until it stops.
    pub(crate) run: String,
}

/// Identifies a transaction by its own number or that of its session. `server` names the server that assigned the
/// number, and is empty if the claim did not learn that.
#[derive(Debug, Clone)]
pub struct TransactionId {
    pub(crate) number: u64,
    pub(crate) server: String,
}

/// The result of a probe.
pub struct ProbeResult {
    /// Identifies the server. The value changes at a failover.
    pub(crate) server: String,
    pub(crate) fate: Fate,
    /// Set if the transaction waits for a lock, and the database can tell whose.
    pub(crate) blocker: Option<Blocker>,
}

/// A session that holds a lock which others wait for. Its statement is left out, because that may have anybody's data.
#[derive(Debug, Clone)]
pub struct Blocker {
    /// The id of its server process.
    pub pid: i32,
    /// Its `application_name`, or empty.
    pub application: String,
    /// What it is doing, such as `idle in transaction`. `None` without the right to see that.
    pub state: Option<String>,
    /// For how many whole seconds its transaction has been open. `None` without the right to see that.
    pub age: Option<Duration>,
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
