//! Everything that is particular to PostgreSQL: its implementation of each trait in `backend`, and its SQL.

pub(crate) mod aborted;
mod bare_claim;
mod bound;
mod citus;
pub(crate) mod claims;
mod commit;
mod committed_claim;
mod data;
mod events;
pub(crate) mod found;
pub(crate) mod group;
pub(crate) mod hazards;
mod inbox;
#[cfg(feature = "testing")]
pub(crate) mod inject;
mod inspect;
mod joined_settings;
mod kept_session;
pub(crate) mod operations;
#[cfg(feature = "outbox")]
pub(crate) mod outbox;
mod packet;
pub(crate) mod partitions;
mod pooler;
mod probe;
pub(crate) mod prune;
pub(crate) mod query;
pub(crate) mod schema;
mod seal;
mod seek;
pub(crate) mod send;
pub(crate) mod shortcut;
mod side_queries;
pub(crate) mod single_statement;
pub(crate) mod syntax;
pub(crate) mod transactions;
pub(crate) mod tx_state;
pub(crate) mod wait;
mod web_roles;

impl crate::backend::Backend for sqlx::Postgres {
    fn compiled_instance<E: crate::backend::Entry>() -> E::Function<Self> {
        E::postgres()
    }
}
