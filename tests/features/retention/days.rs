//! Which days of the table by days the pruner drops.

use std::time::Duration;

use idem::message::Day;
use idem::retention::{Days, Retain, Windows};
use idem::{Delivery, Error, Outcome, Pruner};
use sqlx::PgPool;

use super::db::Conn;
use super::pruner::{WEEK, table};

const DAY: Duration = Duration::from_hours(24);

/// This many days ago, by the server's clock.
async fn ago(pool: &PgPool, days: i32) -> Day {
    let seconds = "SELECT extract(epoch FROM now() - make_interval(days => $1))::bigint";
    let seconds: i64 = sqlx::query_scalar(seconds).bind(days).fetch_one(pool).await.unwrap();
    Day::of_unix(seconds).unwrap()
}

async fn deliver(pool: &PgPool, consumer: &str, day: Day) -> Result<Outcome<()>, Error> {
    let delivery = Delivery::of(consumer, "evt").time(day);
    delivery.once(pool, async |_: &mut Conn| Ok::<_, Error>(())).await
}

async fn oldest(pool: &PgPool) -> Day {
    Days::new(pool).list().await.unwrap()[0].day
}

#[tokio::test]
async fn p12_a_partition_is_kept_until_the_retention_windows_of_all_its_consumers_end() {
    let (_fixture, pool) = table(2).await;
    Days::new(&pool).retain(30 * DAY).ahead(2).create().await.unwrap();
    let day = ago(&pool, 10).await;
    assert!(deliver(&pool, "orders", day).await.unwrap().is_processed());

    // The window of one consumer says nothing about the others.
    let mailer = Windows::new().window("mailer", 2 * DAY);
    let pruned = Pruner::new(&pool).windows(mailer.clone()).run_once().await.unwrap();
    assert_eq!(pruned.days_dropped, 0);
    // Neither does a default, if a consumer has a longer window or keeps its claims forever.
    for (retain, first) in [(Retain::Forever, 10), (Retain::For(30 * DAY), 10)] {
        let windows = mailer.clone().default_window(2 * DAY).window("orders", retain);
        Pruner::new(&pool).windows(windows).run_once().await.unwrap();
        // Earlier days have no claims, and are past the default.
        assert_eq!(oldest(&pool).await, ago(&pool, first).await);
    }
    assert_eq!(deliver(&pool, "orders", day).await.unwrap(), Outcome::Duplicate);

    let windows = mailer.default_window(2 * DAY).window("orders", WEEK);
    let pruned = Pruner::new(&pool).windows(windows).run_once().await.unwrap();
    assert!(pruned.days_dropped > 0);
    assert_eq!(oldest(&pool).await, ago(&pool, 2).await);
    let error = deliver(&pool, "orders", day).await.unwrap_err();
    assert!(matches!(error, Error::Expired { .. }), "{error:?}");
}

/// A day that somebody has detached to keep it stays detached, and is not created again.
#[tokio::test]
async fn p12_a_manually_detached_partition_is_neither_dropped_nor_recreated() {
    let (_fixture, pool) = table(2).await;
    Days::new(&pool).retain(WEEK).ahead(2).create().await.unwrap();
    let day = ago(&pool, 3).await;
    assert!(deliver(&pool, "orders", day).await.unwrap().is_processed());
    let name = format!("processed_messages_{}", day.to_string().replace('-', "_"));
    let detach = format!(
        "ALTER TABLE processed_messages_by_day DETACH PARTITION {name}; ALTER TABLE {name} RENAME TO kept; \
         CREATE TABLE processed_messages_2001_01_01 (LIKE processed_messages_by_day)"
    );
    sqlx::raw_sql(sqlx::AssertSqlSafe(detach)).execute(&pool).await.unwrap();
    let windows = Windows::new().default_window(WEEK);
    let pruned = Pruner::new(&pool)
        .windows(windows)
        .days_ahead(2)
        .run_once()
        .await
        .unwrap();
    assert_eq!((pruned.days_created, pruned.days_dropped), (0, 0));
    let error = deliver(&pool, "orders", day).await.unwrap_err();
    assert!(matches!(error, Error::Expired { .. }), "{error:?}");
    let kept = "SELECT count(*) FROM kept, (SELECT count(*) FROM processed_messages_2001_01_01) AS other";
    let kept: i64 = sqlx::query_scalar(kept).fetch_one(&pool).await.unwrap();
    assert_eq!(kept, 1);
}

/// Even if everything else fails or another pruner is at work, there is a partition for the next days' messages.
#[tokio::test]
async fn partitions_are_created_even_if_pruning_fails_or_another_pruner_holds_the_lock() {
    let (_fixture, pool) = table(2).await;
    Days::new(&pool).retain(WEEK).ahead(0).create().await.unwrap();
    super::pruner::claim(&pool, "billing", "old", 30.0 * 86_400.0).await;
    let folder = tempfile::tempdir().unwrap();
    let pruner = Pruner::new(&pool).window("billing", WEEK).days_ahead(1);
    let broken = pruner
        .clone()
        .archive(idem::retention::Archive::json_lines(folder.path()));
    broken.run_once().await.unwrap_err();
    assert_eq!(Days::new(&pool).list().await.unwrap().len(), 9);
    let mut other = pool.begin().await.unwrap();
    sqlx::raw_sql(super::db::PRUNERS_LOCK.unwrap())
        .execute(&mut *other)
        .await
        .unwrap();
    let pruned = pruner.days_ahead(2).run_once().await.unwrap();
    assert_eq!((pruned.is_busy, pruned.days_created), (true, 1));
}

/// The table by days is in a later schema of the search path, and its days are created next to it.
#[tokio::test]
async fn partitions_are_created_in_the_schema_of_their_parent_table() {
    let (fixture, pool) = table(1).await;
    Days::new(&pool).retain(WEEK).ahead(1).create().await.unwrap();
    let schema = fixture.name();
    let first = format!("{} first", fixture.name());
    let path = format!("CREATE SCHEMA \"{first}\"; SET search_path = \"{first}\", {schema}");
    sqlx::raw_sql(sqlx::AssertSqlSafe(path)).execute(&pool).await.unwrap();
    let day = ago(&pool, 3).await;
    assert!(deliver(&pool, "orders", day).await.unwrap().is_processed());
    let windows = Windows::new().default_window(2 * DAY);
    let pruned = Pruner::new(&pool).windows(windows).days_ahead(4).run_once().await;
    let strays = "SELECT count(*) FROM pg_class WHERE relnamespace = $1::regnamespace";
    let strays: i64 = sqlx::query_scalar(strays)
        .bind(format!("\"{first}\""))
        .fetch_one(&pool)
        .await
        .unwrap();
    let drop = format!("DROP SCHEMA \"{first}\" CASCADE");
    sqlx::raw_sql(sqlx::AssertSqlSafe(drop)).execute(&pool).await.unwrap();
    let pruned = pruned.unwrap();
    assert_eq!((pruned.days_created, strays), (3, 0));
    assert!(pruned.days_dropped > 0);
    assert_eq!(oldest(&pool).await, ago(&pool, 2).await);
}

/// A time limit is meant for interactive statements; pruning a large table takes as long as it needs.
#[tokio::test]
async fn the_sessions_statement_timeout_does_not_apply_to_the_pruner() {
    let (fixture, pool) = table(1).await;
    super::pruner::many(&pool, "billing", "new ", 0.0, 100).await;
    // By this clock, the claims are past their window only for a statement that has no time limit.
    let schema = fixture.name();
    let own = format!(
        "CREATE FUNCTION {schema}.now() RETURNS timestamptz LANGUAGE sql STABLE AS $$ SELECT pg_catalog.now() + \
           CASE current_setting('statement_timeout') WHEN '0' THEN interval '30 days' ELSE interval '0 days' END $$; \
         SET search_path = {schema}, pg_catalog; SET statement_timeout = '1min'"
    );
    sqlx::raw_sql(sqlx::AssertSqlSafe(own)).execute(&pool).await.unwrap();
    let pruner = Pruner::new(&pool).window("billing", WEEK);
    assert_eq!(pruner.preview().await.unwrap()[0].claims, 100);
    assert_eq!(pruner.run_once().await.unwrap().claims, 100);
    let limit: String = sqlx::query_scalar("SHOW statement_timeout")
        .fetch_one(&pool)
        .await
        .unwrap();
    assert_eq!(limit, "1min", "the session is as it was");
}

/// During a migration, a message that the plain table knows is a duplicate, however old it is.
#[tokio::test]
async fn p2_an_expired_message_with_a_claim_in_the_unpartitioned_table_is_a_duplicate() {
    let (_fixture, pool) = table(2).await;
    Days::new(&pool).retain(WEEK).create().await.unwrap();
    let nothing = async |_: &mut Conn| Ok::<_, Error>(());
    let plain = Delivery::of("orders", "evt").once(&pool, nothing).await;
    assert!(plain.unwrap().is_processed());
    let old = ago(&pool, 40).await;
    let moved = Delivery::of("orders", "evt")
        .time(old)
        .from_plain()
        .once(&pool, nothing)
        .await;
    assert_eq!(moved.unwrap(), Outcome::Duplicate);
    let mut batch = idem::Batch::of("orders").from_plain();
    let _ = batch.push("evt").time(old);
    let _ = batch.push("new").time(ago(&pool, 0).await);
    let claimed = batch.claim(&pool).await.unwrap();
    assert_eq!((claimed.fresh, claimed.duplicates), (vec![1], vec![0]));
    claimed.claim.unwrap().commit().await.unwrap();
    let unknown = Delivery::of("orders", "other")
        .time(old)
        .from_plain()
        .once(&pool, nothing)
        .await;
    assert!(matches!(unknown.unwrap_err(), Error::Expired { .. }));
}

/// A detach that somebody else has begun can only be completed. Their table stays.
#[tokio::test]
async fn the_pruner_completes_a_pending_detach_and_keeps_the_detached_table() {
    let (_fixture, pool) = table(3).await;
    Days::new(&pool).retain(WEEK).ahead(2).create().await.unwrap();
    let day = ago(&pool, 7).await;
    let name = format!("processed_messages_{}", day.to_string().replace('-', "_"));
    let mut user = pool.begin().await.unwrap();
    sqlx::raw_sql("SELECT count(*) FROM processed_messages_by_day")
        .execute(&mut *user)
        .await
        .unwrap();
    let mut conn = pool.acquire().await.unwrap();
    sqlx::raw_sql("SET lock_timeout = '100ms'")
        .execute(&mut *conn)
        .await
        .unwrap();
    let detach = format!("ALTER TABLE processed_messages_by_day DETACH PARTITION {name} CONCURRENTLY");
    let error = sqlx::raw_sql(sqlx::AssertSqlSafe(detach))
        .execute(&mut *conn)
        .await
        .unwrap_err();
    assert_eq!(error.as_database_error().unwrap().code().as_deref(), Some("55P03"));
    conn.close().await.unwrap();
    user.rollback().await.unwrap();
    // It is no longer a day, but not yet an ordinary table.
    assert!(
        Days::new(&pool)
            .list()
            .await
            .unwrap()
            .iter()
            .any(|found| found.day == day && !found.is_attached)
    );
    let windows = Windows::new().default_window(WEEK);
    let pruner = Pruner::new(&pool).windows(windows).days_ahead(2);
    // To complete it, the server waits for every older snapshot in the database, even those of other tests; the next
    // run continues.
    let mut pruned = pruner.run_once().await;
    for _ in 0..6 {
        if pruned.as_ref().is_err_and(idem::retention::PruneError::is_transient) {
            pruned = pruner.run_once().await;
        }
    }
    let pruned = pruned.unwrap();
    assert_eq!((pruned.days_dropped, pruned.days_created), (0, 0));
    let theirs = format!("SELECT relispartition FROM pg_class WHERE oid = '{name}'::regclass");
    let theirs: bool = sqlx::query_scalar(sqlx::AssertSqlSafe(theirs))
        .fetch_one(&pool)
        .await
        .unwrap();
    assert!(!theirs, "a table of its own");
}

/// Consumers that this program does not know keep a day, and are named.
#[tokio::test]
async fn p12_pruner_reports_the_consumer_that_blocks_a_partition_drop() {
    let (_fixture, pool) = table(2).await;
    Days::new(&pool).retain(30 * DAY).create().await.unwrap();
    let day = ago(&pool, 30).await;
    assert!(deliver(&pool, "orders", day).await.unwrap().is_processed());
    assert!(deliver(&pool, "gone", day).await.unwrap().is_processed());
    let windows = Windows::new().window("orders", 2 * DAY);
    let pruned = Pruner::new(&pool).windows(windows.clone()).run_once().await.unwrap();
    assert_eq!(
        (pruned.days_dropped, pruned.without_window),
        (0, vec!["gone".to_owned()])
    );
    // Once every consumer in the day has a window that is over, the day is dropped. The next day, which has no known
    // consumers, stays.
    let pruned = Pruner::new(&pool)
        .windows(windows.window("gone", WEEK))
        .run_once()
        .await
        .unwrap();
    assert_eq!((pruned.days_dropped, pruned.without_window), (1, Vec::new()));
}

/// A day far ahead does not keep the days before it from being created.
#[tokio::test]
async fn a_partition_far_in_the_future_does_not_prevent_creating_earlier_ones() {
    let (_fixture, pool) = table(2).await;
    Days::new(&pool).retain(WEEK).ahead(0).create().await.unwrap();
    let far = "CREATE TABLE processed_messages_2999_01_01 PARTITION OF processed_messages_by_day FOR VALUES FROM ('2999-01-01') TO ('2999-01-02')";
    sqlx::raw_sql(far).execute(&pool).await.unwrap();
    assert_eq!(Days::new(&pool).retain(WEEK).ahead(3).create().await.unwrap(), 3);
    assert!(
        deliver(&pool, "orders", ago(&pool, -3).await)
            .await
            .unwrap()
            .is_processed()
    );
    let later = deliver(&pool, "mail", ago(&pool, -1).await).await;
    assert!(later.unwrap().is_processed());
}

/// While one process archives a day, another does not drop it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p12_concurrent_pruners_archive_every_claim_of_a_partition_before_it_is_dropped() {
    let (fixture, pool) = table(2).await;
    Days::new(&pool).retain(30 * DAY).create().await.unwrap();
    let day = ago(&pool, 30).await;
    let fill = format!(
        "INSERT INTO processed_messages_by_day (consumer, message_id, day) SELECT 'orders', 'evt ' || n, '{day}' FROM generate_series(1, 8000) AS n"
    );
    sqlx::raw_sql(sqlx::AssertSqlSafe(fill)).execute(&pool).await.unwrap();
    let folder = tempfile::tempdir().unwrap();
    let mut running = tokio::task::JoinSet::new();
    for name in ["a", "b", "c"] {
        let pool = fixture.pool(1).await;
        let path = folder.path().join(name);
        running.spawn(async move {
            let windows = Windows::new().default_window(2 * DAY);
            let pruner = Pruner::new(&pool)
                .windows(windows)
                .archive(idem::retention::Archive::json_lines(path));
            loop {
                match pruner.run_once().await {
                    Ok(pruned) if !pruned.is_busy => return,
                    Ok(_) => {}
                    Err(error) => assert!(error.is_transient(), "{error:?}"),
                }
            }
        });
    }
    running.join_all().await;
    let mut archived: Vec<String> = Vec::new();
    for name in ["a", "b", "c"] {
        let text = std::fs::read_to_string(folder.path().join(name)).unwrap_or_default();
        archived.extend(text.lines().map(str::to_owned));
    }
    archived.sort();
    archived.dedup();
    assert_eq!(archived.len(), 8000);
    assert_eq!(oldest(&pool).await, ago(&pool, 2).await);
}

#[tokio::test]
async fn partitions_are_created_even_if_a_retention_window_is_invalid() {
    let (_fixture, pool) = table(1).await;
    let days = Days::new(&pool).retain(WEEK).ahead(1);
    days.create().await.unwrap();
    let before = days.list().await.unwrap().len();
    let windows = idem::retention::Windows::new()
        .window("billing", WEEK)
        .redelivery("billing", WEEK);
    let error = Pruner::new(&pool)
        .windows(windows)
        .days_ahead(5)
        .run_once()
        .await
        .unwrap_err();
    assert!(matches!(error, idem::retention::PruneError::Window(_)), "{error}");
    // One more if midnight has passed meanwhile.
    assert!(days.list().await.unwrap().len() >= before + 4);
}
