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
}
