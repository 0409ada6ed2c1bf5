//! What a server refuses. The test has its own, so that it can change its users and settings.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::process::Command;
use std::time::{Duration, Instant};

use idem_tests::examples::PATIENCE;
use idem_tests::own::{Postgres, Settings};
use sqlx::{Connection as _, PgConnection};
use tokio::net::{TcpListener, TcpStream};

use super::PRUNE;
use super::operator::Operator;

pub(super) async fn walk(operator: &mut Operator) {
    let mut server = Postgres::start(Settings::default().set("hot_standby", "off"));
    logins(operator, &server).await;
    rights(operator, &server).await;
    too_many_connections(operator, &server).await;
    no_second_connection(operator, &server).await;
    interruptions(operator, &server).await;
    restarts(operator, &mut server);
    tls(operator, &mut server).await;
}

/// Runs statements as the administrator, and returns how many rows they yield.
async fn sql(server: &Postgres, sql: &'static str) -> usize {
    let mut conn = PgConnection::connect(&server.url("postgres")).await.unwrap();
    let rows = sqlx::raw_sql(sql).fetch_all(&mut conn).await.expect(sql);
    conn.close().await.unwrap();
    rows.len()
}

fn url_of(server: &Postgres, user: &str) -> String {
    server.url("postgres").replace("postgres@", &format!("{user}@"))
}

async fn logins(operator: &mut Operator, server: &Postgres) {
    operator
        .on(&server.url("shop"))
        .fails("migrate", 3, "has no database", "create the database");
    sql(server, "CREATE DATABASE shop ALLOW_CONNECTIONS false").await;
    // The command line has nothing to add to the server's words.
    operator.fails("migrate", 3, "55000", "not currently accepting connections");
    sql(server, "ALTER DATABASE shop ALLOW_CONNECTIONS true").await;
    operator.succeeds("migrate");

    sql(
        server,
        "CREATE USER app PASSWORD 'a/b'; REVOKE ALL ON DATABASE postgres FROM PUBLIC",
    )
    .await;
    sql(server, "DROP SCHEMA public").await;
    operator
        .on(&url_of(server, "ap:a/b"))
        .fails("migrate", 2, "cannot be told apart", "`%2F` for `/`");
    operator
        .on(&url_of(server, "ap:a%2Fb"))
        .fails("migrate", 3, "rejected the user", "correct the user");
    operator
        .on(&url_of(server, "app:a%2Fb"))
        .fails("migrate", 3, "does not allow the user", "grant access");
    sql(server, "GRANT CONNECT ON DATABASE postgres TO PUBLIC").await;
    operator.fails("migrate", 4, "none of the schemas", "create one");
    sql(server, "CREATE SCHEMA public; GRANT USAGE ON SCHEMA public TO PUBLIC").await;
    operator.fails(
        "migrate",
        5,
        "does not have permission to do this",
        "CREATE on the schema",
    );
    sql(server, "GRANT CREATE ON SCHEMA public TO app").await;
    operator.succeeds("migrate");
}

async fn rights(operator: &mut Operator, server: &Postgres) {
    const EXPIRED: &str = "INSERT INTO processed_messages VALUES ('billing', 'evt-1', now() - interval '30 days')";
    sql(server, EXPIRED).await;
    sql(server, "CREATE USER clerk; GRANT INSERT ON processed_messages TO clerk").await;
    operator
        .on(&url_of(server, "clerk"))
        .fails(PRUNE, 5, "does not have permission to do this", "needs SELECT");
    sql(server, "GRANT SELECT ON processed_messages TO clerk").await;
    operator.fails(
        PRUNE,
        5,
        "does not have permission to do this",
        "DELETE on processed_messages, and UPDATE",
    );
    sql(server, "GRANT DELETE, UPDATE ON processed_messages TO clerk").await;
    operator.succeeds(PRUNE);

    sql(server, idem::sql::POSTGRES_BY_DAY).await;
    let create = "days create --retain 1d";
    let needs = "ownership of the table `processed_messages_by_day`, and CREATE on its schema";
    operator.fails(create, 5, "does not have permission to do this", needs);
    sql(
        server,
        "ALTER TABLE processed_messages_by_day OWNER TO clerk; GRANT CREATE ON SCHEMA public TO clerk",
    )
    .await;
    operator.succeeds(create);

    sql(server, "ALTER USER clerk SET default_transaction_read_only = on").await;
    sql(server, EXPIRED).await;
    operator.fails(PRUNE, 5, "is read-only", "as another user");
    operator.on(&server.url("postgres")).succeeds(PRUNE);
}

async fn too_many_connections(operator: &mut Operator, server: &Postgres) {
    sql(server, "CREATE USER busy CONNECTION LIMIT 10 IN ROLE app, clerk").await;
    let url = url_of(server, "busy");
    let mut open = Vec::new();
    for _ in 0..10 {
        open.push(PgConnection::connect(&url).await.unwrap());
    }
    operator
        .on(&url)
        .fails("migrate", 3, "accepts no more connections", "close some");
    for conn in open {
        conn.close().await.unwrap();
    }
    let start = Instant::now();
    while sql(server, "SELECT 1 FROM pg_stat_activity WHERE usename = 'busy'").await > 0 {
        assert!(start.elapsed() < PATIENCE);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    operator.succeeds("migrate");
}

/// A relay passes on a command's first connection, and holds back the others until the command has given up.
async fn no_second_connection(operator: &mut Operator, server: &Postgres) {
    let port = server.port();
    for round in 0..9 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("postgres://postgres@{}?sslmode=disable", listener.local_addr().unwrap());
        let (open, mut is_open) = tokio::sync::watch::channel(false);
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let mut server = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
                tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
                is_open.wait_for(|is_open| *is_open).await.ok();
            }
        });
        let answer = operator
            .on(&url)
            .run(&format!("{PRUNE} --connect-timeout {}ms", 250 << round));
        // A busy machine may need longer even for the first connection.
        if !answer.stderr.contains("did not respond within") {
            answer.fails(3, &["did not accept another connection", "set --connect-timeout"]);
            operator.saw(&answer.stderr);
            open.send(true).unwrap();
            operator.succeeds(&format!("{PRUNE} --connect-timeout 2m"));
            return;
        }
    }
    panic!("the server does not answer");
}

/// An event trigger strikes in the middle of `migrate`.
async fn interruptions(operator: &mut Operator, server: &Postgres) {
    operator.on(&server.url("postgres"));
    for (function, code, what, remedy) in [
        (
            "CREATE FUNCTION strike() RETURNS event_trigger LANGUAGE plpgsql AS \
             'BEGIN PERFORM pg_terminate_backend(pg_backend_pid()), pg_sleep(60); END'",
            3,
            "57P01",
            "run the command again",
        ),
        (
            "CREATE FUNCTION strike() RETURNS event_trigger LANGUAGE plpgsql AS \
             'BEGIN RAISE ''the schema is frozen; drop strike() first''; END'",
            8,
            "the schema is frozen",
            "drop strike() first",
        ),
    ] {
        sql(server, "DROP TABLE processed_messages").await;
        sql(server, function).await;
        let trigger = "CREATE EVENT TRIGGER strike ON ddl_command_start WHEN TAG IN ('CREATE TABLE') \
            EXECUTE FUNCTION strike()";
        sql(server, trigger).await;
        operator.fails("migrate", code, what, remedy);
        sql(server, "DROP FUNCTION strike CASCADE").await;
        operator.succeeds("migrate");
    }
}

fn restarts(operator: &mut Operator, server: &mut Postgres) {
    server.stop();
    operator.fails("migrate", 3, "no PostgreSQL is responding", "start it");
    // With this file and without `hot_standby`, the server never finishes starting.
    let signal = server.directory().join("data/standby.signal");
    fs::write(&signal, "").unwrap();
    server.run();
    operator.fails("migrate", 3, "is starting up", "try again");
    fs::remove_file(signal).unwrap();
    server.restart_immediate();
    // Without `hot_standby`, the server counts as started while it is still recovering.
    let start = Instant::now();
    while operator.run("migrate").stderr.contains("is starting up") {
        assert!(start.elapsed() < PATIENCE);
        std::thread::sleep(Duration::from_millis(50));
    }
    operator.succeeds("migrate");
}

async fn tls(operator: &mut Operator, server: &mut Postgres) {
    let url = server.url("postgres");
    let strict = url.replace("disable", "verify-full");
    operator.on(&strict).fails("migrate", 3, "TLS failed", "`?sslmode=`");
    operator.on(&url).succeeds("migrate");

    let data = server.directory().join("data");
    let request = "req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -keyout server.key -out server.crt \
        -config /dev/null -subj /CN=test -addext subjectAltName=IP:127.0.0.1";
    let made = Command::new("openssl")
        .args(request.split(' '))
        .current_dir(&data)
        .output();
    let made = made.expect("`openssl` is missing: run `./test.sh --full`");
    assert!(made.status.success(), "{made:?}");
    for file in ["server.key", "server.crt"] {
        chown(data.join(file), Some(data.metadata().unwrap().uid()), None).unwrap();
    }
    sql(server, "ALTER SYSTEM SET ssl = on").await;
    server.stop();
    server.run();
    operator
        .on(&strict)
        .fails("migrate", 3, "no trusted connection", "`?sslrootcert=FILE`");
    operator.on(&format!("{strict}&sslrootcert={}", data.join("missing.crt").display()));
    operator.fails("migrate", 3, "a certificate or key for PostgreSQL", "`sslrootcert`");
    let trusting = format!("{strict}&sslrootcert={}", data.join("server.crt").display());
    operator.on(&trusting).succeeds("migrate");
    // Only this mode needs a default provider. With all of the workspace's features, rustls has two and chooses neither.
    operator
        .on(&trusting.replace("verify-full", "verify-ca"))
        .succeeds("migrate");
}
