//! Makes `&mut Tx` an executor of sqlx, which passes each call on to the connection.
#![cfg(any(feature = "postgres", feature = "mysql", feature = "sqlite"))]

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use sqlx::{Database, Either, Execute, Executor, SqlStr};

use crate::delivery::tx::Tx;
use crate::util::sqlx_internals::features::{with_macros, without_macros};

type Row<DB> = <DB as Database>::Row;
type Step<DB> = Either<<DB as Database>::QueryResult, Row<DB>>;

/// Implements `Executor` for `&mut Tx` on one database. A generic implementation would need the bound
/// `&mut DB::Connection: Executor`, on which rustc overflows while it infers the type of an executor.
macro_rules! executor {
    ($feature:literal, $database:ty, { $($describe:tt)* }) => {
        #[cfg(feature = $feature)]
        impl<'c> Executor<'c> for &'c mut Tx<'_, $database> {
            type Database = $database;

            fn fetch_many<'e, 'q: 'e, E>(self, query: E) -> BoxStream<'e, sqlx::Result<Step<$database>>>
            where
                'c: 'e,
                E: 'q + Execute<'q, $database>,
            {
                self.transaction.connection().fetch_many(query)
            }

            fn fetch_optional<'e, 'q: 'e, E>(self, query: E) -> BoxFuture<'e, sqlx::Result<Option<Row<$database>>>>
            where
                'c: 'e,
                E: 'q + Execute<'q, $database>,
            {
                self.transaction.connection().fetch_optional(query)
            }

            fn prepare_with<'e>(
                self,
                sql: SqlStr,
                parameters: &'e [<$database as Database>::TypeInfo],
            ) -> BoxFuture<'e, sqlx::Result<<$database as Database>::Statement>>
            where
                'c: 'e,
            {
                self.transaction.connection().prepare_with(sql, parameters)
            }

            $($describe)*
        }
    };
}

macro_rules! executors {
    ($describe:tt) => {
        executor!("postgres", sqlx::Postgres, $describe);
        executor!("mysql", sqlx::MySql, $describe);
        executor!("sqlite", sqlx::Sqlite, $describe);
    };
}

with_macros! {
    executors!({
        fn describe<'e>(self, sql: SqlStr) -> BoxFuture<'e, sqlx::Result<sqlx::Describe<Self::Database>>>
        where
            'c: 'e,
        {
            self.transaction.connection().describe(sql)
        }
    });
}

without_macros! {
    executors!({});
}
