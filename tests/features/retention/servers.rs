//! Findings about a server's settings, each brought about on a server of the test's own and gone after its remedy.

use std::collections::BTreeSet;

use idem::doctor::Finding;
use idem_tests::consuming::until;
use idem_tests::findings::{Place, steps};
use idem_tests::own::{MariaDb, PgBouncer, Postgres, Settings};
use idem_tests::{Proxy, Wire};
use sqlx::postgres::PgPoolOptions;
use sqlx::{AssertSqlSafe, MySqlPool, PgPool, Pool};
use tokio::net::{TcpListener, TcpSocket};

type Walked = BTreeSet<Place>;

async fn find<DB: idem::Backend>(pool: &Pool<DB>, what: &str) -> Option<Finding> {
    let report = idem::doctor(pool).await.unwrap();
    report.findings.into_iter().find(|finding| finding.what.contains(what))
}

pub(crate) async fn walk_postgres() -> Walked {
    const FSYNC: &str = "`fsync` is off";
    let mut server = Postgres::start(Settings::default());
    let url = server.url("postgres");
    let pool = PgPool::connect(&url).await.unwrap();
    let mut walked = Walked::from(walk_pooler(&server, &pool).await);
    walked.insert(walk_unchecked_pooler(&server).await);
    walked.insert(walk_intercepting_pooler(&url, &pool).await);
    walked.extend([walk_encoding(&server, &pool).await, walk_web_roles(&pool).await]);
    // Neon's servers have this setting, and their storage makes commits durable.
    let neon = PgPool::connect(&format!("{url}&options[neon.timeline_id]=0f3a")).await;
    assert_eq!(find(&neon.unwrap(), FSYNC).await, None);
    let finding = find(&pool, FSYNC).await.unwrap();
    for step in steps(&finding) {
        sqlx::raw_sql(AssertSqlSafe(step)).execute(&pool).await.unwrap();
    }
    pool.close().await;
    // A reload takes effect a moment later, and a restart for certain.
    server.stop();
    server.run();
    assert_eq!(find(&PgPool::connect(&url).await.unwrap(), FSYNC).await, None);
    walked.insert(finding.place());
    walked
}

async fn walk_intercepting_pooler(url: &str, direct: &PgPool) -> Place {
    let proxy = Proxy::start(Wire::Postgres, url, std::time::Duration::ZERO).await;
    proxy.replace("BEGIN; SELECT pg_backend_pid()", "BEGIN                         ");
    let pooled = PgPool::connect(&proxy.url(url)).await.unwrap();
    let finding = find(&pooled, "PgDog").await.unwrap();
    pooled.close().await;
    assert_eq!(find(direct, "PgDog").await, None);
    finding.place()
}

async fn walk_encoding(server: &Postgres, pool: &PgPool) -> Place {
    let examine = async |name: &str, create: &str| {
        sqlx::raw_sql(AssertSqlSafe(create.replace('…', name)))
            .execute(pool)
            .await
            .unwrap();
        find(&PgPool::connect(&server.url(name)).await.unwrap(), "not UTF8").await
    };
    let finding = examine(
        "wrong",
        "CREATE DATABASE … ENCODING 'LATIN1' LOCALE 'C' TEMPLATE template0",
    )
    .await
    .unwrap();
    assert_eq!(examine("mended", steps(&finding)[0]).await, None);
    finding.place()
}

async fn walk_pooler(server: &Postgres, direct: &PgPool) -> [Place; 2] {
    const UNSAFE: &str = "a pooler in transaction mode";
    let pooler = PgBouncer::start(server, &Settings::default());
    let url = pooler.url("postgres");
    let finding = find(&PgPool::connect(&url).await.unwrap(), UNSAFE).await.unwrap();
    assert_eq!(find(direct, "pooler").await, None);
    let unprepared = PgPool::connect(&format!("{url}&statement-cache-capacity=0")).await;
    let note = find(&unprepared.unwrap(), "statements work through it").await;
    [finding.place(), note.unwrap().place()]
}

/// The check can get only the pool's one connection, until another client leaves.
async fn walk_unchecked_pooler(server: &Postgres) -> Place {
    const UNCHECKED: &str = "the check for a pooler could not run";
    let pooler = PgBouncer::start(server, &Settings::default().set("max_client_conn", 2));
    let url = format!("{}&statement-cache-capacity=0", pooler.url("postgres"));
    let pool = PgPoolOptions::new().max_connections(1).connect(&url).await.unwrap();
    let other = PgPool::connect(&url).await.unwrap();
    let finding = find(&pool, UNCHECKED).await.unwrap();
    other.close().await;
    until("the check to run", async || find(&pool, UNCHECKED).await.is_none()).await;
    finding.place()
}

/// With Supabase's default privileges.
async fn walk_web_roles(pool: &PgPool) -> Place {
    const OPEN: &str = "the roles of a web API";
    let run = async |sql: &str| sqlx::raw_sql(AssertSqlSafe(sql)).fetch_all(pool).await.unwrap();
    run("CREATE ROLE anon; CREATE ROLE authenticated; ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO anon, authenticated").await;
    idem::DeadLetters::new(pool).migrate().await.unwrap();
    idem::Outbox::new(pool).migrate().await.unwrap();
    idem::retention::Days::new(pool).create().await.unwrap();
    run("CREATE TABLE own ()").await;
    let open = "SELECT FROM pg_class WHERE relnamespace = 'public'::regnamespace AND relkind IN ('r', 'p') \
        AND has_table_privilege('anon', oid, 'SELECT')";
    assert_eq!(run(open).await.len(), 1);
    assert_eq!(find(pool, OPEN).await, None);

    // As an earlier release has left them.
    run("GRANT ALL ON ALL TABLES IN SCHEMA public TO anon, authenticated").await;
    let finding = find(pool, OPEN).await.unwrap();
    run(steps(&finding)[0]).await;
    assert_eq!(run(open).await.len(), 1);
    assert_eq!(find(pool, OPEN).await, None);
    finding.place()
}

pub(crate) async fn walk_mariadb() -> Walked {
    const OLD: &str = "does not support SKIP LOCKED";
    let mut server = MariaDb::prepare(Settings::default().set("skip-grant-tables", "ON"));
    server.run(&[
        "--log-bin=log",
        "--binlog-format=STATEMENT",
        "--read-only",
        "--innodb-flush-log-at-trx-commit=2",
        "--version=10.5.0-MariaDB",
    ]);
    let url = format!(
        "mysql://root@127.0.0.1:{}/test?ssl-mode=disabled",
        from_elsewhere(server.port()).await
    );
    let pool = MySqlPool::connect(&url).await.unwrap();
    let mut walked = Walked::new();
    for what in [
        "`read_only` is on",
        "`innodb_flush_log_at_trx_commit`",
        "`binlog_format`",
        "a machine that disappears",
    ] {
        let finding = find(&pool, what).await.expect(what);
        for step in steps(&finding) {
            sqlx::raw_sql(AssertSqlSafe(step)).execute(&pool).await.expect(step);
        }
        assert_eq!(find(&pool, what).await, None);
        walked.insert(finding.place());
    }
    // The server only claims to be old, so a restart stands in for the upgrade.
    walked.insert(find(&pool, OLD).await.unwrap().place());
    pool.close().await;
    server.stop();
    server.run(&[]);
    assert_eq!(find(&MySqlPool::connect(&url).await.unwrap(), OLD).await, None);
    walked
}

/// Returns a port whose connections reach this one from an address that the doctor takes for another machine.
async fn from_elsewhere(port: u16) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let own = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, 0, 2], 0).into()).unwrap();
            let mut server = socket.connect(([127, 0, 0, 1], port).into()).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
        }
    });
    own
}
