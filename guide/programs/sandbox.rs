//! What the programs run on: a PostgreSQL schema of their own, with one empty account, or a process of their own.

use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use sqlx::{AssertSqlSafe, PgPool};

pub(crate) struct Sandbox {
    pub(crate) pool: PgPool,
    pub(crate) schema: String,
    /// The URL of the server, and the one that also selects the schema.
    pub(crate) server: String,
    pub(crate) url: String,
}

pub(crate) async fn open() -> sqlx::Result<Sandbox> {
    static OPENED: AtomicU32 = AtomicU32::new(0);
    let server = std::env::var("IDEM_TEST_POSTGRES");
    let server = server.unwrap_or_else(|_| "postgres://postgres@127.0.0.1:5432/postgres".into());
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let number = OPENED.fetch_add(1, Ordering::Relaxed);
    let schema = format!("guide_{}_{}_{number}", std::process::id(), now.as_secs());
    let separator = if server.contains('?') { '&' } else { '?' };
    let url = format!("{server}{separator}options[search_path]={schema}");
    let pool = PgPool::connect(&url).await?;
    let create = format!(
        "CREATE SCHEMA {schema};
         CREATE TABLE accounts (id bigint PRIMARY KEY, credits bigint NOT NULL);
         INSERT INTO accounts VALUES (1, 0)"
    );
    sqlx::raw_sql(AssertSqlSafe(create)).execute(&pool).await?;
    Ok(Sandbox {
        pool,
        schema,
        server,
        url,
    })
}

impl Sandbox {
    /// Drops the schema, and asserts what the account ended up with.
    pub(crate) async fn close_with(self, expected: i64) -> anyhow::Result<()> {
        let credits: i64 = sqlx::query_scalar("SELECT credits FROM accounts")
            .fetch_one(&self.pool)
            .await?;
        let drop = format!("DROP SCHEMA {} CASCADE", self.schema);
        sqlx::raw_sql(AssertSqlSafe(drop)).execute(&self.pool).await?;
        assert_eq!(credits, expected);
        Ok(())
    }
}

/// Runs the current test's program in its own process. A service needs that: a process has one namespace, and a service
/// refuses to start beside the stores of other tests.
pub(crate) fn in_own_process(program: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    if std::env::var_os("IDEM_TEST_ALONE").is_some() {
        return program();
    }
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["--exact", std::thread::current().name().unwrap()]);
    let output = command.env("IDEM_TEST_ALONE", "1").output()?;
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && printed.contains(" 1 passed"), "{printed}");
    Ok(())
}
