//! P17: programs that ran on an earlier release, and that a later one must not break.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]

mod connection_limits;
mod getters;
mod globs;
#[path = "../../features/inbox/handler_order.rs"]
mod handler_order;
mod headers;
mod index_names;
mod limits;
mod mutable_results;
mod operating;
mod order;
mod own_names;
mod seeding;
mod shared_outbox;
#[allow(dead_code, reason = "the suite `inbox` uses the rest")]
#[path = "../../features/inbox/world.rs"]
mod world;

use idem::{Backend, Tenant};
use idem_consume::Service;
use sqlx::Pool;

type Db = sqlx::Postgres;
const SERIAL: &str = "bigserial PRIMARY KEY";

/// The process's one namespace.
const NAMESPACE: &str = "tests";

/// A service that may run beside those of the other tests. `store` has to be unique.
fn service<DB: Backend>(pool: &Pool<DB>, store: &str) -> Service<DB> {
    let service = Service::new(pool, NAMESPACE).tenant(&Tenant::new(store).unwrap());
    service.waive("durability").waive("tenants")
}
