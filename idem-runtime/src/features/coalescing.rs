//! Settings of [`coalesce`](https://docs.rs/idem-sqlx/latest/idem/arguments/index.html#coalesce), which lets concurrent
//! deliveries share a transaction.
//!
//! Deliveries that share a transaction are the *members* of a *group*. A member's *turn* is the time for which its body
//! has the connection.
//!
//! A group has one BEGIN, one claim statement, the bodies in turn, and one COMMIT. It has at most [`MAX_GROUP_SIZE`]
//! members, and waiting calls are divided evenly among the pool's connections. Groups shrink after a failure. They
//! pause while failures cost more than groups save, or while their members would have been faster alone, as over a slow
//! network. The metrics `idem.group.size` and `idem.group.fallbacks` show that; the reason is `claim`, `body`, `slow`,
//! `cancelled`, `check` or `commit`, or `batch` for a service's handler with `each`. When a group is rolled back, only
//! a member's run alone counts as an attempt. A lost COMMIT is `Error::CommitUnknown` for every member. If a body's
//! future is no longer polled, the server ends its session after two seconds; SQLite keeps its lock. If a group has to
//! give up its connection, its members wait until the server has rolled it back, and only then does their `in_flight`
//! apply.
//!
//! Calls with the same value of `coalesce` take turns on one connection, in their order. They stop doing so if one of
//! them holds up the others for two seconds, or if no groups form and each call takes longer than about a twentieth of
//! the turn limit: they then also use idle connections. For a guaranteed order, use `idem-consume`'s `Order`. In a
//! service, successive messages of one key then still share a group, provided that they all go to this handler alone,
//! and that it has no effects.
//!
//! Waiting calls fail together when the pool's `acquire_timeout` has passed. In a consumer, the wait for a turn counts
//! towards neither the default limit nor the timeout, and a stop ends it. Effects stay within the limit.
//!
//! A call runs alone on a `Worker`, a connection or a transaction, from within another such body, in the replay of a
//! dead letter, and in the testing kit. Under `attempts`, a redelivery runs alone if it has failed before, may have
//! crashed a process, or has an effect. Declare a connection or a `Tx`, because a `sqlx::Transaction` needs a savepoint
//! for each member. On MySQL and MariaDB, a group is an XA transaction, and calls run alone where the server refuses
//! that. On MariaDB, groups are fastest if no body sends SET, USE or ROLLBACK TO: once one has, each turn is followed
//! by a check, as on the other databases.
//!
//! # When no group forms
//!
//! Each group is checked before its first turn and after its last. If it could change a result, it is rolled back, and
//! the handler's calls run alone for a minute. idem logs a warning, [`doctor`](crate::doctor()) reports it under the
//! check `coalesce`, and the metric `idem.group.refusals` counts those calls:
//!
//! | `reason` | Cause |
//! |---|---|
//! | `isolation` | The level is REPEATABLE READ, or SERIALIZABLE on PostgreSQL, whether the handler, the session or the server has set it. |
//! | `deferred` | On PostgreSQL, a body has written a table with a deferrable constraint or trigger. On SQLite, any table has a deferred foreign key, or a body has set `defer_foreign_keys`. |
//! | `history` | On PostgreSQL, a written table has a trigger or default that uses the transaction's id, a trigger that inserts and uses `now()`, or `DEFAULT now()` in a unique key. On MariaDB, any table is versioned by transaction. |
//! | `temporary` | On PostgreSQL, a body has used a temporary table. |
//! | `session` | The session's database, or on PostgreSQL its role, `search_path` or a custom setting, was changed after the login, and the call names no [`Tenant`](crate::Tenant). Members share one connection, and `before_acquire` may have prepared it for only one of them. Tenants never share a group. |
//! | `pool` | The handler has `allow_pool`. |
//! | `engine` | On MySQL and MariaDB, any table of the database has no transactions. |
//! | `lanes` | On MySQL, `coalesce` has no value. |
//!
//! REPEATABLE READ is the default of MySQL and MariaDB, so set `isolation = "read committed"` there, if the body is
//! correct at that level. For `deferred`, make the constraint `NOT DEFERRABLE`. For `history`, use a sequence or
//! `clock_timestamp()`. For `session`, use the connection's options or `Tenant::on`.
//!
//! A handler also runs alone if an effect's `mut` parameter is not `Clone`, because each run of the body needs a copy.
//!
//! # Settings and locks
//!
//! On PostgreSQL, a `SET LOCAL` ends with its turn. That covers the built-in settings that affect results, and each
//! custom setting that is named in a function, policy, default, view or prepared statement. After a rollback, a group's
//! connection to a server is closed, so an interrupted body leaves no session lock behind.
//!
//! A group holds the locks of all its members, so it gives way before it can deadlock with another client. On
//! PostgreSQL, it stops waiting before `deadlock_timeout`. On MariaDB, only its first member waits for locks, and any
//! failed statement rolls it back. MySQL can do neither, so only calls with the same value of `coalesce` share a group
//! there. If those lock different rows, MySQL may still end another client's transaction as a deadlock.
//!
//! # What the checks cannot see
//!
//! - The transaction's id or `now()` in a body's own statements, or in a function that a trigger's function calls.
//!   Identical notifications of one group are sent only once.
//! - A custom setting whose name is computed, or appears only in unprepared statements.
//! - A user variable or role that `before_acquire` sets on MySQL or MariaDB, or a setting that it makes for only some
//!   callers. Name the tenant with `Tenant::on`.
//! - A session lock that a body releases before it returns. Its work is not yet committed then, and a group widens that
//!   gap.
//!
//! # If a body ends the transaction
//!
//! A COMMIT by hand fails, and the other members are unharmed. On PostgreSQL, what the body writes after it has ended
//! the transaction is committed without a claim, and the body then runs again. There, `CLOSE ALL` also lets a COMMIT
//! through. idem then removes the claims of the members that have not run, but a crash, an outage or a concurrent
//! redelivery at that moment loses their messages.

pub(crate) mod abandoned;
#[doc(hidden)]
pub mod batches;
pub(crate) mod group;
pub(crate) mod members;
pub(crate) mod queue;
pub(crate) mod queues;
pub(crate) mod seat;
mod sizing;
pub(crate) mod ticket;

pub use queues::{DEFAULT_TURN_LIMIT, set_turn_limit};
pub use sizing::MAX_GROUP_SIZE;
