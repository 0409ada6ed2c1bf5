//! Each database's implementation of the traits in `backend`, with its SQL. In each folder, `claims.rs` inserts a claim,
//! and `transactions.rs` begins and ends its transaction. Shared code never imports from here.
//!
//! May import the foundations, `protocol`, `delivery`, `features` and `operating`.

#[cfg(feature = "mysql")]
pub(crate) mod mysql;
#[cfg(feature = "postgres")]
pub(crate) mod postgres;
#[cfg(feature = "sqlite")]
pub(crate) mod sqlite;
