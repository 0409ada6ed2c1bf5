//! What a program without a service is told at run time.
//!
//! Subscribers, stderr and warnings that are given once belong to a whole process, so each scenario runs in its own.

use std::io::Write as _;
use std::process::Command;
use std::time::Duration;

use idem::idempotent;
use sqlx::PgConnection;

use crate::{database, increment};

/// Runs a test of this file in a new process, and returns its stderr.
fn stderr_of(scenario: &str, has_subscriber: bool) -> String {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", &format!("logs::{scenario}")]);
    if has_subscriber {
        command.env("IDEM_TEST_LOG", "subscriber");
    }
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"));
    String::from_utf8(output.stderr).unwrap()
}

fn subscribe_if_asked() {
    if std::env::var_os("IDEM_TEST_LOG").is_some() {
        let subscriber = tracing_subscriber::fmt().with_ansi(false);
        subscriber.with_writer(std::io::stderr).init();
    }
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("the database has failed")]
    Kept(#[source] sqlx::Error),
    #[error("{0}")]
    Text(String),
    #[error("something has failed")]
    Hidden,
    #[error("the delivery has failed")]
    Delivery(#[from] idem::Error),
}

#[idempotent(key = "id", consumer = "conflicts")]
async fn conflict(tx: &mut PgConnection, id: u32, convert: fn(sqlx::Error) -> Failure) -> Result<(), Failure> {
    let conflict = sqlx::raw_sql("DO 'BEGIN RAISE serialization_failure; END'");
    conflict.execute(tx).await.map(drop).map_err(convert)
}

#[tokio::test]
async fn scenario_a_conflict_is_kept_then_turned_into_text_then_hidden() {
    subscribe_if_asked();
    let (_fixture, pool) = database().await;
    let kept = conflict(&pool, 1, Failure::Kept).await.unwrap_err();
    let text = conflict(&pool, 2, |error| Failure::Text(error.to_string())).await;
    let hidden = conflict(&pool, 3, |_| Failure::Hidden).await;
    assert!(idem::is_transient(&kept));
    assert!(!idem::is_transient(&text.unwrap_err()), "text never decides");
    assert!(!idem::is_transient(&hidden.unwrap_err()));
}

#[test]
fn the_log_says_how_to_keep_the_cause_only_of_errors_that_have_a_databases_text_instead() {
    let log = stderr_of("scenario_a_conflict_is_kept_then_turned_into_text_then_hidden", true);
    let failures = log.lines().filter(|line| line.contains("delivery failed"));
    let has_advice: Vec<bool> = failures.map(|line| line.contains("idem sees no cause")).collect();
    assert_eq!(has_advice, [false, true, false], "{log}");
}

#[idempotent(key = "(tenant, id)", consumer = "batched", each = "id in ids")]
async fn batched(tx: &mut PgConnection, tenant: &str, ids: Vec<&str>) -> sqlx::Result<usize> {
    increment(tx).await?;
    Ok(ids.len())
}

#[idempotent(key = "id", consumer = "versioned", version = "version")]
async fn versioned(tx: &mut PgConnection, id: &str, version: i64) -> sqlx::Result<()> {
    increment(tx).await
}

#[tokio::test]
async fn scenario_messages_lack_their_ids() {
    subscribe_if_asked();
    let (_fixture, pool) = database().await;
    drop(batched(&pool, "None", vec!["7", "8", "7"]).await.unwrap());
}

#[test]
fn p18_duplicates_with_a_placeholder_in_an_earlier_part_of_their_key_get_one_warning() {
    for has_subscriber in [false, true] {
        let log = stderr_of("scenario_messages_lack_their_ids", has_subscriber);
        let warning = "`batched` has skipped a message with the key `None|7`";
        assert_eq!(log.matches(warning).count(), 1, "{log}");
        assert_eq!(log.contains("WARN"), has_subscriber, "{log}");
    }
}

#[tokio::test]
async fn scenario_keys_only_resemble_missing_ids() {
    let (_fixture, pool) = database().await;
    let default_tenant = uuid::Uuid::nil().to_string();
    drop(batched(&pool, &default_tenant, vec!["7", "7"]).await.unwrap());
    assert!(versioned(&pool, "None", 1).await.unwrap().is_processed());
    assert!(versioned(&pool, "None", 1).await.unwrap().is_duplicate());
}

#[test]
fn p18_a_nil_tenant_and_a_versioned_entity_get_no_warning_about_placeholders() {
    assert_eq!(stderr_of("scenario_keys_only_resemble_missing_ids", false), "");
}

#[derive(Debug, thiserror::Error)]
enum Transparent {
    #[error(transparent)]
    Database(#[from] sqlx::Error),
    #[error(transparent)]
    Elapsed(#[from] tokio::time::error::Elapsed),
}

impl From<idem::Error> for Transparent {
    fn from(error: idem::Error) -> Self {
        sqlx::Error::from(error).into()
    }
}

#[idempotent(key = "id", consumer = "second-connection", allow_pool)]
async fn read_through_pool(_: &mut PgConnection, id: u32, pool: &sqlx::PgPool) -> sqlx::Result<()> {
    pool.acquire().await.map(drop)
}

#[idempotent(key = "id", consumer = "transparent")]
async fn fail_with(_: &mut PgConnection, id: u32, error: Transparent) -> Result<(), Transparent> {
    Err(error)
}

#[tokio::test]
async fn scenario_a_body_waits_for_the_only_connection_and_others_fail_behind_a_transparent_error() {
    subscribe_if_asked();
    let (fixture, pool) = database().await;
    let options = fixture.options(1).acquire_timeout(Duration::from_secs(3));
    let small = options.connect(&fixture.url).await.unwrap();
    read_through_pool(&small, 1, &small).await.unwrap_err();

    let elapsed = tokio::time::timeout(Duration::ZERO, std::future::pending::<()>()).await;
    let errors = [
        sqlx::Error::PoolTimedOut.into(),
        sqlx::Error::PoolClosed.into(),
        elapsed.unwrap_err().into(),
        sqlx::Error::RowNotFound.into(),
    ];
    for error in errors {
        let error = fail_with(&pool, 1, error).await.unwrap_err();
        // The test's own `eprintln!` would be captured.
        writeln!(std::io::stderr(), "is {}", idem::is_transient(&error)).unwrap();
    }
}

#[test]
fn the_log_explains_a_bodys_pool_timeout_and_agrees_with_is_transient_behind_a_transparent_error() {
    let log = stderr_of(
        "scenario_a_body_waits_for_the_only_connection_and_others_fail_behind_a_transparent_error",
        true,
    );
    let failures: Vec<&str> = log.lines().filter(|line| line.contains("delivery failed")).collect();
    let has_advice = failures.iter().map(|line| line.contains("a second connection"));
    assert_eq!(
        has_advice.collect::<Vec<_>>(),
        [true, true, false, false, false],
        "{log}"
    );

    let verdicts: Vec<&str> = log.lines().filter_map(|line| line.strip_prefix("is ")).collect();
    assert_eq!(verdicts[..2], ["true", "true"]);
    for (line, verdict) in failures[1..].iter().zip(verdicts) {
        assert!(line.contains(&format!("transient={verdict}")), "{line}");
        assert_eq!(line.contains("WARN"), verdict == "true", "{line}");
    }
}
