//! P17: programs that ran on an earlier release, and that a later one must not break.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]

mod connection_limits;
mod index_names;
mod mutable_results;
mod order;
mod own_names;
mod shared_outbox;

use idem::{Backend, Tenant};
use idem_consume::Service;
use sqlx::Pool;

/// The process's one namespace.
const NAMESPACE: &str = "shop";

/// A service that may run beside those of the other tests. `store` has to be unique.
fn service<DB: Backend>(pool: &Pool<DB>, store: &str) -> Service<DB> {
    let service = Service::new(pool, NAMESPACE).tenant(&Tenant::new(store).unwrap());
    service.waive("durability").waive("tenants")
}
