//! Tells the schemas, databases and files that hold claims apart, whichever URL or pooler leads to them.

use std::fmt;

use crate::database::dialect::Dialect;
use crate::database::portable::run::ask;
use crate::database::which::Kind;

/// Where a connection finds its table of claims.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Store {
    name: String,
    /// The same on a primary and its standbys. Only PostgreSQL has such an id.
    cluster: String,
}

impl Store {
    /// The connection's store. With a [`path`](Dialect::path), it is `None` if the session has switched to another.
    ///
    /// Raises no error for a missing table or right, which would abort a transaction on PostgreSQL.
    pub(crate) async fn of<DB: Dialect>(conn: &mut DB::Connection, path: &str) -> sqlx::Result<Option<Self>> {
        const CLUSTER: &str = "SELECT system_identifier::text FROM pg_control_system()";
        // The name, the session's path, and whether the cluster's id can be read.
        let query = match DB::KIND {
            Kind::Postgres => {
                "SELECT current_database() || '.' || coalesce( \
                   (SELECT relnamespace::regnamespace::text FROM pg_class WHERE oid = to_regclass('processed_messages')), \
                   quote_ident(current_schema()), ''), \
                 current_setting('search_path'), \
                 has_function_privilege(to_regprocedure('pg_control_system()'), 'EXECUTE')::int::int8"
            }
            Kind::MySql => "SELECT DATABASE(), DATABASE(), 0",
            Kind::Sqlite => "SELECT file, '', 0 FROM pragma_database_list WHERE name = 'main'",
        };
        let row = ask(DB::which(conn), query.to_owned()).await?.rows.pop();
        // Text fails to decode if a body has changed the encoding, which must not fail its delivery.
        let is_on_path = |session: String| path.is_empty() || session == path;
        let Some(row) = row.filter(|row| row.text(1).is_ok_and(is_on_path)) else {
            return Ok(None);
        };
        let mut cluster = String::new();
        if row.number(2)? == 1
            && let Some(row) = ask(DB::which(conn), CLUSTER.to_owned()).await?.rows.pop()
        {
            cluster = row.text(0)?;
        }
        Ok(row.text(0).ok().map(|name| Self { name, cluster }))
    }
}

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}`", self.name.escape_debug())
    }
}
