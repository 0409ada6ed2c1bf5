//! Injects the test kit's failures into MySQL and MariaDB.

use std::collections::BTreeSet;

use futures_util::future::BoxFuture;
use sqlx::{AssertSqlSafe, MySql, MySqlConnection};

use crate::backend::inject::{Inject, Injection, Injector};
use crate::backend::transactions::Transactions as _;

const REFUSE: &str = "IF @idem_left IS NOT NULL THEN \
        SET @idem_left = @idem_left - 1; \
        IF @idem_left = 0 THEN \
            SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'idem::testing refuses this write'; \
        END IF; \
    END IF";

const LOCK: &str = "SELECT GET_LOCK(CONCAT('idem_refuse ', LEFT(SHA2(DATABASE(), 256), 32)), 60)";

/// Lists the database's tables. The CAST is needed for sqlx to decode the names as text.
const TABLES: &str = "SELECT CAST(table_name AS CHAR) FROM information_schema.tables \
    WHERE table_schema = DATABASE() AND table_type = 'BASE TABLE' AND table_name <> 'processed_messages' ORDER BY table_name";

const TRIGGERS: &str = "SELECT CAST(trigger_name AS CHAR) FROM information_schema.triggers \
    WHERE trigger_schema = DATABASE() AND trigger_name LIKE 'idem\\_refuse\\_%'";

impl Inject for MySql {
    fn injector(conn: &mut MySqlConnection) -> &mut dyn Injector {
        conn
    }
}

impl Injector for MySqlConnection {
    /// Kills this connection. The result is ignored, because the server either returns an error and closes the
    /// connection, or just closes it.
    fn kill(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            MySql::run(self, "KILL CONNECTION CONNECTION_ID()").await.ok();
        })
    }

    /// Installs the triggers that make writes fail on demand. CREATE TRIGGER commits
    /// (<https://dev.mysql.com/doc/refman/8.4/en/implicit-commit.html>), so they are created beforehand, for all
    /// sessions, and only act if a session variable is set. MySQL only has row triggers.
    fn set_up(&mut self) -> Injection<'_> {
        Box::pin(async move {
            // Triggers affect all sessions, so take a lock that lets only one test at a time install them in this
            // database. The lock ends with the connection.
            MySql::run(self, LOCK).await?;
            // Remove any triggers that an interrupted test left behind.
            self.clean_up().await?;
            let tables: Vec<String> = sqlx::query_scalar(TABLES).fetch_all(&mut *self).await?;
            for (at, table) in tables.iter().enumerate() {
                let table = table.replace('`', "``");
                for verb in ["INSERT", "UPDATE", "DELETE"] {
                    let trigger = format!(
                        "CREATE TRIGGER idem_refuse_{verb}_{at} BEFORE {verb} ON `{table}` FOR EACH ROW {REFUSE}"
                    );
                    MySql::run(self, AssertSqlSafe(trigger)).await?;
                }
            }
            Ok(())
        })
    }

    fn clean_up(&mut self) -> Injection<'_> {
        Box::pin(async move {
            let triggers: Vec<String> = sqlx::query_scalar(TRIGGERS).fetch_all(&mut *self).await?;
            for trigger in triggers {
                MySql::run(self, AssertSqlSafe(format!("DROP TRIGGER IF EXISTS {trigger}"))).await?;
            }
            Ok(())
        })
    }

    fn refuse_write<'a>(&'a mut self, number: u32, _: &'a BTreeSet<String>) -> Injection<'a> {
        Box::pin(async move {
            let set = format!("SET @idem_number = {number}, @idem_left = {number}");
            MySql::run(self, AssertSqlSafe(set)).await
        })
    }

    fn allow_writes(&mut self) -> Injection<'_, u32> {
        Box::pin(async move {
            const WRITES: &str = "SELECT CAST(@idem_number - @idem_left AS UNSIGNED)";
            let writes: u64 = sqlx::query_scalar(WRITES).fetch_one(&mut *self).await?;
            MySql::run(self, "SET @idem_number = NULL, @idem_left = NULL").await?;
            Ok(u32::try_from(writes).unwrap_or(u32::MAX))
        })
    }

    fn remove_claim<'a>(&'a mut self, consumer: &'a str, key: &'a str) -> Injection<'a> {
        Box::pin(async move {
            const FORGET: &str = "DELETE FROM processed_messages WHERE consumer = ? AND message_id = ?";
            let forget = sqlx::query(FORGET).bind(consumer.as_bytes()).bind(key.as_bytes());
            forget.execute(self).await.map(drop)
        })
    }
}
