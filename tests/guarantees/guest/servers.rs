//! Servers of a test's own, and their statistics.

use std::path::{Path, PathBuf};

use idem_tests::consuming::until;
use idem_tests::own::{self, Settings};
use sqlx::{Connection as _, MySqlConnection, PgConnection};

/// What a server has counted since it started.
pub(crate) struct Statistics {
    pub(crate) commits: i64,
    pub(crate) rollbacks: i64,
    /// The statements that it lists, with their constants replaced.
    pub(crate) statements: Vec<String>,
    /// The errors and warnings in its log, and on MySQL the statements that have failed.
    pub(crate) errors: Vec<String>,
}

pub(crate) struct Postgres {
    server: own::Postgres,
    pub(crate) url: String,
}

impl Postgres {
    pub(crate) fn start() -> Self {
        let server = own::Postgres::start(Settings::default().set("shared_preload_libraries", "pg_stat_statements"));
        let url = server.url("postgres");
        Self { server, url }
    }

    /// Waits until all other sessions have ended, because only then have they reported their transactions.
    pub(crate) async fn statistics(&self) -> Statistics {
        let mut conn = PgConnection::connect(&self.server.url("template1")).await.unwrap();
        let extension = sqlx::raw_sql("CREATE EXTENSION IF NOT EXISTS pg_stat_statements");
        extension.execute(&mut conn).await.unwrap();
        until("the sessions' end", async || {
            let others = sqlx::query("SELECT FROM pg_stat_activity WHERE datname = 'postgres'");
            others.fetch_all(&mut conn).await.unwrap().is_empty()
        })
        .await;

        let counts =
            sqlx::query_as("SELECT xact_commit, xact_rollback FROM pg_stat_database WHERE datname = 'postgres'");
        let (commits, rollbacks) = counts.fetch_one(&mut conn).await.unwrap();
        let statements = sqlx::query_scalar("SELECT query FROM pg_stat_statements");
        let statements = statements.fetch_all(&mut conn).await.unwrap();
        conn.close().await.unwrap();
        let errors = logged(self.server.directory(), &["ERROR:", "WARNING:", "FATAL:"]);
        Statistics {
            commits,
            rollbacks,
            statements,
            errors,
        }
    }
}

/// MariaDB, or MySQL under `./test.sh --servers=newest`.
pub(crate) struct MySql {
    directory: PathBuf,
    pub(crate) url: String,
    _server: Box<dyn Send + Sync>,
}

impl MySql {
    pub(crate) fn start() -> Self {
        // Deliveries only share a transaction at this level.
        let settings = Settings::default()
            .set("performance-schema", "ON")
            .set("transaction-isolation", "READ-COMMITTED");
        if std::env::var_os("IDEM_TEST_MYSQL_BIN").is_some() {
            let server = own::MySql::start(
                own::free_port(),
                &settings.set("innodb-flush-log-at-trx-commit", 2).set("sync-binlog", 0),
            );
            Self {
                directory: server.directory().to_owned(),
                url: server.url("test"),
                _server: Box::new(server),
            }
        } else {
            let server = own::MariaDb::start(settings);
            Self {
                directory: server.directory().to_owned(),
                url: server.url("test"),
                _server: Box::new(server),
            }
        }
    }

    pub(crate) async fn statistics(&self) -> Statistics {
        let mut conn = MySqlConnection::connect(&self.url.replace("/test?", "/?"))
            .await
            .unwrap();
        sqlx::raw_sql("CREATE DATABASE IF NOT EXISTS test")
            .execute(&mut conn)
            .await
            .unwrap();

        let status = sqlx::query_as("SHOW GLOBAL STATUS LIKE 'Com%'");
        let status: Vec<(String, String)> = status.fetch_all(&mut conn).await.unwrap();
        let sum = |ending: &str| {
            let counters = status.iter().filter(|(name, _)| name.ends_with(ending));
            counters.map(|(_, count)| count.parse::<i64>().unwrap()).sum()
        };
        let digests = "SELECT CAST(digest_text AS CHAR), sum_errors FROM performance_schema.events_statements_summary_by_digest \
            WHERE schema_name = 'test'";
        let digests: Vec<(String, u64)> = sqlx::query_as(digests).fetch_all(&mut conn).await.unwrap();
        conn.close().await.unwrap();

        let mut errors = logged(&self.directory, &["[ERROR]"]);
        let failed = digests.iter().filter(|(_, errors)| *errors > 0);
        errors.extend(failed.map(|(text, errors)| format!("{errors} errors of {text}")));
        Statistics {
            commits: sum("_commit"),
            rollbacks: sum("_rollback"),
            statements: digests.into_iter().map(|(text, _)| text).collect(),
            errors,
        }
    }
}

fn logged(directory: &Path, levels: &[&str]) -> Vec<String> {
    let log = std::fs::read_to_string(directory.join("log")).unwrap();
    let lines = log
        .lines()
        .filter(|line| levels.iter().any(|level| line.contains(level)));
    lines.map(str::to_owned).collect()
}
