//! Poolers that have no package. A proxy imitates what their sources say that they do.

use std::time::Duration;

use idem::delivery::Workers;
use idem::{Outcome, Worker};
use idem_tests::{Fixture, Proxy, Wire};
use sqlx::postgres::PgConnectOptions;
use sqlx::{PgPool, Postgres};

use crate::handlers::{Failed, bill};

struct Imitation {
    proxy: Proxy,
    pool: PgPool,
    _fixture: Fixture<Postgres>,
}

impl Imitation {
    async fn start(statement_cache: usize) -> Self {
        let fixture = Fixture::<Postgres>::new().await;
        let proxy = Proxy::start(Wire::Postgres, &fixture.url, Duration::ZERO).await;
        let options: PgConnectOptions = proxy.url(&fixture.url).parse().unwrap();
        let options = options.statement_cache_capacity(statement_cache);
        let pool = fixture.options(4).connect_with(options).await.unwrap();
        idem::DeadLetters::new(&pool).migrate().await.unwrap();
        let create = sqlx::raw_sql("CREATE TABLE effects (message bigint NOT NULL)");
        create.execute(&pool).await.unwrap();
        Self {
            proxy,
            pool,
            _fixture: fixture,
        }
    }

    /// Supavisor with `named_prepared_statements`.
    async fn supavisor(statement_cache: usize) -> Self {
        let imitation = Self::start(statement_cache).await;
        imitation.proxy.end_connections_at("PREPARE ", "XX000");
        imitation
    }

    /// PgDog answers any text that starts with BEGIN itself, and refuses SET beside other statements.
    async fn pgdog() -> Self {
        let imitation = Self::start(100).await;
        imitation.proxy.rewrite(|text| {
            if text.starts_with("BEGIN") {
                return Some("BEGIN");
            }
            let has_set = text
                .split(';')
                .any(|statement| statement.trim_start().starts_with("SET "));
            let refusal = "DO 'BEGIN RAISE ''multi-statement queries cannot mix SET with other commands''; END'";
            (has_set && text.contains(';')).then_some(refusal)
        });
        imitation
    }

    /// Delivers 20 messages, each twice at most, and checks that each was applied once. Returns the number of failures.
    async fn deliver(&self, mut handler: impl AsyncFnMut(i64) -> Result<Outcome<()>, Failed>) -> usize {
        let mut failures = 0;
        for message in 0..20 {
            if let Err(error) = handler(message).await {
                assert!(idem::is_transient(&error), "{error}");
                failures += 1;
                assert_eq!(handler(message).await.unwrap(), Outcome::Processed(()));
            }
        }
        let rows = sqlx::query_scalar("SELECT message FROM effects ORDER BY message");
        let rows: Vec<i64> = rows.fetch_all(&self.pool).await.unwrap();
        assert_eq!(rows, (0..20).collect::<Vec<_>>());
        failures
    }
}

#[tokio::test]
async fn after_a_prepare_has_ended_a_connection_all_of_the_pools_workers_go_without() {
    let supavisor = Imitation::supavisor(100).await;
    let mut workers = [Worker::new(&supavisor.pool), Worker::new(&supavisor.pool)];
    let in_turn = async |message| bill(&mut workers[usize::from(message % 2 == 1)], message).await;
    assert_eq!(supavisor.deliver(in_turn).await, 1);
    assert_eq!(supavisor.proxy.ended_connections(), 1);
}

#[tokio::test]
async fn a_services_workers_lose_one_connection_to_a_refused_prepare() {
    let supavisor = Imitation::supavisor(100).await;
    let workers = Workers::new(&supavisor.pool, 2);
    assert_eq!(
        supavisor
            .deliver(async |message| bill(workers.clone(), message).await)
            .await,
        1
    );
    assert_eq!(supavisor.proxy.ended_connections(), 1);
}

#[tokio::test]
async fn without_a_statement_cache_a_worker_sends_no_prepare() {
    let supavisor = Imitation::supavisor(0).await;
    let mut worker = Worker::new(&supavisor.pool);
    assert_eq!(
        supavisor
            .deliver(async |message| bill(&mut worker, message).await)
            .await,
        0
    );
    assert_eq!(supavisor.proxy.ended_connections(), 0);
}

#[tokio::test]
async fn a_shutdown_during_a_prepare_does_not_stop_workers_from_preparing() {
    let server = Imitation::start(100).await;
    server.proxy.end_connections_at("PREPARE ", "57P01");
    let mut worker = Worker::new(&server.pool);
    for ended in 1..=2 {
        assert!(idem::is_transient(&bill(&mut worker, 0).await.unwrap_err()));
        assert_eq!(server.proxy.ended_connections(), ended);
    }
}

/// PgDog sees the BEGIN, and answers the whole text itself.
#[tokio::test]
async fn a_probe_that_is_answered_without_a_row_counts_as_a_pooler() {
    let pgdog = Imitation::start(100).await;
    pgdog
        .proxy
        .replace("BEGIN; SELECT pg_backend_pid()", "BEGIN                         ");
    let findings = idem::doctor(&pgdog.pool).await.unwrap().findings;
    let checks = findings.iter().map(|finding| finding.check);
    let checks: Vec<_> = checks.filter(|check| check.starts_with("pooler")).collect();
    assert_eq!(checks, ["pooler"]);
}

#[tokio::test]
async fn behind_pgdog_the_plain_attribute_delivers_and_the_doctor_names_the_pooler() {
    let pgdog = Imitation::pgdog().await;
    assert_eq!(pgdog.deliver(async |message| bill(&pgdog.pool, message).await).await, 0);
    let findings = idem::doctor(&pgdog.pool).await.unwrap().findings;
    let pooler = findings.iter().find(|finding| finding.check == "pooler");
    assert!(
        pooler.is_some_and(|pooler| pooler.what.contains("PgDog")),
        "{findings:?}"
    );
}

#[idem::idempotent(key = "message", consumer = "counted", attempts = 3)]
async fn fail_if_odd(tx: &mut sqlx::PgConnection, message: i64) -> Result<(), Failed> {
    let divide = sqlx::query("SELECT 1 / (1 - $1 % 2)").bind(message);
    Ok(divide.execute(tx).await.map(drop)?)
}

/// The next test runs this in processes of their own, to read their logs.
#[tokio::test]
async fn scenario_messages_with_attempts_are_redelivered() {
    let imitation = match std::env::var_os("IDEM_TEST_PGDOG") {
        Some(_) => Imitation::pgdog().await,
        None => Imitation::start(100).await,
    };
    for message in [0, 0, 1, 1, 2, 3] {
        let received = idem::Received::new("{}").redelivered(true);
        let result = fail_if_odd(received.on(&imitation.pool), message).await;
        assert_eq!(result.is_ok(), message % 2 == 0, "{message}: {result:?}");
    }
}

#[test]
fn behind_pgdog_and_only_there_a_handler_with_attempts_warns_once_that_they_are_not_counted() {
    for (variable, expected) in [("IDEM_TEST_PGDOG", 1), ("IDEM_TEST_DIRECT", 0)] {
        let mut command = std::process::Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", "imitations::scenario_messages_with_attempts_are_redelivered"]);
        let output = command.env(variable, "yes").output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let log = String::from_utf8_lossy(&output.stderr);
        assert_eq!(log.matches("attempts are not counted").count(), expected, "{log}");
    }
}
