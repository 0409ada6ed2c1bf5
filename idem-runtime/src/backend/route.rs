//! Which pool a connection came from, and for which tenant.

use std::sync::Arc;

use sqlx::{Database, Pool};

use crate::backend::pool::PoolState;
use crate::message::tenant::Tenant;

/// How a delivery has reached its tables.
#[derive(Clone, Default)]
pub(crate) struct Route {
    pub(crate) tenant: Option<Tenant>,
    /// `None` for a connection or a transaction that the caller holds.
    pub(crate) pool: Option<Arc<PoolState>>,
}

impl Route {
    pub(crate) fn of<DB: Database>(pool: &Pool<DB>) -> Self {
        let state = PoolState::of(pool);
        Self {
            tenant: state.settings.tenant.get().cloned(),
            pool: Some(state),
        }
    }
}
