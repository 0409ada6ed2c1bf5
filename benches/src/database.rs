//! Creates, fills and removes a scratch database on PostgreSQL, MySQL or SQLite.

use std::time::Duration;

use anyhow::Result;
use sqlx::mysql::MySqlConnectOptions;
use sqlx::pool::PoolOptions;
use sqlx::postgres::PgConnectOptions;
use sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode, SqliteSynchronous};
use sqlx::{AssertSqlSafe, MySqlPool, PgPool, SqlitePool};
use tempfile::TempDir;

/// The rows that effects update. Each task has a hundred of its own.
pub(crate) const ACCOUNTS: u32 = 3200;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Kind {
    Postgres,
    MySql,
    Sqlite,
}

impl Kind {
    pub(crate) const ALL: [Self; 3] = [Self::Postgres, Self::MySql, Self::Sqlite];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Postgres => "postgres",
            Self::MySql => "mysql",
            Self::Sqlite => "sqlite",
        }
    }
}

#[derive(Clone)]
pub(crate) enum Pool {
    Postgres(PgPool),
    MySql(MySqlPool),
    Sqlite(SqlitePool),
}

/// Evaluates the expression with the pool as its own type.
macro_rules! on {
    ($any:expr, |$pool:ident| $expression:expr) => {
        match $any {
            Pool::Postgres($pool) => $expression,
            Pool::MySql($pool) => $expression,
            Pool::Sqlite($pool) => $expression,
        }
    };
}

pub(crate) use on;

pub(crate) struct Scratch {
    pub(crate) kind: Kind,
    pub(crate) pool: Pool,
    name: String,
    _directory: TempDir,
}

/// How a pool is set up.
#[derive(Clone, Copy)]
pub(crate) struct Setup {
    pub(crate) connections: u32,
    pub(crate) test_before_acquire: bool,
    pub(crate) delay: Duration,
}

impl Setup {
    pub(crate) fn of(connections: u32) -> Self {
        Self {
            connections,
            test_before_acquire: true,
            delay: Duration::ZERO,
        }
    }

    fn options<DB: sqlx::Database>(self) -> PoolOptions<DB> {
        PoolOptions::new()
            .max_connections(self.connections)
            .test_before_acquire(self.test_before_acquire)
    }
}

impl Scratch {
    pub(crate) async fn new(kind: Kind) -> Result<Self> {
        let name = format!("idem_bench_{}", fastrand::u32(..));
        let directory = TempDir::new()?;
        let url = |variable, default: &str| std::env::var(variable).unwrap_or_else(|_| default.to_owned());
        let create = format!("CREATE SCHEMA {name}");
        let pool = match kind {
            Kind::Postgres => {
                let server: PgConnectOptions =
                    url("IDEM_TEST_POSTGRES", "postgres://postgres@127.0.0.1/postgres").parse()?;
                let pool = Pool::Postgres(PgPool::connect_with(server.options([("search_path", &name)])).await?);
                pool.run(create).await?;
                pool
            }
            Kind::MySql => {
                let server: MySqlConnectOptions = url("IDEM_TEST_MYSQL", "mysql://root@127.0.0.1/").parse()?;
                Pool::MySql(MySqlPool::connect_with(server.clone()).await?)
                    .run(create)
                    .await?;
                Pool::MySql(MySqlPool::connect_with(server.database(&name)).await?)
            }
            Kind::Sqlite => Pool::Sqlite(SqlitePool::connect_lazy_with(
                SqliteConnectOptions::new()
                    .filename(directory.path().join("bench.db"))
                    .create_if_missing(true)
                    .busy_timeout(Duration::from_secs(30))
                    .journal_mode(SqliteJournalMode::Wal)
                    .synchronous(SqliteSynchronous::Normal),
            )),
        };
        on!(&pool, |pool| idem::migrate(pool).await?);
        let accounts: Vec<_> = (0..ACCOUNTS).map(|id| format!("({id}, 0)")).collect();
        pool.run(format!(
            "CREATE TABLE accounts (id integer PRIMARY KEY, credits bigint NOT NULL); INSERT INTO accounts VALUES {}",
            accounts.join(", ")
        ))
        .await?;
        Ok(Self {
            kind,
            pool,
            name,
            _directory: directory,
        })
    }

    pub(crate) fn connect(&self, setup: Setup) -> Result<Pool> {
        macro_rules! over_the_link {
            ($pool:ident) => {{
                let mut options = (*$pool.connect_options()).clone();
                if !setup.delay.is_zero() {
                    let port = crate::link::to(options.get_host(), options.get_port(), setup.delay)?;
                    options = options.host("127.0.0.1").port(port);
                }
                setup.options().connect_lazy_with(options)
            }};
        }
        Ok(match &self.pool {
            Pool::Postgres(pool) => Pool::Postgres(over_the_link!(pool)),
            Pool::MySql(pool) => Pool::MySql(over_the_link!(pool)),
            Pool::Sqlite(pool) => Pool::Sqlite(setup.options().connect_lazy_with((*pool.connect_options()).clone())),
        })
    }

    /// Adds old claims with the numbers of this range, which is in thousands. The keys of these claims sort before those
    /// of all ordered deliveries.
    pub(crate) async fn fill(&self, thousands: std::ops::Range<u32>) -> Result<()> {
        for first in thousands.clone().step_by(1000) {
            let from = first * 1000;
            let to = thousands.end.min(first + 1000) * 1000 - 1;
            let select = match self.kind {
                Kind::Postgres => format!("lpad(n::text, 32, '0') FROM generate_series({from}, {to}) AS n"),
                Kind::MySql => format!("lpad(seq, 32, '0') FROM seq_{from}_to_{to}"),
                Kind::Sqlite => format!(
                    "printf('%032d', n) FROM (WITH RECURSIVE s (n) AS \
                     (SELECT {from} UNION ALL SELECT n + 1 FROM s WHERE n < {to}) SELECT n FROM s)"
                ),
            };
            let time = match self.kind {
                Kind::Postgres => "to_timestamp(1600000000 + n)",
                Kind::MySql => "from_unixtime(1600000000 + seq)",
                Kind::Sqlite => "strftime('%Y-%m-%d %H:%M:%f', 1600000000 + n, 'unixepoch')",
            };
            let insert = "INSERT INTO processed_messages (consumer, processed_at, message_id)";
            self.pool
                .run(format!("{insert} SELECT 'bench', {time}, {select}"))
                .await?;
        }
        if self.kind == Kind::Postgres {
            // Otherwise the server would do this during the measurement.
            self.pool.run("VACUUM ANALYZE processed_messages".to_owned()).await?;
            self.pool.run("CHECKPOINT".to_owned()).await?;
        }
        Ok(())
    }

    pub(crate) async fn remove(self) -> Result<()> {
        match self.kind {
            Kind::Postgres => self.pool.run(format!("DROP SCHEMA {} CASCADE", self.name)).await,
            Kind::MySql => self.pool.run(format!("DROP SCHEMA {}", self.name)).await,
            Kind::Sqlite => Ok(()),
        }
    }
}

impl Pool {
    pub(crate) async fn run(&self, sql: String) -> Result<()> {
        Ok(on!(self, |pool| sqlx::raw_sql(AssertSqlSafe(sql))
            .execute(pool)
            .await
            .map(drop))?)
    }

    /// How many effects were applied.
    pub(crate) async fn credits(&self) -> Result<i64> {
        let all: Vec<i64> = on!(self, |pool| sqlx::query_scalar("SELECT credits FROM accounts")
            .fetch_all(pool)
            .await?);
        Ok(all.iter().sum())
    }

    pub(crate) fn server_processes(&self) -> &'static [&'static str] {
        match self {
            Self::Postgres(_) => &["postgres"],
            Self::MySql(_) => &["mariadbd", "mysqld"],
            Self::Sqlite(_) => &[],
        }
    }
}
