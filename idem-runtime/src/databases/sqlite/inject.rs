//! Injects the test kit's failures into SQLite.

use std::collections::BTreeSet;

use futures_util::future::BoxFuture;
use sqlx::{AssertSqlSafe, Sqlite, SqliteConnection};

use crate::backend::inject::{Inject, Injection, Injector};
use crate::backend::transactions::Transactions as _;

const CREATE: &str = "CREATE TEMP TABLE idem_writes (number INTEGER NOT NULL); INSERT INTO idem_writes VALUES (0)";

/// Lists the ordinary tables. Virtual tables and their shadow tables are left out, because they cannot have triggers.
const TABLES: &str = "SELECT name FROM pragma_table_list WHERE schema = 'main' AND type = 'table' \
    AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\' AND name <> 'processed_messages' ORDER BY name";

const VERBS: [&str; 3] = ["INSERT", "UPDATE", "DELETE"];

impl Inject for Sqlite {
    fn injector(conn: &mut SqliteConnection) -> &mut dyn Injector {
        conn
    }
}

impl Injector for SqliteConnection {
    fn kill(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// Makes the handler's write with this number fail, through temporary triggers that disappear when the transaction
    /// rolls back. SQLite only has row triggers, so each written row counts as one write. The triggers raise FAIL,
    /// because ABORT would undo the count: <https://www.sqlite.org/lang_createtrigger.html#the_raise_function>
    fn refuse_write<'a>(&'a mut self, number: u32, _: &'a BTreeSet<String>) -> Injection<'a> {
        Box::pin(async move {
            let tables: Vec<String> = sqlx::query_scalar(TABLES).fetch_all(&mut *self).await?;
            let mut statements = vec![CREATE.to_owned()];
            for (at, table) in tables.iter().enumerate() {
                let table = table.replace('"', "\"\"");
                for verb in VERBS {
                    statements.push(format!(
                        "CREATE TEMP TRIGGER idem_refuse_{verb}_{at} BEFORE {verb} ON main.\"{table}\" BEGIN \
                         UPDATE idem_writes SET number = number + 1; \
                         SELECT RAISE(FAIL, 'idem::testing refuses this write') FROM idem_writes WHERE number = {number}; END"
                    ));
                }
            }
            Sqlite::run(self, AssertSqlSafe(statements.join("; "))).await
        })
    }

    fn allow_writes(&mut self) -> Injection<'_, u32> {
        Box::pin(async move {
            const TRIGGERS: &str = "SELECT name FROM sqlite_temp_master WHERE type = 'trigger' AND name LIKE 'idem\\_refuse\\_%' ESCAPE '\\'";
            let writes = sqlx::query_scalar("SELECT number FROM idem_writes")
                .fetch_one(&mut *self)
                .await?;
            let triggers: Vec<String> = sqlx::query_scalar(TRIGGERS).fetch_all(&mut *self).await?;
            let mut statements = vec!["DROP TABLE temp.idem_writes".to_owned()];
            statements.extend(triggers.iter().map(|name| format!("DROP TRIGGER temp.{name}")));
            Sqlite::run(self, AssertSqlSafe(statements.join("; "))).await?;
            Ok(writes)
        })
    }

    fn remove_claim<'a>(&'a mut self, consumer: &'a str, key: &'a str) -> Injection<'a> {
        Box::pin(async move {
            let forget = sqlx::query("DELETE FROM processed_messages WHERE consumer = ? AND message_id = ?");
            forget.bind(consumer).bind(key).execute(self).await.map(drop)
        })
    }
}
