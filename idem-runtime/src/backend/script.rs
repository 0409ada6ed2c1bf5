//! Says in which transaction each statement runs. Each database turns that into packets in its `send.rs`.

use crate::backend::statement::Statement;

/// The transaction in which a statement runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Whichever the connection is in. A statement that has users' data needs an open one.
    Current,
    /// None. The queries use no old snapshot and leave no transaction open, even with `autocommit` off.
    Read,
    /// Its own, whatever the session's defaults are. It uses READ COMMITTED, which takes no gap locks and has no
    /// serialization failures. The statement travels with its COMMIT, so that a frozen process holds no lock. An
    /// [insert](Statement::is_insert) may travel alone, because nobody waits for its rows.
    Own,
    /// Like `Own`, for a statement without values, in as few bytes as possible. The [idle loops'
    /// poll](crate::features::background::poll) sends it all the time.
    Poll,
    /// Like `Read`, for a poll that writes nothing. It spares the bytes of a lock timeout.
    ReadingPoll,
}

/// A statement and its transaction.
#[derive(Debug, Clone)]
pub(crate) struct Step {
    pub(crate) mode: Mode,
    pub(crate) statement: Statement,
}

/// Steps that run in order, in as few round trips as possible, up to the first that fails.
#[derive(Debug, Clone, Default)]
pub struct Script {
    pub(crate) steps: Vec<Step>,
    /// Whether [fixed](Statement::is_fixed) statements may be prepared outside a transaction.
    pub(crate) may_prepare: bool,
}

impl Script {
    pub(crate) fn new(mode: Mode, statement: Statement) -> Self {
        Self {
            steps: vec![Step { mode, statement }],
            may_prepare: false,
        }
    }

    /// Runs the queries in [`Mode::Read`].
    pub(crate) fn read(queries: impl Into<Statement>) -> Self {
        Self::new(Mode::Read, queries.into())
    }

    /// Runs the statement in [`Mode::Own`].
    pub(crate) fn committed(statement: impl Into<Statement>) -> Self {
        Self::new(Mode::Own, statement.into())
    }

    /// Runs each statement in [`Mode::Own`], so that it commits before the next begins.
    #[cfg_attr(not(feature = "outbox"), allow(dead_code, reason = "for the inbox and replicas"))]
    pub(crate) fn each_committed(statements: impl IntoIterator<Item: Into<Statement>>) -> Self {
        let scripts = statements.into_iter().map(Self::committed);
        scripts.fold(Self::default(), Self::then)
    }

    /// Appends the steps of another script.
    pub(crate) fn then(mut self, next: Self) -> Self {
        self.steps.extend(next.steps);
        self
    }
}

impl<S: Into<Statement>> From<S> for Script {
    fn from(statement: S) -> Self {
        Self::new(Mode::Current, statement.into())
    }
}
