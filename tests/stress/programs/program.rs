//! What a program consists of. It is data, so it can be generated, printed, run and reduced.

/// One after the other, on one pool.
pub(crate) type Program = Vec<Op>;

/// What a program's deliveries run on.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Via {
    /// Whatever each operation names.
    Pool,
    /// One worker, in place of the pool and of held connections.
    Worker,
}

#[derive(Debug, Clone)]
pub(crate) struct Op {
    pub(crate) what: What,
    /// Runs an operator's DDL on the table of claims concurrently, after this many milliseconds.
    pub(crate) ddl: Option<u8>,
}

#[derive(Debug, Clone)]
pub(crate) enum What {
    /// On the pool.
    Deliver(Delivery),
    /// In the caller's transaction, which it begins on the pool.
    Outer(Outer),
    /// On one connection that the caller holds.
    Hold(Hold, Vec<Step>),
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Hold {
    /// Taken from the pool, and returned to it.
    OfPool,
    Plain,
}

#[derive(Debug, Clone)]
pub(crate) enum Step {
    Deliver(Delivery),
    Outer(Outer),
}

#[derive(Debug, Clone)]
pub(crate) struct Delivery {
    /// Few messages, so each is redelivered.
    pub(crate) message: u8,
    pub(crate) form: Form,
    pub(crate) body: Body,
    /// Around the whole delivery.
    pub(crate) cancel: Option<Cancel>,
}

impl Op {
    /// Whether nothing in it fails, is dropped or is forbidden: then it must succeed.
    pub(crate) fn is_right(&self) -> bool {
        self.ddl.is_none()
            && match &self.what {
                What::Deliver(delivery) => delivery.is_right(),
                What::Outer(outer) => outer.cancel.is_none() && outer.acts.iter().all(Act::is_right),
                What::Hold(..) => false,
            }
    }
}

impl Delivery {
    fn is_right(&self) -> bool {
        self.cancel.is_none() && self.body.end == BodyEnd::Succeeds && self.body.acts.iter().all(Act::is_right)
    }
}

impl Act {
    fn is_right(&self) -> bool {
        match self {
            Act::Write
            | Act::CopyIn {
                end: CopyEnd::Finish,
                cancel: None,
            }
            | Act::CopyOut { reads: true } => true,
            Act::Savepoint {
                acts,
                succeeds: true,
                cancel: None,
            } => acts.iter().all(Act::is_right),
            Act::Nested { acts, end, cancel } => {
                *end != NestedEnd::Forget && cancel.is_none() && acts.iter().all(Act::is_right)
            }
            Act::Deliver(delivery) => delivery.is_right(),
            _ => false,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Form {
    Claim,
    Once,
    Handler,
    Replay,
    /// This message and the next two, in one batch.
    Each,
}

#[derive(Debug, Clone)]
pub(crate) struct Body {
    pub(crate) acts: Vec<Act>,
    /// Whether the error of an act is dropped, and the body continues.
    pub(crate) careless: bool,
    pub(crate) end: BodyEnd,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum BodyEnd {
    Succeeds,
    Fails,
    Panics,
}

/// The caller's transaction.
#[derive(Debug, Clone)]
pub(crate) struct Outer {
    /// Whether `idem::begin` opens it, or sqlx's own `begin`.
    pub(crate) is_plain: bool,
    pub(crate) acts: Vec<Act>,
    pub(crate) careless: bool,
    pub(crate) end: OuterEnd,
    /// A time limit from the transaction's beginning to its commit.
    pub(crate) cancel: Option<Cancel>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum OuterEnd {
    /// `idem::commit` or [`idem::delivery::Outer::commit`], after which its messages are acknowledged.
    Commit,
    /// sqlx's own commit, after which they are not acknowledged. It does not exist for what `idem::begin` has opened.
    PlainCommit,
    Rollback,
    Drop,
}

#[derive(Debug, Clone)]
pub(crate) enum Act {
    /// One row of the attempt's effect.
    Write,
    /// The same, dropped halfway.
    CancelledWrite(Cancel),
    /// `idem::savepoint`, whose closure succeeds or fails at its end.
    Savepoint {
        acts: Vec<Act>,
        succeeds: bool,
        cancel: Option<Cancel>,
    },
    /// sqlx's own nested transaction. Its `begin` may be dropped halfway.
    Nested {
        acts: Vec<Act>,
        end: NestedEnd,
        cancel: Option<Cancel>,
    },
    /// A delivery that joins.
    Deliver(Delivery),
    /// A statement that fails.
    Mishap(Mishap),
    /// `ROLLBACK TO SAVEPOINT`, with the name that sqlx gives to the savepoint at the delivery's own level.
    RollBackToCallers,
    /// COPY FROM STDIN with one row.
    CopyIn { end: CopyEnd, cancel: Option<Cancel> },
    /// COPY TO STDOUT, read to its end or dropped after the first rows.
    CopyOut { reads: bool },
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum NestedEnd {
    Commit,
    Rollback,
    Drop,
    Forget,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum CopyEnd {
    Finish,
    /// As by a `?` in between.
    Drop,
    Abort,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Mishap {
    DuplicateKey,
    NoTable,
    /// An error that ends the transaction, if there is one: a deadlock on MySQL, `OR ROLLBACK` on SQLite.
    Ending,
    /// The same, by a constraint of the table, where possible.
    EndingByConstraint,
    /// The same, by a trigger.
    EndingByTrigger,
}

/// Drops a future after this many polls. After a pause, the answer that it waits for has already arrived.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Cancel {
    pub(crate) polls: u8,
    pub(crate) pauses: bool,
}
