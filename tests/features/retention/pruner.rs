//! What a run removes, and what it leaves.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use idem::Pruner;
use idem::retention::{PruneError, Retain, Windows};
use idem_tests::Fixture;
use sqlx::Pool;

use super::db::{self, Conn, Db};

const DAY: f64 = 24.0 * 60.0 * 60.0;
pub(crate) const WEEK: Duration = Duration::from_hours(7 * 24);

pub(crate) async fn table(connections: u32) -> (Fixture<Db>, Pool<Db>) {
    let fixture = Fixture::new().await;
    let pool = fixture.pool(connections).await;
    idem::migrate(&pool).await.unwrap();
    (fixture, pool)
}

pub(crate) async fn claim(pool: &Pool<Db>, consumer: &str, key: &str, age: f64) {
    let insert = sqlx::query(db::CLAIM).bind(consumer).bind(key).bind(age);
    insert.execute(pool).await.unwrap();
}

/// Inserts claims whose keys end in the numbers from 1 on.
pub(crate) async fn many(pool: &Pool<Db>, consumer: &str, prefix: &str, age: f64, count: i32) {
    let insert = sqlx::query(db::MANY).bind(consumer).bind(prefix).bind(age);
    insert.bind(count).execute(pool).await.unwrap();
}

/// `migrate` refuses a table that merges, repeats or refuses messages, and says why. It adds a missing table or column.
pub(crate) async fn assert_migrate_agrees(pool: &Pool<Db>, finding: &idem::doctor::Finding) {
    let is_mended = ["there is no table", "lacks columns", "has no days"]
        .iter()
        .any(|what| finding.what.contains(what));
    let is_of_the_table = [
        "table",
        "search-path",
        "primary-key",
        "columns",
        "encoding",
        "triggers",
        "row-security",
    ]
    .contains(&finding.check);
    let is_refused = finding.severity == idem::doctor::Severity::Error && is_of_the_table && !is_mended;
    match idem::migrate(pool).await {
        Ok(()) => assert!(!is_refused, "{finding}"),
        Err(error) => assert!(
            is_refused && error.to_string().contains(&finding.to_string()),
            "{finding}: {error}"
        ),
    }
}

pub(crate) async fn keys(pool: &Pool<Db>) -> Vec<String> {
    sqlx::query_scalar(db::KEYS).fetch_all(pool).await.unwrap()
}

#[tokio::test]
async fn p12_only_claims_older_than_their_consumers_retention_window_are_pruned() {
    let (_fixture, pool) = table(2).await;
    for (consumer, window) in [("billing", 7.0), ("mail", 2.0), ("other", 4.0)] {
        for (key, age) in [("old", window + 0.01), ("young", window - 0.01), ("new", 0.0)] {
            claim(&pool, consumer, &format!("{consumer} {key}"), age * DAY).await;
        }
    }
    let pruner = Pruner::new(&pool)
        .window("billing", WEEK)
        .window("mail", 2 * Duration::from_hours(24))
        .default_window(4 * Duration::from_hours(24));
    let due = pruner.preview().await.unwrap();
    let due: Vec<_> = due
        .iter()
        .map(|due| (due.consumer.as_str(), due.claims, due.business_keys))
        .collect();
    assert_eq!(due, [("billing", 1, 0), ("mail", 1, 0), ("other", 1, 0)]);
    assert_eq!(keys(&pool).await.len(), 9, "a preview changes nothing");

    let pruned = pruner.run_once().await.unwrap();
    assert_eq!((pruned.claims, pruned.business_keys, pruned.is_busy), (3, 0, false));
    assert!(pruned.without_window.is_empty());
    assert_eq!(
        keys(&pool).await,
        [
            "billing new",
            "billing young",
            "mail new",
            "mail young",
            "other new",
            "other young"
        ]
    );
    assert_eq!(pruner.run_once().await.unwrap().claims, 0);
    assert_eq!(pruner.preview().await.unwrap(), []);
}

/// As long as a claim is within its window by the database's clock, every run leaves it.
#[tokio::test]
async fn p12_repeated_pruner_runs_keep_a_claim_until_its_retention_window_ends() {
    const WINDOW: f64 = 4.0;
    let (_fixture, pool) = table(2).await;
    let pruner = Pruner::new(&pool).default_window(Duration::from_secs_f64(WINDOW));
    let started = std::time::Instant::now();
    claim(&pool, "billing", "evt", 0.0).await;
    let mut runs = 0;
    loop {
        let pruned = pruner.run_once().await.unwrap();
        // The claim was made after `started`, so it is no older than this. Our clock only measures the interval.
        let age = started.elapsed().as_secs_f64();
        if keys(&pool).await.is_empty() {
            assert_eq!(pruned.claims, 1);
            assert!(age >= WINDOW, "gone after {age} s");
            break;
        }
        assert!(age < 30.0, "never pruned");
        runs += 1;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(runs > 0, "it was looked at while it was young");
}

/// Again and again, claims all around the boundary, next to a consumer with a shorter window: every claim that is
/// removed was past its window.
#[tokio::test]
async fn p12_claims_near_the_end_of_their_retention_window_are_never_pruned_early() {
    const WINDOW: f64 = 100.0;
    let (_fixture, pool) = table(2).await;
    let pruner = Pruner::new(&pool)
        .window("billing", Duration::from_secs_f64(WINDOW))
        .window("mail", Duration::from_secs(1));
    let mut gone = 0;
    let mut stayed = 0;
    for round in 0..15 {
        // On MySQL windows have whole seconds, so claims are kept up to a second longer.
        for tenths in 0..40 {
            let age = WINDOW - 2.0 + f64::from(tenths) / 10.0;
            claim(&pool, "billing", &format!("{round} {tenths}"), age).await;
        }
        let before = std::time::Instant::now();
        let ages: Vec<(String, f64)> = sqlx::query_as(db::AGES).fetch_all(&pool).await.unwrap();
        pruner.run_once().await.unwrap();
        let later = before.elapsed().as_secs_f64();
        let left = keys(&pool).await;
        for (key, age) in ages {
            if left.contains(&key) {
                stayed += 1;
            } else {
                gone += 1;
                // SQLite's clock has milliseconds.
                assert!(age + later > WINDOW - 0.002, "{key} is gone at {age} + {later}");
            }
        }
        sqlx::raw_sql("DELETE FROM processed_messages")
            .execute(&pool)
            .await
            .unwrap();
    }
    assert!(gone > 0 && stayed > 0, "{gone}, {stayed}");
}

#[tokio::test]
async fn p12_consumers_without_a_retention_window_are_reported_and_not_pruned() {
    let (_fixture, pool) = table(2).await;
    claim(&pool, "billing", "a", 900.0 * DAY).await;
    claim(&pool, "mail", "b", 900.0 * DAY).await;
    claim(&pool, "audit", "c", 900.0 * DAY).await;
    let pruner = Pruner::new(&pool)
        .window("billing", WEEK)
        .window("audit", Retain::Forever);
    let pruned = pruner.run_once().await.unwrap();
    assert_eq!(pruned.claims, 1);
    assert_eq!(pruned.without_window, ["mail"]);
    assert_eq!(keys(&pool).await, ["b", "c"]);
    let pruned = Pruner::new(&pool).windows(Windows::new()).run_once().await.unwrap();
    assert_eq!(
        (pruned.claims, pruned.without_window),
        (0, vec!["audit".to_owned(), "mail".to_owned()])
    );
}

#[tokio::test]
async fn p12_the_ordinary_retention_window_does_not_prune_versions_or_business_keys() {
    let (_fixture, pool) = table(2).await;
    for key in ["aggregate", "|order 1", "evt", "a|b"] {
        claim(&pool, "billing", key, 900.0 * DAY).await;
    }
    sqlx::query(db::VERSION).bind("aggregate").execute(&pool).await.unwrap();
    let pruner = Pruner::new(&pool).window("billing", WEEK);
    let pruned = pruner.run_once().await.unwrap();
    assert_eq!((pruned.claims, pruned.business_keys), (2, 0));
    assert_eq!(keys(&pool).await, ["aggregate", "|order 1"]);

    let pruner = pruner.business_window("billing", Duration::from_hours(901 * 24));
    assert_eq!(pruner.run_once().await.unwrap().claims, 0);
    let pruner = pruner.business_window("billing", Duration::from_hours(899 * 24));
    let due = pruner.preview().await.unwrap();
    assert_eq!((due[0].claims, due[0].business_keys), (1, 1));
    let pruned = pruner.run_once().await.unwrap();
    assert_eq!((pruned.claims, pruned.business_keys), (1, 1));
    assert_eq!(keys(&pool).await, ["aggregate"]);
}

/// Claims that were due at the start are removed in steps of limited size, whatever lies between them.
#[tokio::test]
async fn p12_each_transaction_removes_a_bounded_number_of_claims() {
    let (_fixture, pool) = table(2).await;
    many(&pool, "billing", "old ", 30.0 * DAY, 2000).await;
    many(&pool, "billing", "|old ", 30.0 * DAY, 500).await;
    many(&pool, "billing", "young ", DAY, 700).await;
    many(&pool, "mail", "old ", 30.0 * DAY, 300).await;
    let seen = Arc::new(Mutex::new(Vec::new()));
    let report = Arc::clone(&seen);
    let pruner = Pruner::new(&pool)
        .window("billing", WEEK)
        .business_window("billing", WEEK)
        .window("mail", WEEK)
        .chunk(250)
        .pause(Duration::ZERO)
        .on_progress(move |pruned| report.lock().unwrap().push(pruned.claims));
    let pruned = pruner.run_once().await.unwrap();
    assert_eq!((pruned.claims, pruned.business_keys), (2800, 500));
    assert_eq!(keys(&pool).await.len(), 700);
    let seen = seen.lock().unwrap();
    assert_eq!(seen.len() as u64, pruned.chunks);
    assert!(seen.len() >= 9, "{seen:?}");
    let mut before = 0;
    for total in seen.iter() {
        // PostgreSQL takes whole pages, which hold about 150 claims of this size.
        assert!(total - before <= 450, "{seen:?}");
        before = *total;
    }
}

#[tokio::test]
async fn p12_the_pruner_leaves_a_locked_claim_for_a_later_run() {
    let (_fixture, pool) = table(2).await;
    many(&pool, "billing", "old ", 30.0 * DAY, 20).await;
    let pruner = Pruner::new(&pool).window("billing", WEEK).pause(Duration::ZERO);
    if db::HAS_WAITS {
        let mut holder = pool.begin().await.unwrap();
        sqlx::query(db::LOCK)
            .bind("old 7")
            .fetch_one(&mut *holder)
            .await
            .unwrap();
        let run = tokio::time::timeout(Duration::from_secs(10), pruner.run_once());
        let pruned = run.await.expect("it waits for nobody").unwrap();
        assert_eq!(pruned.claims, 19);
        assert_eq!(keys(&pool).await, ["old 7"]);
        holder.rollback().await.unwrap();
        assert_eq!(pruner.run_once().await.unwrap().claims, 1);
    } else {
        // SQLite has one writer at a time. The pruner waits for it, and gives up as any writer does.
        let mut holder = pool.begin_with("BEGIN IMMEDIATE").await.unwrap();
        sqlx::query("DELETE FROM processed_messages WHERE message_id = 'old 7'")
            .execute(&mut *holder)
            .await
            .unwrap();
        let error = pruner.run_once().await.unwrap_err();
        assert!(error.is_transient(), "{error}");
        holder.rollback().await.unwrap();
        assert_eq!(pruner.run_once().await.unwrap().claims, 20);
    }
}

/// If the database has one writer at a time, it has one pruner at a time, and there is no lock to hold.
#[db::only_on(postgres, mysql)]
#[tokio::test]
async fn p12_a_pruner_skips_its_run_while_another_pruner_holds_the_lock() {
    let lock = db::PRUNERS_LOCK.unwrap();
    let (fixture, pool) = table(2).await;
    many(&pool, "billing", "old ", 30.0 * DAY, 20).await;
    let pruner = Pruner::new(&pool).window("billing", WEEK);
    let mut other = pool.begin().await.unwrap();
    sqlx::raw_sql(lock).execute(&mut *other).await.unwrap();
    let pruned = pruner.run_once().await.unwrap();
    assert_eq!((pruned.claims, pruned.is_busy), (0, true));
    assert_eq!(pruner.preview().await.unwrap()[0].claims, 20, "looking is free");
    other.rollback().await.unwrap();
    // A named lock belongs to the session.
    if lock.contains("GET_LOCK") {
        let mut both = Vec::new();
        for _ in 0..2 {
            let mut conn = pool.acquire().await.unwrap();
            sqlx::raw_sql("DO RELEASE_ALL_LOCKS()")
                .execute(&mut *conn)
                .await
                .unwrap();
            both.push(conn);
        }
    }
    let pruned = pruner.run_once().await.unwrap();
    assert_eq!((pruned.claims, pruned.is_busy), (20, false));
    // No lock is left to stop other pruners.
    for _ in 0..3 {
        many(&pool, "billing", "more ", 30.0 * DAY, 5).await;
        let elsewhere = Pruner::new(&fixture.pool(1).await).window("billing", WEEK);
        assert_eq!(elsewhere.run_once().await.unwrap().claims, 5);
        pruner.run_once().await.unwrap();
    }
}

#[tokio::test]
async fn p12_the_pruner_refuses_a_retention_window_that_is_too_short_for_redeliveries() {
    let (_fixture, pool) = table(2).await;
    claim(&pool, "billing", "old", 30.0 * DAY).await;
    let windows = Windows::new().window("billing", WEEK).redelivery("billing", WEEK);
    let (told, mut errors) = tokio::sync::mpsc::unbounded_channel();
    let pruner = Pruner::new(&pool).windows(windows).on_error(move |error| {
        let _ = told.send((matches!(error, PruneError::Window(_)), error.is_transient()));
    });
    let error = pruner.run_once().await.unwrap_err();
    assert!(matches!(error, PruneError::Window(_)), "{error:?}");
    // This error does not end `run`: on PostgreSQL, days must still be created.
    tokio::select! {
        ended = pruner.run() => panic!("{ended}"),
        error = errors.recv() => assert_eq!(error, Some((true, false))),
    }
    assert!(pruner.preview().await.is_err());
    assert_eq!(keys(&pool).await, ["old"]);
}

#[tokio::test]
async fn a_missing_table_is_a_transient_error_that_suggests_migrate() {
    let fixture: Fixture<Db> = Fixture::new().await;
    let pool = fixture.pool(1).await;
    let error = Pruner::new(&pool).default_window(WEEK).run_once().await.unwrap_err();
    assert!(error.is_transient(), "somebody may create it");
    assert!(error.to_string().contains("idem::migrate"), "{error}");
    idem::migrate(&pool).await.unwrap();
    Pruner::new(&pool).default_window(WEEK).run_once().await.unwrap();
}

/// An older table has no index for the pruner, but can still be pruned.
#[tokio::test]
async fn p12_pruning_works_on_a_table_without_the_index() {
    let (_fixture, pool) = table(1).await;
    let drop_index = if std::any::type_name::<Conn>().contains("MySql") {
        "ALTER TABLE processed_messages DROP INDEX processed_messages_processed_at"
    } else {
        "DROP INDEX processed_messages_processed_at"
    };
    sqlx::raw_sql(drop_index).execute(&pool).await.unwrap();
    many(&pool, "billing", "old ", 30.0 * DAY, 1500).await;
    many(&pool, "billing", "young ", DAY, 10).await;
    let pruned = Pruner::new(&pool)
        .window("billing", WEEK)
        .chunk(500)
        .run_once()
        .await
        .unwrap();
    assert_eq!(pruned.claims, 1500);
    assert_eq!(keys(&pool).await.len(), 10);
    // `migrate` adds the index.
    idem::migrate(&pool).await.unwrap();
    assert!(sqlx::raw_sql(drop_index).execute(&pool).await.is_ok());
}

/// The run is dropped at each of its waits, and the next one removes the rest.
#[tokio::test]
async fn p12_cancelling_the_pruner_at_any_point_removes_no_unexpired_claim() {
    let (_fixture, pool) = table(1).await;
    let pruner = Pruner::new(&pool)
        .window("billing", WEEK)
        .chunk(20)
        .pause(Duration::ZERO);
    let mut completed = 0;
    for polls in 1..400 {
        many(&pool, "billing", &format!("old {polls} "), 30.0 * DAY, 30).await;
        claim(&pool, "billing", &format!("young {polls}"), DAY).await;
        let run = idem_tests::cancelled_after(polls, pruner.run_once()).await;
        if let Some(pruned) = run {
            pruned.unwrap();
            completed += 1;
        }
        // The only connection is usable and outside a transaction: what is written on it is visible to others.
        claim(&pool, "billing", &format!("after {polls}"), 0.0).await;
        if completed > 2 {
            break;
        }
    }
    assert!(completed > 0, "the last ones are not cancelled");
    pruner.run_once().await.unwrap();
    let left = keys(&pool).await;
    assert!(left.iter().all(|key| !key.starts_with("old")), "{left:?}");
    let young = left.iter().filter(|key| key.starts_with("young")).count();
    let after = left.iter().filter(|key| key.starts_with("after")).count();
    assert_eq!(young, after, "one each per round");
    assert_eq!(young + after, left.len());
}

/// `run` survives a database that is not there yet.
#[tokio::test]
async fn the_pruner_keeps_running_after_a_failed_run() {
    let fixture: Fixture<Db> = Fixture::new().await;
    let pool = fixture.pool(2).await;
    let errors = Arc::new(Mutex::new(Vec::new()));
    let report = Arc::clone(&errors);
    let pruner = Pruner::new(&pool)
        .window("billing", WEEK)
        .every(Duration::from_millis(100))
        .on_error(move |error| report.lock().unwrap().push(error.to_string()));
    let running = tokio::spawn(async move { pruner.run().await });
    let heard = async {
        while errors.lock().unwrap().is_empty() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), heard)
        .await
        .expect("a run fails");
    assert!(
        errors.lock().unwrap()[0].contains("idem::migrate"),
        "somebody hears of it"
    );
    idem::migrate(&pool).await.unwrap();
    for round in 0..3 {
        claim(&pool, "billing", &format!("old {round}"), 30.0 * DAY).await;
        let gone = async {
            while !keys(&pool).await.is_empty() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), gone)
            .await
            .expect("pruned again and again");
    }
    assert!(!running.is_finished());
    running.abort();
}

/// If times do not compare with the database's clock, nothing is removed.
#[tokio::test]
async fn p12_a_claim_whose_time_has_an_unexpected_type_is_not_pruned() {
    let (_fixture, pool) = table(1).await;
    claim(&pool, "billing", "old", 30.0 * DAY).await;
    let pruner = Pruner::new(&pool).window("billing", WEEK);
    match db::OTHER_TIME {
        Ok(change) => {
            sqlx::raw_sql(change).execute(&pool).await.unwrap();
            let error = pruner.run_once().await.unwrap_err();
            assert!(error.to_string().contains("`processed_at`"), "{error}");
            assert!(!error.is_transient(), "it does not pass");
            assert_eq!(keys(&pool).await, ["old"]);
        }
        Err(insert) => {
            sqlx::raw_sql(insert).execute(&pool).await.unwrap();
            assert_eq!(pruner.run_once().await.unwrap().claims, 1);
            assert_eq!(keys(&pool).await, ["other"]);
        }
    }
}

/// Between two chunks, consumers can use the pool's only connection.
#[tokio::test]
async fn p9_consumers_can_use_the_pools_only_connection_between_pruning_batches() {
    let (fixture, pool) = table(1).await;
    many(&pool, "billing", "old", 8.0 * DAY, 3000).await;
    pool.close().await;
    let options = fixture.options(1).acquire_timeout(Duration::from_secs(5));
    let pool = options.connect(&fixture.url).await.unwrap();
    let progress = Arc::new(Mutex::new(0));
    let seen = Arc::clone(&progress);
    let pruner = Pruner::new(&pool)
        .default_window(WEEK)
        .chunk(1000)
        .pause(Duration::from_secs(10))
        .on_progress(move |pruned| *seen.lock().unwrap() = pruned.claims);
    let delivers = async {
        while *progress.lock().unwrap() == 0 {
            tokio::task::yield_now().await;
        }
        idem::claim(&pool, "billing", "new").await
    };
    tokio::select! {
        pruned = pruner.run_once() => panic!("{pruned:?}"),
        claimed = delivers => assert!(matches!(claimed, Ok(idem::Claimed::Fresh(_)))),
    }
}

/// A program that shuts down waits for its pruner, which may just have begun to pause.
#[tokio::test]
async fn a_running_pruner_returns_when_its_pool_is_closed() {
    let (_fixture, pool) = table(2).await;
    let pruner = Pruner::new(&pool).default_window(WEEK);
    let pruner = pruner.every(Duration::from_hours(1));
    claim(&pool, "billing", "old", 8.0 * DAY).await;
    let running = tokio::spawn(async move { pruner.run().await });
    while !keys(&pool).await.is_empty() {
        tokio::task::yield_now().await;
    }
    // By now it is pausing. On a slow machine it may not be, and must end all the same.
    tokio::time::sleep(Duration::from_secs(1)).await;
    pool.close().await;
    let ended = tokio::time::timeout(Duration::from_secs(20), running).await;
    let error = ended.expect("it ends").unwrap();
    assert!(error.to_string().contains("closed"), "{error}");
}

#[tokio::test]
async fn closing_the_pool_stops_a_pruner_that_is_pausing_between_batches() {
    let (_fixture, pool) = table(2).await;
    claim(&pool, "billing", "old", 8.0 * DAY).await;
    let pausing = Arc::new(tokio::sync::Notify::new());
    let progress = Arc::clone(&pausing);
    let pruner = Pruner::new(&pool).default_window(WEEK).pause(Duration::from_hours(1));
    let pruner = pruner.on_progress(move |_| progress.notify_one());
    let running = tokio::spawn(async move { pruner.run().await });
    pausing.notified().await;
    pool.close().await;
    let ended = tokio::time::timeout(Duration::from_secs(20), running).await;
    let error = ended.expect("it ends").unwrap();
    assert!(error.to_string().contains("closed"), "{error}");
}
