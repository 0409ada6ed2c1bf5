//! Everything that is particular to MySQL and MariaDB: their implementation of each trait in `backend`, and their SQL.

pub(crate) mod claims;
mod commit;
mod committed_claim;
mod data;
pub(crate) mod group;
mod inbox;
#[cfg(feature = "testing")]
pub(crate) mod inject;
mod inspect;
pub(crate) mod operations;
#[cfg(feature = "outbox")]
pub(crate) mod outbox;
pub(crate) mod primaries;
mod probe;
pub(crate) mod prune;
pub(crate) mod query;
pub(crate) mod schema;
pub(crate) mod send;
mod side_queries;
pub(crate) mod syntax;
pub(crate) mod transactions;
pub(crate) mod tx_state;

impl crate::backend::Backend for sqlx::MySql {
    fn compiled_instance<E: crate::backend::Entry>() -> E::Function<Self> {
        E::mysql()
    }
}
