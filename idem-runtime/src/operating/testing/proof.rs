//! The builder with which a user describes a proof, and runs it.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::time::Duration;

use sqlx::Pool;

use crate::backend::Backend;
use crate::operating::testing::bench::{Bench, UserClosure, action};
use crate::operating::testing::report::Evidence;
use crate::operating::testing::steps::Steps;
use crate::operating::testing::watch::BoxError;

/// Proves one handler with one message, on a test database. Call `fresh` and `state`, in any order, and then `deliver`,
/// which runs the proof. Run it in the test itself, not in a spawned task, which would require it to be `Send`. See the
/// [module](crate::testing).
///
/// ```
/// # extern crate idem_runtime as idem;
/// # #[cfg(feature = "sqlite")]
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> sqlx::Result<()> {
/// use idem::testing::Proof;
/// use sqlx::{SqliteConnection, SqlitePool, sqlite::SqlitePoolOptions};
///
/// // In place of your own handler.
/// async fn add_credits(pool: &SqlitePool, id: &str) -> sqlx::Result<idem::Outcome<()>> {
///     idem::once(pool, "billing", id, async |tx: &mut SqliteConnection| {
///         sqlx::query("UPDATE accounts SET credits = credits + 10").execute(tx).await?;
///         Ok(())
///     }).await
/// }
///
/// let pool = SqlitePoolOptions::new().max_connections(1).connect("sqlite::memory:").await?;
/// idem::migrate(&pool).await?;
/// sqlx::raw_sql("CREATE TABLE accounts (credits); INSERT INTO accounts VALUES (0)").execute(&pool).await?;
///
/// Proof::new(&pool)
///     .fresh(async |pool| {
///         sqlx::query("UPDATE accounts SET credits = 0").execute(pool).await?;
///         // Reset your fakes of other systems here, too.
///         Ok::<_, sqlx::Error>(())
///     })
///     .state(async |pool| sqlx::query_scalar::<_, i64>("SELECT credits FROM accounts").fetch_one(pool).await)
///     .deliver(async |pool| add_credits(pool, "evt-1").await)
///     .await
///     .assert();
/// # Ok(())
/// # }
/// # #[cfg(not(feature = "sqlite"))]
/// # fn main() {}
/// ```
#[must_use = "it does nothing until it is given what to `deliver`"]
pub struct Proof<'p, DB: Backend, S = ()> {
    pool: &'p Pool<DB>,
    fresh: UserClosure<'p, ()>,
    state: S,
    at_once: usize,
    refuses: bool,
    limit: Duration,
}

/// The type parameter of a [`Proof`] whose [`state`](Proof::state) closure is set. Only such a proof can be run.
pub struct State<'p, V>(UserClosure<'p, V>);

impl<'p, DB: Backend> Proof<'p, DB> {
    /// Creates a proof on this pool, which nothing else may use meanwhile. Its database needs the claims table, and
    /// tables that may be changed freely.
    pub fn new(pool: &'p Pool<DB>) -> Self {
        Self {
            pool,
            fresh: Box::new(|| Box::pin(std::future::ready(Ok(())))),
            state: (),
            at_once: 4,
            refuses: true,
            limit: Duration::from_secs(8),
        }
    }

    /// Sets the closure that reads the state to compare: everything that the handler changes, in the database and
    /// outside. Leave out what the database generates anew each time (serial ids, times), and sort the rows.
    pub fn state<F, V, E>(self, state: F) -> Proof<'p, DB, State<'p, V>>
    where
        F: AsyncFn(&'p Pool<DB>) -> Result<V, E> + 'p,
        V: PartialEq + Debug + 'p,
        E: Into<BoxError> + 'p,
    {
        Proof {
            pool: self.pool,
            fresh: self.fresh,
            state: State(action(self.pool, state, |state| state)),
            at_once: self.at_once,
            refuses: self.refuses,
            limit: self.limit,
        }
    }
}

impl<'p, DB: Backend, S> Proof<'p, DB, S> {
    /// Sets the closure that resets everything that the handler changes. It runs before each step. The message's
    /// claims, attempts and effects are removed from the library's tables for you; no others are.
    pub fn fresh<F, T, E>(mut self, fresh: F) -> Self
    where
        F: AsyncFn(&'p Pool<DB>) -> Result<T, E> + 'p,
        T: 'p,
        E: Into<BoxError> + 'p,
    {
        self.fresh = action(self.pool, fresh, drop);
        self
    }

    /// How many deliveries arrive at once. Default: 4. With fewer connections in the pool, they run one after the
    /// other.
    pub fn at_once(mut self, deliveries: usize) -> Self {
        self.at_once = deliveries;
        self
    }

    /// Skips the steps that refuse writes, which need the right to create triggers. Database errors that the handler
    /// ignores are then not found.
    pub fn without_refused_writes(mut self) -> Self {
        self.refuses = false;
        self
    }

    /// How long a delivery, `fresh` or `state` may take before it counts as one that never ends. Default: 8 seconds,
    /// which is longer than SQLite's usual wait for a lock.
    pub fn time_limit(mut self, limit: Duration) -> Self {
        self.limit = limit;
        self
    }
}

impl<'p, DB: Backend, V: PartialEq + Debug> Proof<'p, DB, State<'p, V>> {
    /// Runs the proof. The closure is one delivery, always of the same message: it calls the handler, and its `Ok`
    /// acknowledges the message. It may do what your consumer does around the handler, such as set a time limit or open
    /// its own transaction. An error type of `Box<dyn Error>` needs `+ Send + Sync`.
    pub async fn deliver<F, T, E>(self, deliver: F) -> Evidence
    where
        F: AsyncFn(&'p Pool<DB>) -> Result<T, E> + 'p,
        T: 'p,
        E: Into<BoxError> + 'p,
    {
        let bench = Bench {
            pool: self.pool,
            fresh: self.fresh,
            deliver: action(self.pool, deliver, drop),
            state: self.state.0,
            limit: self.limit,
            claims: BTreeSet::new(),
            side_tables: BTreeSet::new(),
            most_waits: 0,
            tables: BTreeSet::new(),
        };
        let report = Evidence::default();
        Steps { bench, report }.run(self.at_once, self.refuses).await
    }
}
