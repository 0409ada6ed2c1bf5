//! What happens before, during and after the upgrade of an inbox from 0.2.0.

use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use futures_util::future::{Either, select};
use idem::doctor::Severity;
use idem::inbox::Queue;
use idem::{Event, Pruner};
use idem_consume::{Id, Service};
use idem_tests::Fixture;
use sqlx::{AssertSqlSafe, Column as _, Pool, Row as _};
use tokio::sync::Notify;

use super::program::{Shop, entries, inbox, service};
use super::{DATABASE, Db, data};

/// The id of the delayed message in the release's data.
const TIMER: &str = "delayed";

async fn released() -> (Fixture<Db>, Pool<Db>) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("compat/service/data/5930cde");
    let dump = std::fs::read_to_string(folder.join(format!("{DATABASE}.sql"))).unwrap();
    data::load_unchanged(&dump).await
}

async fn execute(pool: &Pool<Db>, sql: &str) -> sqlx::Result<()> {
    sqlx::raw_sql(AssertSqlSafe(sql)).execute(pool).await.map(drop)
}

async fn count(pool: &Pool<Db>, rows: &str) -> i64 {
    let select = sqlx::query_scalar(AssertSqlSafe(format!("SELECT count(*) FROM {rows}")));
    select.fetch_one(pool).await.unwrap()
}

/// Doubles the old table's four rows this many times.
async fn multiply(pool: &Pool<Db>, doublings: u32) {
    const COLUMNS: &str = "version, queue, handler, message_id, topic, lane, is_fresh, is_redelivered, state, attempt, \
        due_at, sent_at, waits_from, size, headers, payload";
    for _ in 0..doublings {
        let double = format!("INSERT INTO idem_inbox ({COLUMNS}) SELECT {COLUMNS} FROM idem_inbox");
        execute(pool, &double).await.unwrap();
    }
}

async fn refusal(service: Service<Db, Shop>) -> String {
    let stop = tokio::time::sleep(std::time::Duration::from_mins(1));
    Box::pin(service.run_until(stop)).await.unwrap_err().to_string()
}

async fn assert_all_are_converted(pool: &Pool<Db>, copies: i64) {
    for rows in [
        "kind = 'copy' AND list = 'copy' AND ordering_key = 'bob' AND state = 'failed'",
        "kind = 'copy' AND list = 'copy' AND ordering_key = 'bob' AND state = 'behind'",
        "kind = 'message' AND list = 'message' AND ordering_key = 'erin'",
        "kind = 'delayed' AND list = 'delayed' AND ordering_key = 'frank' AND not_before = due_at",
    ] {
        let converted = format!("idem_inbox WHERE {rows} AND version = 2 AND is_started = 0 AND lane IS NOT NULL");
        assert_eq!(count(pool, &converted).await, copies, "{rows}");
    }
}

#[tokio::test]
async fn p17_a_start_on_the_old_table_names_the_command_and_changes_nothing() {
    let (_fixture, pool) = released().await;
    let records = "idem_declarations WHERE revision = 1";
    let before = [count(&pool, "idem_processes").await, count(&pool, records).await];

    let error = refusal(service(&pool, &Shop::default())).await;
    assert!(
        error.contains("run `idem migrate`") && !error.contains("Resolve that first"),
        "{error}"
    );
    let error = inbox(&pool).migrate().await.unwrap_err().to_string();
    assert!(error.contains("run `idem migrate`"), "{error}");
    let mut tx = idem::begin(&pool).await.unwrap();
    let error = inbox(&pool)
        .send(&mut tx, "a", Event::new("paid", &()))
        .await
        .unwrap_err();
    assert!(error.to_string().contains("run `idem migrate`"), "{error}");
    tx.rollback().await;

    assert_eq!(
        [count(&pool, "idem_processes").await, count(&pool, records).await],
        before
    );
    assert_eq!(count(&pool, "idem_inbox WHERE is_fresh = 1 AND owner = 0").await, 4);
}

#[tokio::test]
async fn p21_a_start_on_the_old_table_also_reports_what_would_be_refused_after_the_upgrade() {
    let (_fixture, pool) = released().await;
    let with_other_ids = idem_consume::Consumer::new("billing", inbox(&pool).broker(), Id::Field("/id"));
    let routes = with_other_ids.on("paid", super::program::book);
    let changed = Service::new(&pool, "shop").state(Shop::default()).consume(routes);
    let error = refusal(changed.waive("durability").waive("shared-consumer").waive("tenants")).await;
    let (other, upgrade) = error.split_once("Resolve that first").expect(&error);
    assert!(
        other.contains("accept") && upgrade.contains("run `idem migrate`"),
        "{error}"
    );
}

#[tokio::test]
async fn p17_a_program_that_only_shares_the_database_migrates_and_prunes_beside_the_old_table() {
    let (_fixture, pool) = released().await;
    idem::migrate(&pool).await.unwrap();
    let findings = idem::doctor(&pool).await.unwrap().findings;
    let of_inbox = findings.iter().filter(|finding| finding.what.contains("idem_inbox"));
    assert_eq!(
        Vec::from_iter(of_inbox.map(|finding| finding.severity)),
        [Severity::Warning]
    );
    Pruner::new(&pool).run_once().await.unwrap();
    assert_eq!(count(&pool, "idem_inbox WHERE is_fresh = 1").await, 4);
}

#[tokio::test]
async fn p17_the_upgrade_is_refused_beside_a_running_service_and_makes_a_forgotten_one_fail() {
    let (_fixture, pool) = released().await;
    let is_running = "UPDATE idem_processes SET state = 'running', seen_at = 4102444800000";
    execute(&pool, is_running).await.unwrap();
    let error = inbox(&pool).upgrade().await.unwrap_err().to_string();
    assert!(
        error.contains("of `shop`") && error.contains("stop every process"),
        "{error}"
    );

    // Each of the earlier release's writes names one of these two columns.
    let old_writes = [
        "UPDATE idem_inbox SET is_fresh = is_fresh",
        "UPDATE idem_inbox SET owner = 0",
    ];
    for write in old_writes {
        execute(&pool, write).await.unwrap();
    }
    execute(&pool, "UPDATE idem_processes SET seen_at = 0").await.unwrap();
    inbox(&pool).upgrade().await.unwrap();
    for write in old_writes {
        execute(&pool, write).await.unwrap_err();
    }
}

#[tokio::test]
async fn p17_an_interrupted_upgrade_keeps_services_from_starting_and_is_finished_by_two_at_once() {
    let (_fixture, pool) = released().await;
    multiply(&pool, 9).await;
    let queue = inbox(&pool);
    let has_begun = Arc::new(Notify::new());
    let mut progress = |_, _| has_begun.notify_one();
    let upgrade = Box::pin(queue.upgrade_with(&mut progress));
    assert!(matches!(
        select(upgrade, Box::pin(has_begun.notified())).await,
        Either::Right(_)
    ));

    let error = refusal(service(&pool, &Shop::default())).await;
    assert!(error.contains("is not finished"), "{error}");
    tokio::try_join!(queue.upgrade(), queue.upgrade()).unwrap();
    assert_all_are_converted(&pool, 512).await;
}

#[tokio::test]
async fn p17_two_upgrades_at_once_give_the_table_the_columns_of_a_new_one() {
    async fn columns(pool: &Pool<Db>) -> Vec<(String, String)> {
        let row = sqlx::raw_sql("SELECT * FROM idem_inbox").fetch_one(pool).await.unwrap();
        let columns = row.columns().iter();
        let mut columns =
            Vec::from_iter(columns.map(|column| (column.name().to_owned(), column.type_info().to_string())));
        columns.sort();
        columns
    }

    let (fixture, pool) = released().await;
    let queue = inbox(&pool);
    tokio::try_join!(queue.upgrade(), queue.upgrade()).unwrap();
    assert_all_are_converted(&pool, 1).await;

    let empty = Fixture::<Db>::new().await;
    let new = empty.pool(1).await;
    Queue::new(&new, "billing").migrate().await.unwrap();
    super::program::send(&new, "a", Event::new("paid", &())).await;
    assert_eq!(columns(&fixture.pool(1).await).await, columns(&new).await);
}

#[tokio::test]
async fn p17_a_programs_own_migration_can_run_the_ddl_and_leave_the_rows_to_the_upgrade() {
    let (_fixture, pool) = released().await;
    let ddl = match DATABASE {
        "postgres" => idem::sql::POSTGRES_INBOX_UPGRADE,
        "mysql" => idem::sql::MYSQL_INBOX_UPGRADE,
        _ => idem::sql::SQLITE_INBOX_UPGRADE,
    };
    execute(&pool, ddl).await.unwrap();
    let error = refusal(service(&pool, &Shop::default()).without_migrations()).await;
    assert!(error.contains("is not finished"), "{error}");

    // With `false`, the caller would think that it is too late, and the message would still run.
    let queue = inbox(&pool);
    let mut tx = idem::begin(&pool).await.unwrap();
    let cancelled = queue.cancel(&mut tx, TIMER).await;
    let moved = queue.reschedule(&mut tx, TIMER, SystemTime::now()).await;
    tx.rollback().await;
    for error in [cancelled.unwrap_err(), moved.unwrap_err()] {
        assert!(error.to_string().contains("is not finished"), "{error}");
    }
    queue.upgrade().await.unwrap();
    assert_all_are_converted(&pool, 1).await;
}

#[tokio::test]
async fn p17_the_columns_that_an_earlier_release_misses_after_the_upgrade_have_to_be_dropped_again() {
    let (_fixture, pool) = released().await;
    let queue = inbox(&pool);
    queue.upgrade().await.unwrap();
    for column in ["is_fresh", "owner"] {
        let add = format!("ALTER TABLE idem_inbox ADD COLUMN {column} bigint NOT NULL DEFAULT 0");
        execute(&pool, &add).await.unwrap();
    }

    let error = queue.upgrade().await.unwrap_err().to_string();
    // The operator has a new session. On SQLite, DROP COLUMN fails on a connection that last read the schema before the column came.
    let operator = Pool::<Db>::connect_with((*pool.connect_options()).clone())
        .await
        .unwrap();
    for statement in error.split('`').filter(|part| part.starts_with("ALTER")) {
        execute(&operator, statement).await.unwrap();
    }
    queue.migrate().await.unwrap();
    assert_all_are_converted(&pool, 1).await;
}

#[tokio::test]
async fn p17_the_upgrade_works_if_the_old_index_has_another_name() {
    let (_fixture, pool) = released().await;
    let rename = match DATABASE {
        "postgres" => "ALTER INDEX idem_inbox_lane RENAME TO own_name",
        "mysql" => "ALTER TABLE idem_inbox RENAME INDEX idem_inbox_lane TO own_name",
        _ => "DROP INDEX idem_inbox_lane; CREATE INDEX own_name ON idem_inbox (lane, is_fresh, id)",
    };
    execute(&pool, rename).await.unwrap();
    inbox(&pool).upgrade().await.unwrap();
    assert_all_are_converted(&pool, 1).await;
}

/// The first releases had no state for that failure, and other handlers must still not wait for it.
#[tokio::test]
async fn p17_a_missing_row_that_only_an_errors_text_shows_gets_its_state() {
    let (_fixture, pool) = released().await;
    let error = sqlx::Error::RowNotFound;
    let as_released = format!("UPDATE idem_inbox SET error = 'no order: {error}' WHERE message_id = 'failed'");
    execute(&pool, &as_released).await.unwrap();
    inbox(&pool).upgrade().await.unwrap();
    assert_eq!(count(&pool, "idem_inbox WHERE state = 'missing_row'").await, 1);
    assert_eq!(entries(&pool).await[0].error, Some(format!("no order: {error}")));
}
