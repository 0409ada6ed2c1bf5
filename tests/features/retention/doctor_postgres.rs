//! What `doctor` finds on PostgreSQL.

use std::collections::BTreeSet;
use std::time::Duration;

use idem::doctor::{Finding, Report, Severity, doctor_with};
use idem::retention::Windows;
use idem_tests::{Fixture, findings};
use sqlx::{AssertSqlSafe, PgPool};

use super::pruner::{WEEK, assert_migrate_agrees, claim, many, table};
use super::remedy;

const DAY: f64 = 24.0 * 60.0 * 60.0;

fn windows() -> Windows {
    Windows::new().default_window(WEEK)
}

/// The report without findings about the test program, whose handlers share consumers' names.
pub(crate) async fn examine(pool: &PgPool, windows: &Windows) -> Report {
    let mut report = doctor_with(pool, windows).await.unwrap();
    report.findings.retain(findings::is_of_the_table);
    report
}

/// The only finding after these statements.
async fn finding_after(sql: &[&str]) -> Finding {
    let (_fixture, pool) = table(1).await;
    for sql in sql {
        sqlx::raw_sql(AssertSqlSafe((*sql).to_owned()))
            .execute(&pool)
            .await
            .unwrap();
    }
    let report = examine(&pool, &windows()).await;
    assert_eq!(report.findings.len(), 1, "{sql:?}: {report}");
    let finding = report.findings[0].clone();
    assert_migrate_agrees(&pool, &finding).await;
    if finding.check == "days" {
        idem::retention::Days::new(&pool).retain(WEEK).create().await.unwrap();
    } else {
        remedy::follow(&pool, &finding).await;
    }
    remedy::assert_gone(&pool, &finding).await;
    finding
}

#[tokio::test]
async fn doctor_finds_nothing_in_a_correct_table() {
    let (_fixture, pool) = table(2).await;
    many(&pool, "billing", "young ", 6.0 * DAY, 10).await;
    idem::retention::Days::new(&pool).retain(WEEK).create().await.unwrap();
    let report = examine(&pool, &windows()).await;
    assert_eq!(report.findings, []);
    assert!(report.is_healthy());
    assert_eq!(report.to_string(), "no problems found\nthe tables have format 3");
}

#[allow(clippy::too_many_lines, reason = "a list: one fault after the other")]
#[tokio::test]
async fn doctor_finds_each_fault_of_the_claims_table() {
    use Severity::{Error, Note, Warning};
    let mut walked = BTreeSet::new();
    for (sql, severity, check, what) in [
        ("DROP TABLE processed_messages", Error, "table", "no table"),
        (
            "ALTER TABLE processed_messages DROP COLUMN result",
            Error,
            "table",
            "lacks columns",
        ),
        (
            "ALTER TABLE processed_messages DROP CONSTRAINT processed_messages_pkey, ADD PRIMARY KEY (consumer, message_id, processed_at)",
            Error,
            "primary-key",
            "time of arrival",
        ),
        (
            "ALTER TABLE processed_messages DROP CONSTRAINT processed_messages_pkey, ADD PRIMARY KEY (message_id)",
            Error,
            "primary-key",
            "(message_id)",
        ),
        (
            "ALTER TABLE processed_messages DROP CONSTRAINT processed_messages_pkey",
            Error,
            "primary-key",
            "()",
        ),
        (
            "ALTER TABLE processed_messages ALTER message_id TYPE character(1024)",
            Error,
            "columns",
            "message_id bpchar",
        ),
        (
            "DROP INDEX processed_messages_processed_at",
            Warning,
            "index",
            "reads the whole table",
        ),
        (
            "ALTER TABLE processed_messages SET UNLOGGED",
            Error,
            "durability",
            "unlogged",
        ),
        (
            "ALTER TABLE processed_messages ENABLE ROW LEVEL SECURITY",
            Warning,
            "row-security",
            "row-level security",
        ),
        (
            "CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'; \
             CREATE TRIGGER t BEFORE INSERT ON processed_messages FOR EACH ROW EXECUTE FUNCTION f()",
            Error,
            "triggers",
            "triggers",
        ),
        (
            "CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'; \
             CREATE TRIGGER t AFTER INSERT ON processed_messages FOR EACH ROW EXECUTE FUNCTION f()",
            Warning,
            "triggers",
            "(t)",
        ),
        (
            "CREATE RULE r AS ON INSERT TO processed_messages DO INSTEAD NOTHING",
            Error,
            "triggers",
            "rules",
        ),
        (
            "ALTER TABLE processed_messages DROP CONSTRAINT processed_messages_pkey, \
             ADD PRIMARY KEY (consumer, message_id) DEFERRABLE",
            Error,
            "primary-key",
            "deferrable",
        ),
        (
            "ALTER TABLE processed_messages ALTER version TYPE text",
            Error,
            "columns",
            "version text",
        ),
        (
            "ALTER TABLE processed_messages ALTER fingerprint TYPE text",
            Error,
            "columns",
            "fingerprint text",
        ),
        (
            "ALTER TABLE processed_messages ALTER result TYPE varchar(20)",
            Error,
            "columns",
            "result character varying(20)",
        ),
        (
            "ALTER TABLE processed_messages ALTER result SET NOT NULL",
            Error,
            "columns",
            "result text NOT NULL",
        ),
        (
            "ALTER TABLE processed_messages ADD tenant int NOT NULL",
            Error,
            "columns",
            "tenant integer NOT NULL",
        ),
        (
            "INSERT INTO processed_messages (consumer, message_id) VALUES ('billing'::bytea::text, 'a'::bytea::text)",
            Error,
            "hex-claims",
            "run again",
        ),
        ("SET synchronous_commit = off", Warning, "durability", "acknowledged"),
        (
            "SET default_transaction_isolation = 'repeatable read'",
            Note,
            "isolation",
            "repeatable read",
        ),
        (
            "SET default_transaction_read_only = on",
            Error,
            "rights",
            "accepts no writes",
        ),
        (idem::sql::POSTGRES_BY_DAY, Error, "days", "has no days"),
        (
            "CREATE UNIQUE INDEX other ON processed_messages (message_id)",
            Error,
            "primary-key",
            "(other)",
        ),
        (
            "ALTER TABLE processed_messages ADD CONSTRAINT other UNIQUE (message_id)",
            Error,
            "primary-key",
            "(other)",
        ),
        (
            "ALTER TABLE processed_messages ALTER processed_at TYPE timestamp",
            Error,
            "columns",
            "type timestamp,",
        ),
        (
            "CREATE TABLE invoices (consumer text, message_id text, \
               CONSTRAINT processed FOREIGN KEY (consumer, message_id) REFERENCES processed_messages (consumer, message_id))",
            Warning,
            "references",
            "`invoices`",
        ),
        (
            "ALTER TABLE processed_messages ALTER processed_at SET DEFAULT now()",
            Warning,
            "columns",
            "start of the transaction",
        ),
        (
            "CREATE TABLE more () INHERITS (processed_messages)",
            Warning,
            "table",
            "`more` inherits",
        ),
        (
            "UPDATE pg_index SET indisvalid = false WHERE indexrelid = 'processed_messages_processed_at'::regclass",
            Warning,
            "index",
            "`processed_messages_processed_at` is not valid",
        ),
    ] {
        let finding = finding_after(&[sql]).await;
        assert_eq!((finding.severity, finding.check), (severity, check), "{sql}: {finding}");
        assert!(finding.what.contains(what), "{sql}: {finding}");
        walked.insert(finding.place());
    }
    walked.extend(super::strangers::walk().await);
    walked.extend(doctor_names_the_missing_privileges().await);
    walked.extend(doctor_reports_an_inaccessible_or_shadowed_claims_table().await);
    walked.extend(p3_doctor_reports_row_level_security_that_hides_claims().await);
    walked.extend(crate::servers::walk_postgres().await);
    walked.extend(walk_windows().await);
    walked.insert(walk_random_keys().await);
    walked.insert(doctor_reports_that_it_cannot_count_overdue_claims().await);
    findings::assert_all(findings::Suite::Postgres, &walked);
}

#[tokio::test]
async fn doctor_reports_a_case_insensitive_collation_of_the_key() {
    let finding = finding_after(&[
        "CREATE COLLATION folding (provider = icu, locale = 'und-u-ks-level2', deterministic = false)",
        "ALTER TABLE processed_messages ALTER message_id TYPE text COLLATE folding",
    ])
    .await;
    assert_eq!(
        (finding.severity, finding.check),
        (Severity::Error, "columns"),
        "{finding}"
    );
    assert!(finding.what.contains("folding"), "{finding}");
}

async fn doctor_names_the_missing_privileges() -> Vec<findings::Place> {
    let mut walked = Vec::new();
    for (granted, severity, missing) in [
        ("SELECT", Severity::Error, "INSERT, UPDATE, DELETE"),
        ("SELECT, INSERT, UPDATE", Severity::Note, "DELETE"),
    ] {
        let (fixture, pool) = table(1).await;
        let role = format!("{}_role", fixture.name());
        let schema = fixture.name();
        let grant = format!(
            "CREATE ROLE {role}; GRANT USAGE ON SCHEMA {schema} TO {role}; GRANT {granted} ON processed_messages TO {role}; SET ROLE {role}"
        );
        sqlx::raw_sql(AssertSqlSafe(grant)).execute(&pool).await.unwrap();
        let report = examine(&pool, &windows()).await;
        let finding = &report.findings[0];
        let run = async |sql: String| {
            let done = sqlx::raw_sql(AssertSqlSafe(sql)).execute(&pool).await;
            done.unwrap();
        };
        // The remedy needs a user with sufficient rights.
        run("RESET ROLE".to_owned()).await;
        remedy::follow(&pool, finding).await;
        run(format!("SET ROLE {role}")).await;
        remedy::assert_gone(&pool, finding).await;
        walked.push(finding.place());
        let drop = format!("RESET ROLE; DROP OWNED BY {role}; DROP ROLE {role}");
        sqlx::raw_sql(AssertSqlSafe(drop)).execute(&pool).await.unwrap();
        assert_eq!(report.findings.len(), 1, "{report}");
        assert_eq!(report.findings[0].severity, severity);
        assert!(report.findings[0].what.contains(missing), "{report}");
        assert!(
            report.findings[0].remedy.contains(&format!("GRANT {missing}")),
            "{report}"
        );
    }
    walked
}

#[tokio::test]
async fn doctor_reports_retention_windows_that_are_too_short_missing_or_not_enforced() {
    let (_fixture, pool) = table(1).await;
    claim(&pool, "billing", "late", 20.0 * DAY).await;
    claim(&pool, "mail", "kept", 20.0 * DAY).await;
    let windows = Windows::new().window("billing", WEEK).redelivery("billing", WEEK);
    let report = examine(&pool, &windows).await;
    assert!(!report.is_healthy());
    let found: Vec<_> = report
        .findings
        .iter()
        .map(|finding| (finding.severity, finding.check))
        .collect();
    assert_eq!(
        found,
        [
            (Severity::Error, "windows"),
            (Severity::Warning, "prune-lag"),
            (Severity::Note, "growth")
        ],
        "{report}"
    );
    assert!(report.findings[2].what.contains("`mail`"));
    assert!(report.findings[1].what.contains("1 claim of the consumer `billing`"));
    // Claims that have only just passed their window are not a lag.
    let (_fixture, pool) = table(1).await;
    claim(&pool, "billing", "due", 7.5 * DAY).await;
    assert_eq!(
        examine(&pool, &Windows::new().window("billing", WEEK)).await.findings,
        []
    );
}

#[tokio::test]
async fn doctor_warns_if_fewer_than_two_days_ahead_have_a_partition() {
    for (ahead, severity) in [(0, Some(Severity::Warning)), (1, Some(Severity::Warning)), (2, None)] {
        let (_fixture, pool) = table(1).await;
        idem::retention::Days::new(&pool)
            .retain(Duration::from_hours(24))
            .ahead(ahead)
            .create()
            .await
            .unwrap();
        let report = examine(&pool, &windows()).await;
        let found = report.findings.first().map(|finding| (finding.severity, finding.check));
        assert_eq!(found, severity.map(|severity| (severity, "days")), "{report}");
    }
}

#[tokio::test]
async fn doctor_returns_an_error_if_the_database_cannot_be_queried() {
    let fixture: Fixture<sqlx::Postgres> = Fixture::new().await;
    let pool = fixture.pool(1).await;
    pool.close().await;
    assert!(doctor_with(&pool, &windows()).await.is_err());
}

/// The findings about days after these statements, where `{}` is today's partition.
async fn days_after(sql: &str) -> Report {
    let (_fixture, pool) = table(1).await;
    idem::retention::Days::new(&pool)
        .retain(WEEK)
        .ahead(5)
        .create()
        .await
        .unwrap();
    let today: String =
        sqlx::query_scalar("SELECT 'processed_messages_' || to_char(now() AT TIME ZONE 'UTC', 'YYYY_MM_DD')")
            .fetch_one(&pool)
            .await
            .unwrap();
    sqlx::raw_sql(AssertSqlSafe(sql.replace("{}", &today)))
        .execute(&pool)
        .await
        .unwrap();
    let report = examine(&pool, &windows()).await;
    assert!(
        report.findings.iter().all(|finding| finding.check == "days"),
        "{report}"
    );
    report
}

#[tokio::test]
async fn doctor_reports_missing_daily_partitions_and_a_default_partition() {
    let gap = days_after("DROP TABLE {}").await;
    assert_eq!(gap.findings[0].severity, Severity::Error, "{gap}");
    assert_eq!(gap.findings.len(), 1, "{gap}");
    let what = &gap.findings[0].what;
    assert!(what.contains("no longer has the day "), "{gap}");
    assert!(what.contains("messages of today or later fail"), "{gap}");
    let only_later = "DO $$ DECLARE t text; BEGIN FOR t IN SELECT relname FROM pg_class WHERE relnamespace = current_schema()::regnamespace \
        AND relname ~ '^processed_messages_[0-9_]{10}$' AND relname <= '{}' LOOP EXECUTE 'DROP TABLE ' || t; END LOOP; END $$";
    let later = days_after(only_later).await;
    assert_eq!(later.findings[0].severity, Severity::Error, "{later}");
    let default = days_after("CREATE TABLE everything_else PARTITION OF processed_messages_by_day DEFAULT").await;
    assert_eq!(default.findings[0].severity, Severity::Error, "{default}");
    assert!(default.findings[0].what.contains("everything_else"), "{default}");
}

async fn doctor_reports_that_it_cannot_count_overdue_claims() -> findings::Place {
    let (_fixture, pool) = table(1).await;
    sqlx::raw_sql("ALTER TABLE processed_messages RENAME processed_at TO at; ALTER TABLE processed_messages ADD processed_at text")
        .execute(&pool)
        .await
        .unwrap();
    let report = examine(&pool, &windows()).await;
    assert!(
        report
            .findings
            .iter()
            .any(|finding| finding.check == "prune-lag" && finding.what.contains("cannot be counted")),
        "{report}"
    );
    let finding = remedy::find(&pool, "cannot be counted").await;
    // Its remedy refers to the error, whose cause has its own finding.
    remedy::follow(&pool, &remedy::find(&pool, "not timestamptz").await).await;
    remedy::assert_gone(&pool, &finding).await;
    finding.place()
}

/// One table is in a schema that the user may not use; then there are two.
async fn doctor_reports_an_inaccessible_or_shadowed_claims_table() -> Vec<findings::Place> {
    let mut walked = Vec::new();
    let (fixture, pool) = table(1).await;
    let schema = fixture.name();
    let role = format!("{}_role", fixture.name());
    let run = async |sql: String| {
        let done = sqlx::raw_sql(AssertSqlSafe(sql)).execute(&pool).await;
        done.unwrap();
    };
    let find = async |what: &str| {
        let report = examine(&pool, &windows()).await;
        let finding = report.findings.iter().find(|finding| finding.what.contains(what));
        finding.unwrap_or_else(|| panic!("{report}")).clone()
    };
    run(format!(
        "CREATE ROLE {role}; GRANT ALL ON processed_messages TO {role}; SET ROLE {role}"
    ))
    .await;
    let hidden = find("may not use").await;
    run("RESET ROLE".to_owned()).await;
    remedy::follow(&pool, &hidden).await;
    run(format!("SET ROLE {role}")).await;
    remedy::assert_gone(&pool, &hidden).await;
    walked.push(hidden.place());
    run(format!("RESET ROLE; DROP OWNED BY {role}; DROP ROLE {role}")).await;

    // For a key that is in both, the newer version is kept.
    let first = format!("{schema}_first");
    let of_both = "INSERT INTO processed_messages (consumer, message_id, version) VALUES ('stock', 'a',";
    run(format!("{of_both} 3), ('stock', 'b', NULL), ('stock', 'c', 8)")).await;
    run(format!(
        "CREATE SCHEMA {first}; SET search_path = {first}; {}; {of_both} 7), ('stock', 'b', 5), ('stock', 'c', 2)",
        idem::sql::POSTGRES
    ))
    .await;
    run(format!("SET search_path = {first}, {schema}")).await;
    let two = find("several tables").await;
    remedy::follow(&pool, &two).await;
    remedy::assert_gone(&pool, &two).await;
    walked.push(two.place());
    let versions = "SELECT version FROM processed_messages ORDER BY message_id";
    let versions: Vec<i64> = sqlx::query_scalar(versions).fetch_all(&pool).await.unwrap();
    assert_eq!(versions, [7, 5, 8]);
    // The table by days has other columns.
    run("SET search_path = public".to_owned()).await;
    for schema in [&first, schema] {
        run(format!("SET search_path = {schema}; {}", idem::sql::POSTGRES_BY_DAY)).await;
    }
    run(format!(
        "CREATE TABLE {schema}.days PARTITION OF {schema}.processed_messages_by_day DEFAULT; \
         CREATE TABLE {first}.days PARTITION OF {first}.processed_messages_by_day DEFAULT; SET search_path = {first}, {schema}; \
         INSERT INTO processed_messages_by_day (consumer, message_id, day) VALUES ('stock', 'a', '2026-11-30')"
    ))
    .await;
    let two = find("several tables").await;
    remedy::follow(&pool, &two).await;
    remedy::assert_gone(&pool, &two).await;
    walked.push(two.place());
    let kept = "SELECT count(*) FROM processed_messages_by_day";
    let kept: i64 = sqlx::query_scalar(kept).fetch_one(&pool).await.unwrap();
    assert_eq!(kept, 1);
    run(format!("DROP SCHEMA {first} CASCADE")).await;
    walked
}

/// Following a remedy leaves the claims as they were.
#[tokio::test]
async fn following_the_doctors_remedies_leaves_existing_claims_intact() {
    let (_fixture, pool) = table(1).await;
    let run = async |sql: &'static str| {
        sqlx::raw_sql(sql).execute(&pool).await.unwrap();
    };
    let nothing = async |_: &mut sqlx::PgConnection| Ok::<_, idem::Error>(());
    let delivery = |content: u8| idem::Delivery::of("billing", "evt-1").fingerprint(content);
    assert!(delivery(1).once(&pool, nothing).await.unwrap().is_processed());
    run("ALTER TABLE processed_messages ALTER processed_at TYPE timestamp, ALTER fingerprint SET NOT NULL; SET timezone = 'Asia/Tokyo'").await;
    for finding in examine(&pool, &windows()).await.findings {
        remedy::follow(&pool, &finding).await;
    }
    let age = "SELECT extract(epoch FROM clock_timestamp() - processed_at)::float8 FROM processed_messages";
    let age: f64 = sqlx::query_scalar(age).fetch_one(&pool).await.unwrap();
    assert!((0.0..60.0).contains(&age), "{age}");
    let other = delivery(2).once(&pool, nothing).await;
    assert!(matches!(other, Err(idem::Error::Mismatch)), "{other:?}");
}

/// Row-level security applies to some users, and hides claims from them.
async fn p3_doctor_reports_row_level_security_that_hides_claims() -> Vec<findings::Place> {
    let mut walked = Vec::new();
    let (fixture, pool) = table(1).await;
    let role = format!("{}_role", fixture.name());
    let schema = fixture.name();
    let policy = format!(
        "CREATE ROLE {role}; GRANT USAGE ON SCHEMA {schema} TO {role}; GRANT ALL ON processed_messages TO {role}; \
         CREATE POLICY p ON processed_messages USING (consumer = 'mine') WITH CHECK (true); \
         ALTER TABLE processed_messages ENABLE ROW LEVEL SECURITY; SET ROLE {role}"
    );
    let run = async |sql: String| {
        let done = sqlx::raw_sql(AssertSqlSafe(sql)).execute(&pool).await;
        done.unwrap();
    };
    run(policy).await;
    let report = examine(&pool, &windows()).await;
    let migrated = idem::migrate(&pool).await;
    run(format!("RESET ROLE; DROP OWNED BY {role}; DROP ROLE {role}")).await;
    assert_eq!(report.findings.len(), 1, "{report}");
    let finding = &report.findings[0];
    assert_eq!(
        (finding.severity, finding.check),
        (Severity::Error, "row-security"),
        "{finding}"
    );
    remedy::follow(&pool, finding).await;
    remedy::assert_gone(&pool, finding).await;
    walked.push(finding.place());
    assert!(migrated.unwrap_err().to_string().contains("row-level security"));
    walked
}

/// In an older table, the default is the start of the transaction. `migrate` changes it for the owner, and still works
/// for others.
#[tokio::test]
async fn p12_migrate_upgrades_the_timestamp_default_of_tables_created_by_earlier_releases() {
    let (fixture, pool) = table(1).await;
    idem::retention::Days::new(&pool).retain(WEEK).create().await.unwrap();
    let role = format!("{}_role", fixture.name());
    let schema = fixture.name();
    let run = async |sql: String| {
        let done = sqlx::raw_sql(AssertSqlSafe(sql)).execute(&pool).await;
        done.unwrap();
    };
    run("ALTER TABLE processed_messages ALTER processed_at SET DEFAULT now(); \
         ALTER TABLE processed_messages_by_day ALTER processed_at SET DEFAULT CURRENT_TIMESTAMP"
        .to_owned())
    .await;
    let old = examine(&pool, &windows()).await;
    run(format!(
        "CREATE ROLE {role}; GRANT USAGE ON SCHEMA {schema} TO {role}; GRANT ALL ON ALL TABLES IN SCHEMA {schema} TO {role}; SET ROLE {role}"
    ))
    .await;
    let by_another = idem::migrate(&pool).await;
    run(format!("RESET ROLE; DROP OWNED BY {role}; DROP ROLE {role}")).await;
    assert!(by_another.is_ok(), "{by_another:?}");
    let is_of_the_default = |finding: &&Finding| finding.what.contains("start of the transaction");
    assert_eq!(old.findings.iter().filter(is_of_the_default).count(), 2, "{old}");
    assert!(old.is_healthy(), "the library writes the time itself: {old}");
    idem::migrate(&pool).await.unwrap();
    assert_eq!(examine(&pool, &windows()).await.findings, []);
}

#[tokio::test]
async fn pruning_and_partition_management_fail_if_two_tables_have_the_same_name() {
    let (_fixture, pool) = table(1).await;
    let days = idem::retention::Days::new(&pool).retain(WEEK);
    days.create().await.unwrap();
    let hide = "CREATE TEMP TABLE processed_messages_by_day (LIKE processed_messages_by_day)";
    sqlx::raw_sql(hide).execute(&pool).await.unwrap();
    let pruner = idem::Pruner::new(&pool).default_window(WEEK);
    for error in [
        days.list().await.unwrap_err().to_string(),
        days.create().await.unwrap_err().to_string(),
        days.drop_expired().await.unwrap_err().to_string(),
        pruner.preview().await.unwrap_err().to_string(),
        pruner.run_once().await.unwrap_err().to_string(),
    ] {
        assert!(error.contains("several tables"), "{error}");
    }
}

/// The remedies are a longer window, a window for the other consumer, and a pruner.
async fn walk_windows() -> Vec<findings::Place> {
    let (_fixture, pool) = table(1).await;
    claim(&pool, "billing", "late", 20.0 * DAY).await;
    claim(&pool, "mail", "kept", 20.0 * DAY).await;
    let billing = |retain: Duration| Windows::new().window("billing", retain).redelivery("billing", WEEK);
    let report = examine(&pool, &billing(WEEK)).await;
    let right = billing(2 * WEEK).window("mail", WEEK);
    idem::Pruner::new(&pool)
        .windows(right.clone())
        .run_once()
        .await
        .unwrap();
    assert_eq!(examine(&pool, &right).await.findings, []);
    report.findings.iter().map(Finding::place).collect()
}

async fn walk_random_keys() -> findings::Place {
    let (_fixture, pool) = table(1).await;
    let replace_keys = async |key: &str| {
        let sql = format!(
            "TRUNCATE processed_messages; \
             INSERT INTO processed_messages (consumer, message_id) SELECT 'billing', {key} FROM generate_series(1, 100000) AS n; \
             ANALYZE processed_messages"
        );
        sqlx::raw_sql(AssertSqlSafe(sql)).execute(&pool).await.unwrap();
    };
    replace_keys("gen_random_uuid()").await;
    let finding = remedy::find(&pool, "random UUIDs").await;
    assert_eq!((finding.severity, finding.check), (Severity::Note, "random-keys"));
    replace_keys("lpad(to_hex(n), 8, '0') || '-0000-7000-8000-000000000000'").await;
    remedy::assert_gone(&pool, &finding).await;
    finding.place()
}

/// pgloader makes `bytea` of MariaDB's `varbinary`. Earlier releases advised a conversion without `USING`.
#[tokio::test]
async fn p2_claims_that_were_moved_from_mariadb_are_recognized_after_the_remedies() {
    let alter = |to: &str| {
        let columns = ["consumer", "message_id", "result"]
            .map(|name| format!("ALTER {name} TYPE {}", to.replace("COLUMN", name)));
        AssertSqlSafe(format!("ALTER TABLE processed_messages {}", columns.join(", ")))
    };
    for is_hex in [false, true] {
        let (fixture, pool) = table(1).await;
        let deliver = async |pool: &PgPool| {
            let delivery = idem::Delivery::of("billing", ("Größe", r"a\b"));
            delivery
                .replay(pool, async |_| Ok::<_, idem::Error>("é".to_owned()))
                .await
                .unwrap()
        };
        assert!(deliver(&pool).await.is_processed());
        sqlx::raw_sql(alter("bytea USING convert_to(COLUMN, 'UTF8')"))
            .execute(&pool)
            .await
            .unwrap();
        if is_hex {
            sqlx::raw_sql(alter("text COLLATE \"C\"")).execute(&pool).await.unwrap();
        }

        let pool = fixture.pool(1).await;
        let report = examine(&pool, &windows()).await;
        assert!(!report.is_healthy());
        for finding in report
            .findings
            .iter()
            .filter(|finding| finding.severity == Severity::Error)
        {
            for step in findings::steps(finding) {
                sqlx::raw_sql(AssertSqlSafe(step)).execute(&pool).await.unwrap();
            }
        }
        assert_eq!(examine(&pool, &windows()).await.findings, []);
        assert_eq!(deliver(&pool).await, idem::Outcome::Replayed("é".to_owned()));
    }
}
