//! A test's own database on the PostgreSQL and MySQL servers that all tests share.

use sqlx::{AssertSqlSafe, ConnectOptions, Connection, Executor};

use crate::fixture::Server;

/// Creates an empty table of claims that stays. Without it, a test would get the warning `other-schema` whenever exactly
/// one other test runs.
const SPARE_CLAIMS: &str = "SET LOCAL client_min_messages = warning; SELECT pg_advisory_xact_lock(4711);
    CREATE SCHEMA IF NOT EXISTS idem_spare;
    CREATE TABLE IF NOT EXISTS idem_spare.processed_messages ();
    CREATE TABLE IF NOT EXISTS idem_spare.processed_messages_by_day ()";

/// Each test has its own schema in one database.
impl Server for sqlx::Postgres {
    type Db = Self;

    async fn create(name: &str) -> String {
        let server = postgres();
        let sql = format!("{SPARE_CLAIMS}; CREATE SCHEMA {name}");
        administer::<sqlx::PgConnection>(&server, "IDEM_TEST_POSTGRES", sql).await;
        let separator = if server.contains('?') { '&' } else { '?' };
        // TLS is off because the proxy reads the traffic. The build has TLS because of the command line, and the server
        // would use it.
        format!("{server}{separator}sslmode=disable&options[search_path]={name}&application_name={name}")
    }

    async fn destroy(name: &str, _: &str) {
        // Otherwise this would wait for connections that a failed test still holds.
        let sql = format!(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = '{name}'; \
             DROP SCHEMA {name} CASCADE"
        );
        administer::<sqlx::PgConnection>(&postgres(), "IDEM_TEST_POSTGRES", sql).await;
    }
}

/// Each test has its own database.
impl Server for sqlx::MySql {
    type Db = Self;

    async fn create(name: &str) -> String {
        let server = mysql();
        let sql = format!("CREATE DATABASE {name}");
        administer::<sqlx::MySqlConnection>(&server, "IDEM_TEST_MYSQL", sql).await;
        let options: sqlx::mysql::MySqlConnectOptions = server.parse().expect("a URL");
        // TLS is off, as for PostgreSQL.
        let options = options.ssl_mode(sqlx::mysql::MySqlSslMode::Disabled);
        options.database(name).to_url_lossy().to_string()
    }

    async fn destroy(name: &str, _: &str) {
        // Otherwise this would wait for connections that a failed test still holds.
        let mut server = sqlx::MySqlConnection::connect(&mysql()).await.unwrap();
        let held: Vec<u64> =
            sqlx::query_scalar("SELECT CAST(id AS UNSIGNED) FROM information_schema.processlist WHERE db = ?")
                .bind(name)
                .fetch_all(&mut server)
                .await
                .unwrap();
        for id in held {
            let kill = AssertSqlSafe(format!("KILL {id}"));
            // The connection may have ended meanwhile.
            sqlx::raw_sql(kill).execute(&mut server).await.ok();
        }
        let sql = format!("DROP DATABASE {name}");
        administer::<sqlx::MySqlConnection>(&mysql(), "IDEM_TEST_MYSQL", sql).await;
    }
}

fn postgres() -> String {
    url("IDEM_TEST_POSTGRES", "postgres://postgres@127.0.0.1:5432/postgres")
}

fn mysql() -> String {
    url("IDEM_TEST_MYSQL", "mysql://root@127.0.0.1:3306/")
}

fn url(variable: &str, default: &str) -> String {
    std::env::var(variable).unwrap_or_else(|_| default.to_owned())
}

async fn administer<C>(url: &str, variable: &str, sql: String)
where
    C: Connection,
    for<'c> &'c mut C: Executor<'c, Database = C::Database>,
{
    let mut connection = C::connect(url).await.unwrap_or_else(|error| {
        panic!("no server answers at {url} ({error}): run `./test.sh`, which starts what is missing, or set {variable}")
    });
    connection
        .execute(AssertSqlSafe(sql))
        .await
        .unwrap_or_else(|error| panic!("the server at {url} refuses: {error}"));
    connection.close().await.ok();
}
