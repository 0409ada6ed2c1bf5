//! Gives a pool or a single delivery its tenant.

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::pool::PoolState;
use crate::backend::route::Route;
use crate::message::tenant::{InvalidTenant, Tenant};
use crate::protocol::received::{PoolSource, ReceivedSource};
use crate::protocol::request::Request;
use crate::protocol::source::{Cached, Connecting, EffectSource, Sharing, Source};
use crate::protocol::stores;
use crate::verdict::received::Received;

impl Tenant {
    /// Makes this the tenant of the pool and its clones. Call it before the pool's first delivery.
    ///
    /// The tenant applies wherever idem takes the connection: with `&pool`, a [`Worker`](crate::Worker), a `Memory`,
    /// [`begin`](crate::begin()), a consumer and a replay. A connection or a transaction that you take from the pool
    /// yourself does not say where it came from, so pass that through [`on`](Self::on).
    ///
    /// idem keeps a clone of the pool, so end it with `pool.close()` rather than by dropping it.
    ///
    /// # Errors
    ///
    /// [`InvalidTenant::Assigned`] if the pool belongs to another tenant.
    pub fn assign<DB: Backend>(&self, pool: &Pool<DB>) -> Result<(), InvalidTenant> {
        let state = PoolState::to_set(pool);
        let assigned = state.settings.tenant.get_or_init(|| self.clone());
        if assigned != self {
            return Err(InvalidTenant::Assigned(assigned.clone()));
        }
        stores::assigned(&Route::for_pool(pool));
        Ok(())
    }

    /// Names the tenant of one delivery, whichever tenant its pool has. Pass the result in place of the source, to a
    /// handler, to [`begin`](crate::begin()) or to `idem::publish`.
    pub fn on<S>(&self, source: S) -> OfTenant<S> {
        OfTenant {
            tenant: self.clone(),
            source,
        }
    }
}

/// A source together with its tenant: see [`Tenant::on`].
#[derive(Debug, Clone)]
#[must_use = "pass it to a handler"]
pub struct OfTenant<S> {
    pub(crate) tenant: Tenant,
    pub(crate) source: S,
}

#[diagnostic::do_not_recommend]
impl<'c, S: Source<'c>> Source<'c> for OfTenant<S> {
    type Database = S::Database;

    fn shared_pool(&self) -> Option<&Pool<S::Database>> {
        self.source.shared_pool()
    }

    fn sharing(&self) -> Option<Sharing<S::Database>> {
        let mut sharing = self.source.sharing()?;
        sharing.route.tenant = Some(self.tenant.clone());
        Some(sharing)
    }

    fn connect(self) -> Connecting<'c, S::Database> {
        named(self.source.connect(), self.tenant)
    }

    fn connect_pipelined(self) -> Connecting<'c, S::Database> {
        named(self.source.connect_pipelined(), self.tenant)
    }

    /// Lets the inner source see the request, because it may record it, but ignores the source's answer: a `Memory` may
    /// remember the same key from another tenant.
    fn look_up(&self, request: Request<'_>) -> Cached {
        drop(self.source.look_up(request));
        Cached::Unknown(None)
    }
}

#[diagnostic::do_not_recommend]
impl<'c, S: PoolSource<'c>> PoolSource<'c> for OfTenant<S> {
    fn pool(&self) -> &Pool<S::Database> {
        self.source.pool()
    }
}

#[diagnostic::do_not_recommend]
impl<'c, S: ReceivedSource<'c>> ReceivedSource<'c> for OfTenant<S> {
    fn parts(&self) -> (&Received, &Pool<S::Database>) {
        self.source.parts()
    }
}

#[diagnostic::do_not_recommend]
impl<'c, S: EffectSource<'c>> EffectSource<'c> for OfTenant<S> {}

fn named<DB: Backend>(connecting: Connecting<'_, DB>, tenant: Tenant) -> Connecting<'_, DB> {
    Box::pin(async move {
        let mut guard = connecting.await?;
        guard.route.tenant = Some(tenant);
        Ok(guard)
    })
}
