//! Settings of [`coalesce`](https://docs.rs/idem-sqlx/latest/idem/arguments/index.html#coalesce), which lets concurrent
//! deliveries share a transaction.
//!
//! Deliveries that share a transaction are the *members* of a *group*. A member's *turn* is the time for which its body
//! has the connection.
//!
//! A group has one BEGIN, one claim statement, the bodies in turn, and one COMMIT. It has at most [`MAX_GROUP_SIZE`]
//! members, and waiting calls are divided evenly among the pool's connections. Groups shrink after a failure, and pause
//! while failures cost more than groups save. The metrics `idem.group.size` and `idem.group.fallbacks` show that; the
//! reason is `claim`, `body`, `slow`, `cancelled`, `check` or `commit`. When a group is rolled back, only a member's run
//! alone counts as an attempt. A lost COMMIT is `Error::CommitUnknown` for every member. If a body's future is no longer
//! polled, the server ends its session after two seconds; SQLite keeps its lock.
//!
//! Calls with the same value of `coalesce` keep their order, unless one holds up the others for two seconds. For a promise
//! of order, use `idem-consume`'s `Order`. Members share the connection that one of them took, so if `before_acquire`
//! selects a tenant, name it with `Tenant::on`: tenants never share a group.
//!
//! A call runs alone on a `Worker`, a connection or a transaction, from within another such body, in the replay of a dead
//! letter, in the testing kit, and under `attempts` if it is a redelivery. Declare a connection or a `Tx`, because a
//! `sqlx::Transaction` needs a savepoint for each member. On MySQL and MariaDB, a group is an XA transaction, and calls run
//! alone where the server refuses that. On MariaDB, groups are fastest if no body sends SET, USE or ROLLBACK TO: once one
//! has, each turn is followed by a check, as on the other databases.
//!
//! # If a body ends the transaction
//!
//! A COMMIT by hand fails, and the other members are unharmed. On PostgreSQL, what the body writes after it has ended the
//! transaction is committed without a claim, and the body then runs again. There, `CLOSE ALL` also lets a COMMIT through.
//! idem then removes the claims of the members that have not run, but a crash, an outage or a concurrent redelivery at
//! that moment loses their messages.

pub(crate) mod group;
mod mailbox;
pub(crate) mod queue;
pub(crate) mod queues;
pub(crate) mod seat;
mod sizing;
pub(crate) mod ticket;

pub use queues::{DEFAULT_TURN_LIMIT, set_turn_limit};
pub use sizing::MAX_GROUP_SIZE;
