//! What differs between the databases: how a statement of SeaORM runs on sqlx, and where SeaORM keeps the pool.

use futures_util::future::BoxFuture;
use idem_runtime::delivery::detached::Lent;
use sea_orm::{DatabaseConnection, DbBackend, DbErr, ExecResult, QueryResult, RuntimeErr, Statement};
use sqlx::Pool;

/// Returns the sqlx pool inside a SeaORM connection, to pass to a handler: `handler(pool(&db)?, &message)`.
///
/// # Errors
///
/// [`DbErr::Conn`] if the connection is not a pool of the handler's database.
pub fn pool<DB: Driver>(db: &DatabaseConnection) -> Result<&Pool<DB>, DbErr> {
    DB::pool(db).ok_or_else(|| {
        let text = format!(
            "idem needs a pool of {}, and this `DatabaseConnection` has none",
            DB::NAME
        );
        DbErr::Conn(RuntimeErr::Internal(text))
    })
}

/// A database of both idem and SeaORM: `Postgres`, `MySql` or `Sqlite`, each behind the feature of the same name.
#[diagnostic::on_unimplemented(
    message = "SeaORM cannot join a delivery on `{Self}`",
    note = "enable the feature `postgres`, `mysql` or `sqlite` of the crate `idem-sea-orm`"
)]
pub trait Driver: idem::Backend<Connection: Joinable<Database = Self>> {
    #[doc(hidden)]
    const BACKEND: DbBackend;

    #[doc(hidden)]
    fn pool(db: &DatabaseConnection) -> Option<&Pool<Self>>;

    #[doc(hidden)]
    fn orm_execute(conn: &mut Self::Connection, statement: Statement) -> Pending<'_, ExecResult>;

    #[doc(hidden)]
    fn orm_unprepared<'a>(conn: &'a mut Self::Connection, sql: &'a str) -> Pending<'a, ExecResult>;

    #[doc(hidden)]
    fn orm_one(conn: &mut Self::Connection, statement: Statement) -> Pending<'_, Option<QueryResult>>;

    #[doc(hidden)]
    fn orm_all(conn: &mut Self::Connection, statement: Statement) -> Pending<'_, Vec<QueryResult>>;
}

/// What [`Orm::new`](crate::Orm::new) takes: each type that a handler can declare for its transaction, and the
/// transactions of `idem::claim` and `idem::begin`.
#[diagnostic::on_unimplemented(
    message = "SeaORM cannot join a delivery through `{Self}`",
    label = "expected the handler's transaction",
    note = "write `Orm::new(tx)`, and enable the feature `postgres`, `mysql` or `sqlite` of the crate `idem-sea-orm`"
)]
pub trait Joinable {
    /// The transaction's database.
    type Database: idem::Backend;

    #[doc(hidden)]
    fn lend(&mut self) -> Lent<'_, Self::Database>;
}

#[diagnostic::do_not_recommend]
impl<DB: idem::Backend> Joinable for idem::Tx<'_, DB> {
    type Database = DB;

    fn lend(&mut self) -> Lent<'_, DB> {
        Lent::of_tx(self)
    }
}

#[diagnostic::do_not_recommend]
impl<T: Joinable> Joinable for &mut T {
    type Database = T::Database;

    fn lend(&mut self) -> Lent<'_, T::Database> {
        T::lend(self)
    }
}

macro_rules! connections {
    ($($type:ty $(where $parameter:ident)? => $database:ty;)*) => {$(
        #[diagnostic::do_not_recommend]
        impl$(<$parameter: idem::Backend>)? Joinable for $type {
            type Database = $database;

            fn lend(&mut self) -> Lent<'_, $database> {
                Lent::<$database>::of_connection(self)
            }
        }
    )*};
}

connections! {
    sqlx::Transaction<'_, DB> where DB => DB;
    sqlx::pool::PoolConnection<DB> where DB => DB;
    idem::delivery::Claim<'_, DB> where DB => DB;
    idem::delivery::Outer<'_, DB> where DB => DB;
}

type Pending<'a, T> = BoxFuture<'a, sqlx::Result<T>>;

#[cfg(any(feature = "postgres", feature = "mysql", feature = "sqlite"))]
fn query<DB: sqlx::Database>(statement: Statement) -> sqlx::query::Query<'static, DB, sea_query_sqlx::SqlxValues>
where
    sea_query_sqlx::SqlxValues: sqlx::IntoArguments<DB>,
{
    let values = statement.values.unwrap_or(sea_orm::Values(Vec::new()));
    sqlx::query_with(sqlx::AssertSqlSafe(statement.sql), sea_query_sqlx::SqlxValues(values))
}

macro_rules! drivers {
    ($($feature:literal $database:ident $connection:ident $variant:ident $pool:ident)*) => {$(
        #[cfg(feature = $feature)]
        connections! { sqlx::$connection => sqlx::$database; }

        #[cfg(feature = $feature)]
        impl Driver for sqlx::$database {
            const BACKEND: DbBackend = DbBackend::$database;

            fn pool(db: &DatabaseConnection) -> Option<&Pool<Self>> {
                // Check the kind of connection first, because SeaORM's getter panics on any other kind.
                if matches!(db.inner, sea_orm::DatabaseConnectionType::$variant(_)) {
                    Some(db.$pool())
                } else {
                    None
                }
            }

            fn orm_execute(conn: &mut Self::Connection, statement: Statement) -> Pending<'_, ExecResult> {
                Box::pin(async move { Ok(query::<Self>(statement).execute(conn).await?.into()) })
            }

            fn orm_unprepared<'a>(conn: &'a mut Self::Connection, sql: &'a str) -> Pending<'a, ExecResult> {
                Box::pin(async move { Ok(sqlx::raw_sql(sqlx::AssertSqlSafe(sql)).execute(conn).await?.into()) })
            }

            fn orm_one(conn: &mut Self::Connection, statement: Statement) -> Pending<'_, Option<QueryResult>> {
                Box::pin(async move { Ok(query::<Self>(statement).fetch_optional(conn).await?.map(Into::into)) })
            }

            fn orm_all(conn: &mut Self::Connection, statement: Statement) -> Pending<'_, Vec<QueryResult>> {
                Box::pin(async move {
                    let rows = query::<Self>(statement).fetch_all(conn).await?;
                    Ok(rows.into_iter().map(Into::into).collect())
                })
            }
        }
    )*};
}

drivers! {
    "postgres" Postgres PgConnection SqlxPostgresPoolConnection get_postgres_connection_pool
    "mysql" MySql MySqlConnection SqlxMySqlPoolConnection get_mysql_connection_pool
    "sqlite" Sqlite SqliteConnection SqlxSqlitePoolConnection get_sqlite_connection_pool
}
