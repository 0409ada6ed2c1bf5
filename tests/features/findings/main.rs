//! Walks the findings that no other suite does: those about a program's handlers, and those that a delivery or the
//! pruner returns in an error. The doctor looks at all handlers of a program, so these need a program to themselves.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]

mod engines;
mod schemas;

use std::collections::BTreeSet;
use std::process::Command;

use idem::doctor::{Finding, Severity};
use idem::retention::{Archive, PruneError};
use idem::{Pruner, idempotent};
use idem_tests::findings::{self, Place, Suite, steps};
use idem_tests::{Fixture, own};
use sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode};
use sqlx::{AssertSqlSafe, MySql, PgConnection, PgPool, Pool, Postgres, Sqlite, SqlitePool};

#[idempotent(key = id, consumer = "orders")]
async fn bill(tx: &mut PgConnection, id: &str) -> Result<(), sqlx::Error> {
    sqlx::query("SELECT $1").bind(id).execute(tx).await.map(drop)
}

#[idempotent(key = id, consumer = "orders")]
async fn mail(tx: &mut PgConnection, id: &str) -> Result<(), sqlx::Error> {
    sqlx::query("SELECT $1").bind(id).execute(tx).await.map(drop)
}

#[tokio::test]
async fn each_doctor_finding_that_no_other_suite_covers_disappears_after_its_suggested_fix() {
    let mut walked = BTreeSet::new();
    walked.extend(wrong_handlers().await);
    walked.insert(renamed_consumer().await);
    walked.insert(two_tables("processed_messages").await);
    walked.insert(two_tables("processed_messages_archive").await);
    walked.insert(schemas::moved().await);
    walked.insert(wrong_engine().await);
    walked.insert(wrong_encoding().await);
    walked.insert(no_journal().await);
    walked.insert(newer_format().await);
    walked.insert(inbox_lag().await);
    walked.extend(old_inbox().await);
    walked.insert(engines::like_postgres().await);
    walked.insert(engines::like_mysql().await);
    findings::assert_all(Suite::Rest, &walked);
}

async fn old_inbox() -> [Place; 2] {
    let fixture = Fixture::<Postgres>::new().await;
    let pool = fixture.pool(1).await;
    run(&pool, include_str!("../../compat/service/data/5930cde/postgres.sql")).await;
    let old_table = find(&pool, "inbox").await;
    assert_eq!(steps(&old_table), ["idem migrate", "Inbox::upgrade"]);

    let inbox = idem::inbox::Queue::new(&pool, "billing");
    run(
        &pool,
        "UPDATE idem_processes SET state = 'running', seen_at = 4102444800000",
    )
    .await;
    let running = finding_of(inbox.upgrade().await.unwrap_err());
    run(&pool, "UPDATE idem_processes SET state = 'stopped'").await;
    inbox.upgrade().await.unwrap();
    let findings = idem::doctor(&pool).await.unwrap().findings;
    assert!(findings.iter().all(|finding| finding.check != "inbox"), "{findings:?}");
    [old_table.place(), running.place()]
}

async fn inbox_lag() -> Place {
    let (_fixture, pool) = table().await;
    let inbox = idem::inbox::Queue::new(&pool, "billing");
    inbox.migrate().await.unwrap();
    let mut tx = pool.begin().await.unwrap();
    inbox.send(&mut tx, "a", idem::Event::new("paid", &1)).await.unwrap();
    tx.commit().await.unwrap();
    run(&pool, "UPDATE idem_inbox SET due_at = due_at - 600000").await;
    let overdue = find(&pool, "inbox-lag").await;
    assert!(overdue.what.contains("has been due for 10m"), "{overdue}");
    run(&pool, "UPDATE idem_inbox SET due_at = NULL, waits_from = 0").await;
    let finding = find(&pool, "inbox-lag").await;
    assert!(finding.what.contains("claims are kept that much longer"), "{finding}");
    let actions = idem::operator::Actions::new(&pool, "tests");
    let all = idem::inbox::Filter::all();
    let plan = actions.plan_inbox(idem::operator::InboxAction::Drop, &all, 1).await;
    actions.apply_inbox(&plan.unwrap()).await.unwrap();
    gone(&pool, &finding).await
}

async fn table() -> (Fixture<Postgres>, PgPool) {
    let fixture = Fixture::<Postgres>::new().await;
    let pool = fixture.pool(1).await;
    idem::migrate(&pool).await.unwrap();
    (fixture, pool)
}

async fn run(pool: &PgPool, sql: &str) {
    sqlx::raw_sql(AssertSqlSafe(sql)).execute(pool).await.expect(sql);
}

async fn find(pool: &PgPool, check: &str) -> Finding {
    let findings = idem::doctor(pool).await.unwrap().findings;
    findings
        .into_iter()
        .find(|finding| finding.check == check)
        .expect(check)
}

/// Asserts that the database is healthy, and that the finding's check has nothing left to say.
async fn gone<DB: idem::Backend>(pool: &Pool<DB>, finding: &Finding) -> Place {
    let report = idem::doctor(pool).await.unwrap();
    assert!(report.is_healthy(), "{report}");
    assert!(
        report.findings.iter().all(|other| other.check != finding.check),
        "{report}"
    );
    finding.place()
}

/// Returns whether the message was new.
async fn deliver<DB: idem::Backend>(pool: &Pool<DB>, consumer: &'static str) -> Result<bool, idem::Error> {
    match idem::claim(pool, consumer, "évt-1").await? {
        idem::Claimed::Fresh(claim) => claim.commit().await.map(|()| true),
        _ => Ok(false),
    }
}

fn finding_of(error: idem::Error) -> Finding {
    let idem::Error::Unfit { mut report, .. } = error else {
        panic!("{error}");
    };
    report.findings.remove(0)
}

/// These remedies change the program; `findings/mended.rs` is the result.
async fn wrong_handlers() -> [Place; 2] {
    let (fixture, pool) = table().await;
    assert!(bill(&pool, "evt-1").await.unwrap().is_processed());
    let refusal = mail(&pool, "evt-1").await.unwrap_err().to_string();
    assert!(refusal.contains("may not be a duplicate"), "{refusal}");
    let shared = find(&pool, "shared-consumer").await;
    assert!(shared.remedy.starts_with("give each its own consumer"), "{shared}");
    let growth = find(&pool, "growth").await;
    assert_eq!(steps(&growth), ["retain", "redelivery", "retain = \"forever\""]);
    assert_eq!(growth.severity, Severity::Note);
    let million = "INSERT INTO processed_messages (consumer, message_id) SELECT 'orders', generate_series(1, 999999)";
    run(&pool, million).await;
    assert_eq!(find(&pool, "growth").await.severity, Severity::Warning);
    let mut mended = Command::new(env!("CARGO_BIN_EXE_mended"));
    let output = mended.args([&fixture.url, "evt-1"]).output().unwrap();
    assert_eq!(
        output.stdout, b"billed: false\nmailed: true\nno problems found\nthe tables have format 3\n",
        "{output:?}"
    );
    [shared.place(), growth.place()]
}

async fn renamed_consumer() -> Place {
    let (_fixture, pool) = table().await;
    assert!(deliver(&pool, "purchases").await.unwrap());
    let finding = find(&pool, "renamed-consumer").await;
    for step in steps(&finding) {
        run(
            &pool,
            &step.replace("'new'", "'orders'").replace("'old'", "'purchases'"),
        )
        .await;
    }
    let place = gone(&pool, &finding).await;
    assert!(!deliver(&pool, "orders").await.unwrap());
    place
}

async fn two_tables(name: &str) -> Place {
    let (_fixture, pool) = table().await;
    run(&pool, idem::sql::POSTGRES_ARCHIVE).await;
    let second = format!(
        "CREATE TEMP TABLE {name} (LIKE {name} INCLUDING ALL); \
         INSERT INTO {name} (consumer, message_id, processed_at) VALUES ('orders', 'evt-1', now())"
    );
    run(&pool, &second).await;
    let pruner = Pruner::new(&pool).archive(Archive::table());
    let Err(PruneError::Database(error)) = pruner.preview().await else {
        panic!("the pruner accepts two tables `{name}`");
    };
    let finding = finding_of(error);
    for step in steps(&finding) {
        run(&pool, step).await;
    }
    pruner.run_once().await.unwrap();
    let kept = sqlx::raw_sql(AssertSqlSafe(format!("SELECT 1 FROM {name}")));
    assert_eq!(kept.fetch_all(&pool).await.unwrap().len(), 1);
    gone(&pool, &finding).await
}

/// A test cannot upgrade itself, so it takes the remedy's second way.
async fn newer_format() -> Place {
    let (_fixture, pool) = table().await;
    run(&pool, "INSERT INTO idem_format VALUES (99)").await;
    let finding = find(&pool, "format").await;
    assert_eq!(finding_of(idem::migrate(&pool).await.unwrap_err()), finding);
    run(&pool, finding.remedy.split('`').nth(1).unwrap()).await;
    idem::migrate(&pool).await.unwrap();
    gone(&pool, &finding).await
}

async fn wrong_engine() -> Place {
    let fixture = Fixture::<MySql>::new().await;
    let pool = fixture.pool(1).await;
    let create = AssertSqlSafe(idem::sql::MYSQL.replace("InnoDB", "Aria"));
    sqlx::raw_sql(create).execute(&pool).await.unwrap();
    let finding = finding_of(deliver(&pool, "orders").await.unwrap_err());
    for step in steps(&finding) {
        sqlx::raw_sql(AssertSqlSafe(step)).execute(&pool).await.unwrap();
    }
    assert!(deliver(&pool, "orders").await.unwrap());
    gone(&pool, &finding).await
}

async fn wrong_encoding() -> Place {
    let server = own::Postgres::start(own::Settings::default());
    let administrator = PgPool::connect(&server.url("postgres")).await.unwrap();
    let database = async |name: &str, create: &str| {
        run(&administrator, &create.replace('…', name)).await;
        let pool = PgPool::connect(&server.url(name)).await.unwrap();
        run(&pool, idem::sql::POSTGRES).await;
        pool
    };
    let wrong = database(
        "wrong",
        "CREATE DATABASE … ENCODING 'LATIN1' LOCALE 'C' TEMPLATE template0",
    )
    .await;
    let finding = finding_of(deliver(&wrong, "orders").await.unwrap_err());
    let mended = database("mended", steps(&finding)[0]).await;
    assert!(deliver(&mended, "orders").await.unwrap());
    gone(&mended, &finding).await
}

async fn no_journal() -> Place {
    let fixture = Fixture::<Sqlite>::new().await;
    let options: SqliteConnectOptions = fixture.url.parse().unwrap();
    let connect = |mode| fixture.options(1).connect_with(options.clone().journal_mode(mode));
    let pool: SqlitePool = connect(SqliteJournalMode::Off).await.unwrap();
    idem::migrate(&pool).await.unwrap();
    let finding = finding_of(deliver(&pool, "orders").await.unwrap_err());
    pool.close().await;
    assert_eq!(steps(&finding)[0], ".journal_mode(SqliteJournalMode::Wal)");
    let pool = connect(SqliteJournalMode::Wal).await.unwrap();
    assert!(deliver(&pool, "orders").await.unwrap());
    gone(&pool, &finding).await
}
