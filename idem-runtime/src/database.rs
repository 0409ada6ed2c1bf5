//! What differs between the databases on the path of a claim.

pub(crate) mod dialect;
#[cfg(feature = "outbox")]
pub(crate) mod events;
#[cfg(any(feature = "postgres", feature = "mysql"))]
pub(crate) mod forgotten;
pub(crate) mod in_flight;
pub(crate) mod isolation;
pub(crate) mod ledger;
pub(crate) mod letters;
pub(crate) mod level;
#[cfg(feature = "mysql")]
pub(crate) mod mysql;
pub(crate) mod number;
#[cfg(feature = "outbox")]
pub(crate) mod open;
pub(crate) mod parked;
pub(crate) mod portable;
#[cfg(feature = "postgres")]
pub(crate) mod postgres;
pub(crate) mod route;
pub(crate) mod rows;
pub(crate) mod side_tables;
#[cfg(feature = "sqlite")]
pub(crate) mod sqlite;
pub(crate) mod store;
pub(crate) mod which;
