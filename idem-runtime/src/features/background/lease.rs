//! Leases in `idem_leases`, which let one process at a time do a piece of background work.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::syntax::Syntax;
use crate::backend::transactions::random_number;
use crate::error::Error;
use crate::protocol::autonomous::{self, ErrorMapper};

/// What a service has to confirm each time that one of its loops has taken a lease, before the loop acts on it.
#[derive(Clone)]
pub struct LeaseCheck(Arc<dyn Fn() -> BoxFuture<'static, Result<(), Error>> + Send + Sync>);

impl LeaseCheck {
    #[cfg(feature = "declarations")]
    pub(crate) fn new(check: impl Fn() -> BoxFuture<'static, Result<(), Error>> + Send + Sync + 'static) -> Self {
        Self(Arc::new(check))
    }

    /// Takes a connection of its own from the pool.
    pub(crate) async fn run(&self) -> Result<(), Error> {
        self.0().await
    }
}

impl fmt::Debug for LeaseCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaseCheck").finish_non_exhaustive()
    }
}

/// The right to do some work until a time on the database's clock.
///
/// A holder that was frozen cannot know that another process took its lease. So each holder gets a higher fencing
/// token, and all its writes must include the condition from [`fence`](Self::fence).
pub(crate) struct Lease<'p, DB: Backend> {
    pool: &'p Pool<DB>,
    /// The condition that the lease's row has this holder's token.
    pub(crate) ours: String,
    /// Converts a database error into the error of the work that the lease is for.
    failed: ErrorMapper,
    length: Duration,
    renewed: Instant,
}

impl<'p, DB: Backend> Lease<'p, DB> {
    /// Takes the lease with this name for the time `length`. Returns `None` if someone else holds it. `failed` converts
    /// the database's errors.
    pub(crate) async fn take(
        pool: &'p Pool<DB>,
        name: &str,
        length: Duration,
        failed: ErrorMapper,
    ) -> Result<Option<Self>, Error> {
        let sql = DB::SYNTAX;
        let owner = random_number();
        let renewed = Instant::now();
        let returning = (sql.returning)("token", "idem_leases", &format!("name = {}", sql.literal(name)));
        let take = format!("{} {returning}", take_statements(sql, name, owner, length));
        let Some(row) = autonomous::run_on_or(pool, &take, failed).await?.rows.pop() else {
            return Ok(None);
        };

        // Keep the SQL condition that the lease is still ours. It has the fencing token, which tells this tenure from
        // later ones.
        let token = row.number(0).map_err(failed)?;
        let ours = is_held_by(sql, name, owner, token);
        Ok(Some(Self {
            pool,
            ours,
            failed,
            length,
            renewed,
        }))
    }

    /// Returns an SQL condition that is true until another process takes the lease.
    pub(crate) fn fence(&self) -> String {
        format!("EXISTS (SELECT 1 FROM idem_leases WHERE {})", self.ours)
    }

    /// Extends the lease if a third of it has passed. Returns `false` if it turns out to be lost.
    pub(crate) async fn keep(&mut self) -> Result<bool, Error> {
        if self.renewed.elapsed() < self.length / 3 {
            return Ok(true);
        }
        self.renewed = Instant::now();
        self.end_in(self.length).await
    }

    /// Ends the lease, so that the next holder can start at once. A lease that is merely dropped expires in its own
    /// time.
    pub(crate) async fn release(self) {
        self.end_in(Duration::ZERO).await.ok();
    }

    /// Makes the lease end after this time. Returns `false` if it turns out to be lost.
    async fn end_in(&self, time: Duration) -> Result<bool, Error> {
        let update = end_statement(DB::SYNTAX, &self.ours, time);
        Ok(autonomous::run_on_or(self.pool, &update, self.failed).await?.changed > 0)
    }
}

/// Returns statements that create the lease's row if it is missing and, if the lease has expired, give it to this owner
/// with a higher token.
pub(crate) fn take_statements(sql: &Syntax, name: &str, owner: i64, length: Duration) -> String {
    let name = sql.literal(name);
    let now = sql.now;
    format!(
        "INSERT INTO idem_leases (name, owner, token, ends_at) VALUES ({name}, 0, 0, 0) {} token = idem_leases.token; \
         UPDATE idem_leases SET owner = {owner}, token = token + 1, ends_at = {now} + {} \
         WHERE name = {name} AND ends_at <= {now}",
        (sql.or_update)("name"),
        length.as_millis(),
    )
}

/// Returns the SQL condition for this lease's row, which matches only until another process takes the lease.
pub(crate) fn is_held_by(sql: &Syntax, name: &str, owner: i64, token: i64) -> String {
    format!("name = {} AND owner = {owner} AND token = {token}", sql.literal(name))
}

/// The statement that makes a lease end after this time. `ours` comes from [`is_held_by`].
pub(crate) fn end_statement(sql: &Syntax, ours: &str, time: Duration) -> String {
    format!(
        "UPDATE idem_leases SET ends_at = {} + {} WHERE {ours}",
        sql.now,
        time.as_millis()
    )
}
