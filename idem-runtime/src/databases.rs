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
#[cfg(any(feature = "mysql", feature = "postgres"))]
mod staging;

use crate::protocol::connection::ConnectionGuard;
use crate::protocol::source::{Connecting, EffectSource, Source, ready};

macro_rules! connections {
    ($($feature:literal $database:ident $connection:ident)*) => {$(
        #[cfg(feature = $feature)]
        #[diagnostic::do_not_recommend]
        impl<'c> Source<'c> for &'c mut sqlx::$connection {
            type Database = sqlx::$database;

            fn connect(self) -> Connecting<'c, sqlx::$database> {
                ready(ConnectionGuard::held(self))
            }
        }

        #[cfg(feature = $feature)]
        #[diagnostic::do_not_recommend]
        impl<'c> EffectSource<'c> for &'c mut sqlx::$connection {}
    )*};
}

connections! {
    "postgres" Postgres PgConnection
    "mysql" MySql MySqlConnection
    "sqlite" Sqlite SqliteConnection
}
