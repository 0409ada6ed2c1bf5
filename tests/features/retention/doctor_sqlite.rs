//! What `doctor` finds on SQLite.

use std::collections::BTreeSet;

use idem::doctor::{Severity, doctor_with};
use idem::retention::Windows;
use idem_tests::findings;
use sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode, SqliteSynchronous};
use sqlx::{AssertSqlSafe, SqlitePool};

use super::pruner::{WEEK, assert_migrate_agrees, claim, table};
use super::remedy;

const DAY: f64 = 24.0 * 60.0 * 60.0;

/// The default in our own table.
const TIME: &str = "(strftime('%Y-%m-%d %H:%M:%f', 'now'))";

/// A table like ours, with other columns.
fn created(columns: &str) -> String {
    format!(
        "DROP TABLE processed_messages; CREATE TABLE processed_messages (processed_at text NOT NULL DEFAULT {TIME}, \
         version integer, fingerprint blob, result text, {columns}); \
         CREATE INDEX processed_messages_processed_at ON processed_messages (consumer, processed_at)"
    )
}

#[allow(clippy::too_many_lines, reason = "a list: one fault after the other")]
#[tokio::test]
async fn doctor_finds_each_fault_of_the_claims_table() {
    use Severity::{Error, Warning};
    let mut walked = BTreeSet::new();
    for (sql, severity, check, what) in [
        ("DROP TABLE processed_messages".to_owned(), Error, "table", "no table"),
        (
            "ALTER TABLE processed_messages DROP COLUMN result".to_owned(),
            Error,
            "table",
            "lacks columns",
        ),
        (
            created("consumer text, message_id text, at text, PRIMARY KEY (consumer, message_id, at)"),
            Error,
            "primary-key",
            "(at, consumer, message_id)",
        ),
        (
            created("consumer text, message_id integer, PRIMARY KEY (consumer, message_id)"),
            Error,
            "columns",
            "turns text into numbers",
        ),
        (
            created("consumer text, message_id string, PRIMARY KEY (consumer, message_id)"),
            Error,
            "columns",
            "turns text into numbers",
        ),
        (
            created("consumer text, message_id text COLLATE NOCASE, PRIMARY KEY (consumer, message_id)"),
            Error,
            "columns",
            "message_id NOCASE",
        ),
        (
            "DROP INDEX processed_messages_processed_at".to_owned(),
            Warning,
            "index",
            "reads the whole table",
        ),
        (
            "CREATE TRIGGER t BEFORE INSERT ON processed_messages BEGIN SELECT 1; END".to_owned(),
            Error,
            "triggers",
            "BEFORE triggers",
        ),
        (
            "CREATE TRIGGER t UPDATE ON processed_messages BEGIN SELECT 1; END".to_owned(),
            Error,
            "triggers",
            "BEFORE triggers",
        ),
        (
            "CREATE TRIGGER t AFTER INSERT ON processed_messages BEGIN SELECT 1; END".to_owned(),
            Warning,
            "triggers",
            "(t)",
        ),
        (
            created("consumer text, message_id text, PRIMARY KEY (consumer, message_id)")
                .replace("version integer", "version text"),
            Error,
            "columns",
            "version TEXT",
        ),
        (
            created("consumer text, message_id text, PRIMARY KEY (consumer, message_id)")
                .replace("result text", "result numeric NOT NULL"),
            Error,
            "columns",
            "result numeric NOT NULL",
        ),
        (
            created("tenant integer NOT NULL, consumer text, message_id text, PRIMARY KEY (consumer, message_id)"),
            Error,
            "columns",
            "tenant INTEGER NOT NULL",
        ),
        (
            created("consumer text, message_id text, PRIMARY KEY (consumer, message_id)").replace(TIME, "''"),
            Warning,
            "columns",
            "default of `processed_at`",
        ),
        (
            created("consumer text, message_id text, PRIMARY KEY (consumer, message_id)")
                .replace(TIME, "(date('now'))"),
            Warning,
            "columns",
            "default of `processed_at`",
        ),
        (
            created("consumer text, message_id text, PRIMARY KEY (consumer, message_id)")
                .replace(TIME, "(datetime('now', 'localtime'))"),
            Warning,
            "columns",
            "default of `processed_at`",
        ),
        (
            created("consumer text, message_id text, PRIMARY KEY (consumer, message_id)")
                .replace("fingerprint blob", "fingerprint text")
                .replace("message_id));", "message_id)) STRICT;"),
            Error,
            "columns",
            "fingerprint TEXT",
        ),
        (
            "PRAGMA journal_mode = OFF".to_owned(),
            Error,
            "rollback",
            "`main` is OFF",
        ),
        (
            "PRAGMA journal_mode = MEMORY".to_owned(),
            Warning,
            "durability",
            "corrupt",
        ),
        (
            "ATTACH ':memory:' AS other; PRAGMA other.journal_mode = OFF".to_owned(),
            Error,
            "rollback",
            "`other` is OFF",
        ),
        (
            "PRAGMA synchronous = OFF".to_owned(),
            Warning,
            "durability",
            "power failure",
        ),
        (
            "INSERT INTO processed_messages (consumer, message_id, processed_at) VALUES ('a', 'b', CURRENT_DATE)"
                .to_owned(),
            Warning,
            "columns",
            "cannot be read",
        ),
        ("PRAGMA query_only = 1".to_owned(), Error, "rights", "accepts no writes"),
        (
            created("consumer text, message_id text UNIQUE, PRIMARY KEY (consumer, message_id)"),
            Error,
            "primary-key",
            "sqlite_autoindex",
        ),
        (
            "CREATE UNIQUE INDEX other ON processed_messages (message_id)".to_owned(),
            Error,
            "primary-key",
            "(other)",
        ),
        (
            created("consumer text, message_id text, PRIMARY KEY (consumer, message_id)")
                .replace("processed_at text", "processed_at integer"),
            Error,
            "columns",
            "type INTEGER,",
        ),
        (
            format!("DROP TABLE processed_messages; {}", idem::sql::SQLITE)
                .replace("CREATE TABLE IF NOT EXISTS", "CREATE TEMP TABLE")
                .replace("CREATE INDEX IF NOT EXISTS ", "CREATE INDEX temp."),
            Error,
            "search-path",
            "temporary",
        ),
    ] {
        let (fixture, pool) = table(1).await;
        sqlx::raw_sql(AssertSqlSafe(sql.clone())).execute(&pool).await.unwrap();
        let mut report = doctor_with(&pool, &Windows::new().default_window(WEEK)).await.unwrap();
        report.findings.retain(findings::is_of_the_table);
        assert_eq!(report.findings.len(), 1, "{sql}: {report}");
        let finding = &report.findings[0];
        assert_eq!((finding.severity, finding.check), (severity, check), "{sql}: {finding}");
        assert!(finding.what.contains(what), "{sql}: {finding}");
        if check != "rights" {
            assert_migrate_agrees(&pool, finding).await;
        }
        // If the remedy is about connecting, the test connects like that.
        let wal = findings::steps(finding).contains(&".journal_mode(SqliteJournalMode::Wal)");
        let full = findings::steps(finding).contains(&".synchronous(SqliteSynchronous::Full)");
        if wal || full {
            pool.close().await;
            let options: SqliteConnectOptions = fixture.url.parse().unwrap();
            let options = if wal {
                options.journal_mode(SqliteJournalMode::Wal)
            } else {
                options.synchronous(SqliteSynchronous::Full)
            };
            let again = SqlitePool::connect_with(options).await.unwrap();
            remedy::assert_gone(&again, finding).await;
        } else {
            remedy::follow(&pool, finding).await;
            remedy::assert_gone(&pool, finding).await;
        }
        walked.insert(finding.place());
    }
    walked.extend(super::strangers::walk().await);
    walked.extend(p1_doctor_reports_an_attached_database_in_wal_mode().await);
    walked.extend(doctor_reports_a_read_only_database_file().await);
    walked.extend(doctor_reports_foreign_keys_to_claims_and_a_shadowing_temp_table().await);
    findings::assert_all(findings::Suite::Sqlite, &walked);
}

#[tokio::test]
async fn doctor_accepts_a_correct_table_and_reports_overdue_claims() {
    let (_fixture, pool) = table(1).await;
    let examine = async |windows: Windows| {
        let mut report = doctor_with(&pool, &windows).await.unwrap();
        report.findings.retain(findings::is_of_the_table);
        report
    };
    assert_eq!(examine(Windows::new().default_window(WEEK)).await.findings, []);
    claim(&pool, "billing", "late", 20.0 * DAY).await;
    let report = examine(Windows::new().default_window(WEEK)).await;
    assert_eq!(report.findings[0].check, "prune-lag", "{report}");
    let report = examine(Windows::new()).await;
    assert_eq!(report.findings[0].check, "growth", "{report}");
}

/// In WAL mode, two files commit one after the other.
async fn p1_doctor_reports_an_attached_database_in_wal_mode() -> Vec<findings::Place> {
    let mut walked = Vec::new();
    let (fixture, pool) = table(1).await;
    let other = fixture
        .url
        .replace("sqlite://", "")
        .replace("test.db?mode=rwc", "other.db");
    let attach = format!("ATTACH '{other}' AS other; PRAGMA other.journal_mode = WAL");
    sqlx::raw_sql(AssertSqlSafe(attach)).execute(&pool).await.unwrap();
    let report = doctor_with(&pool, &Windows::new().default_window(WEEK)).await.unwrap();
    let is_it = |finding: &&idem::doctor::Finding| finding.what.contains("`other` is in WAL mode");
    let finding = report.findings.iter().find(is_it);
    let finding = finding.unwrap_or_else(|| panic!("{report}"));
    remedy::follow(&pool, finding).await;
    remedy::assert_gone(&pool, finding).await;
    walked.push(finding.place());
    walked
}

/// This is reported before the first delivery.
async fn doctor_reports_a_read_only_database_file() -> Vec<findings::Place> {
    let mut walked = Vec::new();
    let (fixture, _pool) = table(1).await;
    let options: SqliteConnectOptions = fixture.url.parse().unwrap();
    let read_only = options.clone().read_only(true);
    let pool = SqlitePool::connect_with(read_only).await.unwrap();
    let report = doctor_with(&pool, &Windows::new().default_window(WEEK)).await;
    let report = report.unwrap();
    let is_it = |finding: &&idem::doctor::Finding| finding.what.contains("cannot be written");
    let finding = report.findings.iter().find(is_it);
    let finding = finding.unwrap_or_else(|| panic!("{report}"));
    assert!(!report.is_healthy());
    let again = SqlitePool::connect_with(options).await.unwrap();
    remedy::assert_gone(&again, finding).await;
    walked.push(finding.place());
    walked
}

/// SQLite cannot drop a foreign key, so the remedy is in words.
async fn doctor_reports_foreign_keys_to_claims_and_a_shadowing_temp_table() -> Vec<findings::Place> {
    let mut walked = Vec::new();
    let (_fixture, pool) = table(1).await;
    let find = async |sql: &'static str, what: &str| {
        sqlx::raw_sql(sql).execute(&pool).await.unwrap();
        let report = doctor_with(&pool, &Windows::new().default_window(WEEK)).await;
        let report = report.unwrap();
        let finding = report.findings.iter().find(|finding| finding.what.contains(what));
        finding.unwrap_or_else(|| panic!("{report}")).clone()
    };
    let refers = find(
        "CREATE TABLE invoices (consumer text, message_id text, \
           FOREIGN KEY (consumer, message_id) REFERENCES processed_messages (consumer, message_id))",
        "the table `invoices` has a foreign key to the claims",
    )
    .await;
    sqlx::raw_sql("DROP TABLE invoices; CREATE TABLE invoices (consumer text, message_id text)")
        .execute(&pool)
        .await
        .unwrap();
    remedy::assert_gone(&pool, &refers).await;
    walked.push(refers.place());
    let two = find(
        "CREATE TEMP TABLE processed_messages AS SELECT * FROM main.processed_messages",
        "several tables",
    )
    .await;
    remedy::follow(&pool, &two).await;
    remedy::assert_gone(&pool, &two).await;
    walked.push(two.place());
    walked
}
