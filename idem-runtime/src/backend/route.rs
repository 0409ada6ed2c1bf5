//! Which pool a connection came from, and for which tenant.

use std::sync::Arc;

use sqlx::{Database, Pool};

use crate::backend::pool::PoolState;
use crate::message::tenant::Tenant;

/// The pool and the tenant through which a delivery reached its tables.
#[derive(Clone, Default)]
pub(crate) struct Route {
    pub(crate) tenant: Option<Tenant>,
    /// `None` for a connection or a transaction that the caller holds.
    pub(crate) pool: Option<Arc<PoolState>>,
}

impl Route {
    pub(crate) fn for_pool<DB: Database>(pool: &Pool<DB>) -> Self {
        let state = PoolState::for_pool(pool);
        Self {
            tenant: state.settings.tenant.get().cloned(),
            pool: Some(state),
        }
    }

    /// The tenant whose relays read these tables. That is the pool's, even if a delivery has named another.
    #[cfg(feature = "outbox")]
    pub(crate) fn tenant_of_tables(&self) -> Option<&Tenant> {
        let assigned = self.pool.as_ref().and_then(|pool| pool.settings.tenant.get());
        assigned.or(self.tenant.as_ref())
    }
}

/// The tenant that the pool is assigned to.
#[cfg(any(feature = "outbox", feature = "metrics"))]
pub(crate) fn tenant_of<DB: Database>(pool: &Pool<DB>) -> Option<Tenant> {
    Route::for_pool(pool).tenant
}
