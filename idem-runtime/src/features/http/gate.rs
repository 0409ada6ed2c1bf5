//! Makes HTTP requests wait in memory, for a lock on their key and for a permit to take a connection, so that waiting
//! requests do not use up the pool's connections.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use sqlx::Pool;

use crate::backend::Backend;
use crate::error::Error;
use crate::error::step::Step;
use crate::protocol::connection::{ConnectionGuard, Lender, Pass};
use crate::protocol::source::Source;
use crate::util::sqlx_internals::timeout;

/// Limits the HTTP requests that run on one pool in this process.
pub trait Gate: Send + Sync {
    /// Waits for the in-memory lock on this key, which one request holds at a time.
    fn turn(&self, consumer: &str, key: &str) -> BoxFuture<'static, Pass>;

    /// Waits until requests may take one more of the pool's connections.
    fn permit(&self) -> BoxFuture<'static, Pass>;
}

/// A pool from which a request may take a connection only with a permit from the `Gate`. A request holds no permit
/// while it calls an external provider.
pub(super) struct GatedPool<DB: Backend> {
    pub(super) pool: Pool<DB>,
    pub(super) gate: Box<dyn Gate>,
}

impl<DB: Backend> Lender<DB> for GatedPool<DB> {
    fn lend<'c>(self: Arc<Self>, pipelines: bool) -> BoxFuture<'c, Result<ConnectionGuard<'c, DB>, Error>> {
        Box::pin(async move {
            let permit = timeout(self.pool.options().get_acquire_timeout(), self.gate.permit()).await;
            let permit = permit.map_err(|_| Error::database(Step::Acquire)(sqlx::Error::PoolTimedOut))?;
            let mut guard = Source::connect(&self.pool).await?;
            guard.permit = Some(permit);
            guard.lender = Some((self, pipelines));
            Ok(guard)
        })
    }
}
