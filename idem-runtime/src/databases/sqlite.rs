//! Everything that is particular to SQLite: its implementation of each trait in `backend`, and its SQL.

pub(crate) mod claims;
pub(crate) mod found;
pub(crate) mod group;
mod inbox;
#[cfg(feature = "testing")]
pub(crate) mod inject;
pub(crate) mod inspect;
pub(crate) mod operations;
#[cfg(feature = "outbox")]
pub(crate) mod outbox;
pub(crate) mod prune;
pub(crate) mod query;
pub(crate) mod schema;
pub(crate) mod send;
mod side_queries;
pub(crate) mod syntax;
pub(crate) mod transactions;
pub(crate) mod tx_state;
mod worker_thread;

impl crate::backend::probe::Probe for sqlx::Sqlite {}

impl crate::backend::Backend for sqlx::Sqlite {
    fn compiled_instance<E: crate::backend::Entry>() -> E::Function<Self> {
        E::sqlite()
    }
}
