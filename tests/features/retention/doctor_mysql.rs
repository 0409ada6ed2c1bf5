//! What `doctor` finds on MariaDB.

use std::collections::BTreeSet;

use idem::doctor::{Severity, doctor_with};
use idem::retention::Windows;
use idem::{Batch, Delivery, Outcome, Pruner};
use idem_tests::findings;
use sqlx::AssertSqlSafe;

use super::db::Conn;
use super::pruner::{WEEK, assert_migrate_agrees, claim, keys, table};
use super::remedy;

const DAY: f64 = 24.0 * 60.0 * 60.0;

#[allow(clippy::too_many_lines, reason = "a list: one fault after the other")]
#[tokio::test]
async fn doctor_finds_each_fault_of_the_claims_table() {
    use Severity::{Error, Warning};
    let mut walked = BTreeSet::new();
    for (sql, severity, check, what) in [
        ("DROP TABLE processed_messages", Error, "table", "no table"),
        (
            "ALTER TABLE processed_messages DROP COLUMN repeats",
            Error,
            "table",
            "lacks columns",
        ),
        (
            "ALTER TABLE processed_messages DROP PRIMARY KEY, ADD PRIMARY KEY (consumer, message_id, processed_at)",
            Error,
            "primary-key",
            "time of arrival",
        ),
        (
            "ALTER TABLE processed_messages DROP PRIMARY KEY",
            Error,
            "primary-key",
            "()",
        ),
        (
            "ALTER TABLE processed_messages MODIFY message_id varchar(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci NOT NULL",
            Error,
            "columns",
            "utf8mb4_general_ci",
        ),
        (
            "ALTER TABLE processed_messages MODIFY message_id varchar(700) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin NOT NULL",
            Error,
            "columns",
            "utf8mb4_bin",
        ),
        (
            "ALTER TABLE processed_messages MODIFY message_id varbinary(64) NOT NULL",
            Error,
            "columns",
            "takes 64 bytes",
        ),
        (
            "ALTER TABLE processed_messages DROP INDEX processed_messages_processed_at",
            Warning,
            "index",
            "reads the whole table",
        ),
        (
            "ALTER TABLE processed_messages DROP INDEX processed_messages_processed_at, MODIFY message_id varbinary(700), ROW_FORMAT = DEFAULT, ENGINE = Aria",
            Error,
            "table",
            "Aria",
        ),
        (
            "CREATE TRIGGER t BEFORE INSERT ON processed_messages FOR EACH ROW SET NEW.version = NULL",
            Error,
            "triggers",
            "BEFORE triggers",
        ),
        (
            "CREATE TRIGGER t AFTER INSERT ON processed_messages FOR EACH ROW SET @new = 1",
            Warning,
            "triggers",
            "(t)",
        ),
        (
            "ALTER TABLE processed_messages MODIFY version bigint unsigned",
            Error,
            "columns",
            "version bigint(20) unsigned",
        ),
        (
            "ALTER TABLE processed_messages MODIFY fingerprint varbinary(16)",
            Error,
            "columns",
            "fingerprint varbinary(16)",
        ),
        (
            "ALTER TABLE processed_messages MODIFY result text CHARACTER SET utf8mb4",
            Error,
            "columns",
            "result text",
        ),
        (
            "ALTER TABLE processed_messages MODIFY result mediumblob NOT NULL",
            Error,
            "columns",
            "result mediumblob NOT NULL",
        ),
        (
            "ALTER TABLE processed_messages MODIFY repeats int",
            Error,
            "columns",
            "repeats int(11)",
        ),
        (
            "ALTER TABLE processed_messages ADD tenant int NOT NULL",
            Error,
            "columns",
            "tenant int(11) NOT NULL",
        ),
        (
            "ALTER TABLE processed_messages MODIFY processed_at timestamp(6) NOT NULL DEFAULT '2001-01-01'",
            Error,
            "columns",
            "default of `processed_at`",
        ),
        (
            "CREATE TABLE balances (id int) ENGINE = MyISAM; CREATE TABLE totals (id int) ENGINE = Aria; CREATE TABLE fine (id int) ENGINE = InnoDB",
            Warning,
            "engines",
            "balances (MyISAM), totals (Aria).",
        ),
        ("SET timestamp = 1000000000", Error, "clock", "SET timestamp"),
        (
            "ALTER TABLE processed_messages DROP PRIMARY KEY, ADD PRIMARY KEY (consumer, message_id(20))",
            Error,
            "primary-key",
            "message_id(20)",
        ),
        (
            "ALTER TABLE processed_messages ADD UNIQUE other (message_id)",
            Error,
            "primary-key",
            "(other)",
        ),
        (
            "ALTER TABLE processed_messages MODIFY processed_at datetime(6)",
            Error,
            "columns",
            "type datetime,",
        ),
        (
            "CREATE TABLE invoices (consumer varbinary(255), message_id varbinary(1024), \
               CONSTRAINT processed FOREIGN KEY (consumer, message_id) REFERENCES processed_messages (consumer, message_id))",
            Warning,
            "references",
            "`invoices`",
        ),
        ("SET autocommit = 0", Error, "isolation", "`autocommit` is 0"),
    ] {
        let (_fixture, pool) = table(1).await;
        sqlx::raw_sql(AssertSqlSafe(sql.to_owned()))
            .execute(&pool)
            .await
            .unwrap();
        let mut report = doctor_with(&pool, &Windows::new().default_window(WEEK)).await.unwrap();
        report.findings.retain(findings::is_of_the_table);
        let expected = report
            .findings
            .iter()
            .find(|finding| finding.check == check && finding.what.contains(what));
        let finding = expected.unwrap_or_else(|| panic!("{sql}: {report}"));
        assert_eq!(finding.severity, severity, "{sql}: {finding}");
        assert_migrate_agrees(&pool, finding).await;
        assert!(
            report.findings.len() == 1 || ["Aria", "type datetime,", "`autocommit` is 0"].contains(&what),
            "{sql}: {report}"
        );
        remedy::follow(&pool, finding).await;
        remedy::assert_gone(&pool, finding).await;
        walked.insert(finding.place());
    }
    walked.extend(super::strangers::walk().await);
    walked.extend(crate::servers::walk_mariadb().await);
    walked.extend(doctor_names_the_missing_privileges().await);
    findings::assert_all(findings::Suite::MySql, &walked);
}

/// In such a table the claim of a failed delivery would stay, its redelivery would be a duplicate, and the message
/// would be lost.
#[tokio::test]
async fn p1_deliveries_are_refused_if_the_tables_engine_has_no_transactions() {
    for engine in ["Aria", "MyISAM"] {
        let (fixture, pool) = table(1).await;
        let other = format!(
            "ALTER TABLE processed_messages DROP INDEX processed_messages_processed_at, MODIFY message_id varbinary(700), \
             ROW_FORMAT = DEFAULT, ENGINE = {engine}"
        );
        sqlx::raw_sql(AssertSqlSafe(other)).execute(&pool).await.unwrap();
        let again = fixture.pool(2).await;
        let deliver = async || {
            idem::once(
                &again,
                "billing",
                "evt-1",
                async |_: &mut Conn| Ok::<_, idem::Error>(()),
            )
            .await
        };
        for _ in 0..2 {
            let error = deliver().await.unwrap_err();
            assert!(matches!(error, idem::Error::Unfit { .. }), "{error:?}");
            assert!(error.is_transient());
            assert!(error.to_string().contains(engine), "{error}");
        }
        // A single connection is not checked before its first delivery, as a pool is.
        let mut conn = pool.acquire().await.unwrap();
        let refused = idem::migrate(&mut conn).await.unwrap_err();
        drop(conn);
        assert!(matches!(refused, idem::Error::Unfit { .. }), "{refused:?}");
        assert!(refused.to_string().contains(engine), "{refused}");
        assert!(keys(&pool).await.is_empty());
        let innodb = "ALTER TABLE processed_messages ENGINE = InnoDB";
        sqlx::raw_sql(innodb).execute(&pool).await.unwrap();
        assert!(deliver().await.unwrap().is_processed());
    }
}

/// Following a remedy leaves the claims as they were.
#[tokio::test]
async fn following_the_doctors_remedies_leaves_existing_claims_intact() {
    for (column, key) in [
        ("varchar(255) CHARACTER SET latin1", "ó"),
        ("varchar(255) CHARACTER SET utf8mb4", "ó"),
        ("binary(64)", "short"),
    ] {
        let (_fixture, pool) = table(1).await;
        let deliver = async || idem::once(&pool, "billing", key, async |_: &mut Conn| Ok::<_, idem::Error>(())).await;
        let text = format!(
            "ALTER TABLE processed_messages MODIFY message_id {column} NOT NULL, MODIFY processed_at datetime(6); \
             INSERT INTO processed_messages (consumer, message_id, processed_at) VALUES ('billing', '{key}', UTC_TIMESTAMP(6)); SET time_zone = '+09:00'"
        );
        sqlx::raw_sql(AssertSqlSafe(text)).execute(&pool).await.unwrap();
        let report = doctor_with(&pool, &Windows::new().default_window(WEEK)).await;
        let mut findings = report.unwrap().findings;
        findings.retain(findings::is_of_the_table);
        assert!(findings.len() > 1, "{findings:?}");
        for finding in findings.iter().filter(|finding| finding.check == "columns") {
            remedy::follow(&pool, finding).await;
        }
        assert_eq!(deliver().await.unwrap(), Outcome::Duplicate, "{column}");
        let age = "SELECT CAST(ABS(UNIX_TIMESTAMP() - UNIX_TIMESTAMP(processed_at)) AS SIGNED) FROM processed_messages";
        let age: i64 = sqlx::query_scalar(age).fetch_one(&pool).await.unwrap();
        assert!(age < 60, "{column}: {age}");
    }
}

async fn doctor_names_the_missing_privileges() -> Vec<findings::Place> {
    let mut walked = Vec::new();
    for (granted, severity, missing) in [
        ("SELECT", Severity::Error, "INSERT, UPDATE, DELETE"),
        ("SELECT, INSERT, UPDATE", Severity::Note, "DELETE"),
    ] {
        let (fixture, pool) = table(1).await;
        // A user name may have 80 characters on MariaDB, but only 32 on MySQL.
        let user = fixture.name()[..28].to_owned();
        let grant =
            format!("CREATE USER '{user}'@'127.0.0.1'; GRANT {granted} ON processed_messages TO '{user}'@'127.0.0.1'");
        sqlx::raw_sql(AssertSqlSafe(grant)).execute(&pool).await.unwrap();
        let theirs: sqlx::mysql::MySqlConnectOptions = fixture.url.parse().unwrap();
        let theirs = sqlx::MySqlPool::connect_with(theirs.username(&user)).await.unwrap();
        let windows = Windows::new().default_window(WEEK);
        let report = doctor_with(&theirs, &windows).await;
        // The remedy needs a user with sufficient rights.
        let findings = report.as_ref().map_or(&[][..], |report| &report.findings);
        if let Some(finding) = findings.iter().find(|finding| finding.check == "rights") {
            remedy::follow(&pool, finding).await;
            remedy::assert_gone(&theirs, finding).await;
            walked.push(finding.place());
        }
        theirs.close().await;
        sqlx::raw_sql(AssertSqlSafe(format!("DROP USER '{user}'@'127.0.0.1'")))
            .execute(&pool)
            .await
            .unwrap();
        let mut report = report.unwrap();
        report.findings.retain(findings::is_of_the_table);
        assert_eq!(report.findings.len(), 1, "{report}");
        assert_eq!(report.findings[0].severity, severity);
        assert!(report.findings[0].what.contains(missing), "{report}");
    }
    walked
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
    sqlx::raw_sql("SET autocommit = 0").execute(&pool).await.unwrap();
    let report = examine(Windows::new().default_window(WEEK)).await;
    assert_eq!(report.findings[0].check, "isolation", "{report}");
}

/// Modes and settings that a user may choose for their own session.
const MODES: [&str; 7] = [
    "SET sql_mode = 'ORACLE'",
    "SET sql_mode = 'ANSI'",
    "SET sql_mode = 'EMPTY_STRING_IS_NULL'",
    "SET sql_mode = 'MAXDB,NO_BACKSLASH_ESCAPES'",
    "SET sql_mode = 'SIMULTANEOUS_ASSIGNMENT,TRADITIONAL'",
    "SET sql_mode = ''",
    "SET sql_safe_updates = 1",
];

#[tokio::test]
async fn the_doctor_and_deliveries_work_under_every_session_mode() {
    for mode in MODES {
        let (_fixture, pool) = table(1).await;
        sqlx::raw_sql(mode).execute(&pool).await.unwrap();
        let mut report = doctor_with(&pool, &Windows::new().default_window(WEEK)).await.unwrap();
        report.findings.retain(findings::is_of_the_table);
        assert_eq!(report.findings, [], "{mode}");
        for expected in [Outcome::Processed(7), Outcome::Replayed(7)] {
            let delivery = Delivery::of("billing", "value").fingerprint(1);
            let value = delivery.replay(&pool, async |_: &mut Conn| Ok::<_, idem::Error>(7));
            assert_eq!(value.await.unwrap(), expected, "{mode}");
        }
        for (version, expected) in [(1, true), (2, true), (2, false)] {
            let delivery = Delivery::of("billing", "version").version(version);
            let done = delivery.once(&pool, async |_: &mut Conn| Ok::<_, idem::Error>(()));
            assert_eq!(done.await.unwrap().is_processed(), expected, "{mode}: {version}");
        }
        let mut batch = Batch::of("billing");
        for key in ["a", "b"] {
            batch.push(key);
        }
        batch.claim(&pool).await.unwrap().claim.unwrap().commit().await.unwrap();
    }
}

#[tokio::test]
async fn p12_pruning_works_under_every_session_mode() {
    for mode in MODES {
        let (_fixture, pool) = table(1).await;
        for key in ["old 1", "old 2"] {
            claim(&pool, "billing", key, 20.0 * DAY).await;
        }
        claim(&pool, "billing", "young", DAY).await;
        sqlx::raw_sql(mode).execute(&pool).await.unwrap();
        let pruned = Pruner::new(&pool).window("billing", WEEK).run_once().await;
        assert_eq!(pruned.unwrap().claims, 2, "{mode}");
        assert_eq!(keys(&pool).await, ["young"], "{mode}");
        let safe: i64 = sqlx::query_scalar("SELECT CAST(@@sql_safe_updates AS SIGNED)")
            .fetch_one(&pool)
            .await
            .unwrap();
        assert_eq!(safe == 1, mode.contains("safe"), "as the session had it");
    }
}
