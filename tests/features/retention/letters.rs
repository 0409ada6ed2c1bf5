//! What the pruner does with dead letters, their claims, and the counts of attempts.

use std::io;
use std::time::Duration;

use idem::failures::{Filter, Put, State};
use idem::retention::{Archive, PruneError, Retain, Windows};
use idem::{DeadLetters, Delivery, Error, Policy, Pruner, Received};
use idem_tests::Fixture;
use sqlx::{AssertSqlSafe, Pool};

use super::db::{self, Conn, Db};
use super::pruner::{WEEK, claim, keys, table};

const AGE_CLAIMS: &str = "UPDATE processed_messages SET processed_at = '2001-01-01 00:00:00.000'";

async fn tables() -> (Fixture<Db>, Pool<Db>, DeadLetters<Db>) {
    let (fixture, pool) = table(1).await;
    let letters = DeadLetters::new(&pool);
    letters.migrate().await.unwrap();
    (fixture, pool, letters)
}

async fn run(pool: &Pool<Db>, sql: &str) {
    sqlx::raw_sql(AssertSqlSafe(sql)).execute(pool).await.expect(sql);
}

async fn age(pool: &Pool<Db>, table: &str, days: u64) {
    run(
        pool,
        &format!("UPDATE {table} SET last_at = last_at - {}", days * 86_400_000),
    )
    .await;
}

fn of(key: &str) -> Delivery<'static> {
    Delivery::of("billing", key)
}

fn pruner(pool: &Pool<Db>) -> Pruner<Db> {
    Pruner::new(pool)
        .windows(Windows::new())
        .default_window(WEEK)
        .letter_window("billing", WEEK)
        .chunk(2)
}

async fn put(letters: &DeadLetters<Db>, delivery: Delivery<'_>) -> i64 {
    match letters.put(delivery, &Received::new("secret"), "secret").await.unwrap() {
        Put::Stored(id) => id,
        other => panic!("{other:?}"),
    }
}

async fn deliver(pool: &Pool<Db>, delivery: Delivery<'_>) -> Result<(), Error> {
    let received = Received::new("");
    delivery
        .attempt(5, received.on(pool), async |_: &mut Conn| Ok(()))
        .await
        .map(drop)
}

async fn fail(pool: &Pool<Db>, delivery: Delivery<'_>) {
    let received = Received::new("").policy(&Policy::new());
    let body = async |_: &mut Conn| Err::<(), _>(anyhow::Error::new(io::Error::from(io::ErrorKind::TimedOut)));
    delivery.attempt(5, received.on(pool), body).await.unwrap_err();
}

async fn ids(pool: &Pool<Db>) -> Vec<i64> {
    sqlx::query_scalar("SELECT id FROM idem_dead_letters ORDER BY id")
        .fetch_all(pool)
        .await
        .unwrap()
}

#[tokio::test]
async fn the_pruner_discards_expired_dead_letters_unless_they_are_marked_for_replay() {
    let (_fixture, pool, letters) = tables().await;
    put(&letters, of("old")).await;
    let archived = put(&letters, of("archived")).await;
    letters.archive(&Filter::all().ids([archived])).await.unwrap();
    letters
        .put_without_key("billing", &Received::new(""), "no key")
        .await
        .unwrap();
    let marked = put(&letters, of("marked")).await;
    letters.replay(&Filter::all().ids([marked])).await.unwrap();
    let without_window = put(&letters, Delivery::of("mail", "old")).await;
    age(&pool, "idem_dead_letters", 2).await;
    let young = put(&letters, of("young")).await;
    age(&pool, "idem_dead_letters", 6).await;

    let zero = pruner(&pool).letter_window("mail", Duration::ZERO).run_once().await;
    assert!(matches!(zero, Err(PruneError::Window(window)) if window.is_letters));
    for endless in [Retain::Forever, Duration::MAX.into()] {
        assert_eq!(
            pruner(&pool)
                .letter_window("billing", endless)
                .run_once()
                .await
                .unwrap()
                .letters,
            0
        );
    }
    let pruned = pruner(&pool).run_once().await.unwrap();
    assert_eq!(
        pruned.to_string(),
        "removed 0 claims in 0 chunks, 3 dead letters discarded"
    );
    assert_eq!(ids(&pool).await, [marked, without_window, young]);
}

#[tokio::test]
async fn a_dead_letter_marked_for_replay_during_pruning_is_not_discarded() {
    let (_fixture, pool, letters) = tables().await;
    let version = |version: i64| of("account").version(version).gapless_from(1);
    put(&letters, version(1)).await;
    deliver(&pool, version(2)).await.unwrap_err();
    age(&pool, "idem_dead_letters", 8).await;
    // The run selects both, and discarding the first marks the second.
    assert_eq!(pruner(&pool).run_once().await.unwrap().letters, 1);
    assert_eq!(letters.count(&Filter::all().state(State::Replay)).await.unwrap(), 1);
}

#[tokio::test]
async fn p12_the_claim_of_a_dead_lettered_message_is_never_pruned() {
    let (_fixture, pool, letters) = tables().await;
    let messages = || {
        [
            of("plain"),
            Delivery::with_business_key("billing", "order", "invoice"),
            of("account").version(1),
            of("ledger").version(1).gapless_from(1),
        ]
    };
    for message in messages() {
        put(&letters, message).await;
    }
    let given_up = keys(&pool).await;
    assert_eq!(given_up.len(), 5);
    deliver(&pool, Delivery::with_business_key("billing", "done", "paid"))
        .await
        .unwrap();
    run(&pool, AGE_CLAIMS).await;
    let pruned = pruner(&pool).business_window("billing", WEEK).run_once().await.unwrap();
    assert_eq!((pruned.claims, keys(&pool).await), (2, given_up));
    for message in messages() {
        assert!(matches!(deliver(&pool, message).await, Err(Error::GivenUp { .. })));
    }
}

/// The claim is later archived without the payload.
#[tokio::test]
async fn p12_discarding_a_dead_letter_restarts_the_retention_window_of_its_claim() {
    let (_fixture, pool, letters) = tables().await;
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("claims.jsonl");
    for archive in [Archive::json_lines(&path), Archive::table()] {
        let once = async || {
            let pruned = pruner(&pool).archive(archive.clone()).run_once().await.unwrap();
            (pruned.letters, pruned.archived)
        };
        put(&letters, of("a")).await;
        age(&pool, "idem_dead_letters", 8).await;
        run(&pool, AGE_CLAIMS).await;
        assert_eq!([once().await, once().await], [(1, 0), (0, 0)]);
        assert!(matches!(
            deliver(&pool, of("a")).await,
            Err(Error::GivenUp { is_discarded: true, .. })
        ));
        run(&pool, AGE_CLAIMS).await;
        assert_eq!(once().await, (0, 1));
    }
    let row = sqlx::query_scalar("SELECT CAST(result AS CHAR(200)) FROM processed_messages_archive");
    for kept in [
        std::fs::read_to_string(path).unwrap(),
        row.fetch_one(&pool).await.unwrap(),
    ] {
        assert!(kept.contains("!:discarded:1:") && !kept.contains("secret"), "{kept}");
    }
}

#[tokio::test]
async fn attempt_counts_are_pruned_once_their_message_is_processed_or_abandoned() {
    let (fixture, pool, _) = tables().await;
    fail(&pool, of("abandoned")).await;
    age(&pool, "idem_attempts", 2).await;
    for message in [of("dön'e\\"), of("failing"), Delivery::of("mail", "dön'e\\")] {
        fail(&pool, message).await;
    }
    for version in [8, 9, 10, 11] {
        fail(&pool, of("account").version(version)).await;
    }
    age(&pool, "idem_attempts", 29).await;
    deliver(&pool, of("dön'e\\")).await.unwrap();
    deliver(&pool, of("account").version(9)).await.unwrap();
    run(
        &pool,
        "UPDATE processed_messages SET result = '!11:given_up:1:1' WHERE version = 9",
    )
    .await;
    run(&pool, AGE_CLAIMS).await;
    // A claim in flight neither counts nor makes the pruner wait.
    let other = fixture.pool(1).await;
    let _in_flight = if db::HAS_WAITS {
        Some(of("failing").claim(&other).await.unwrap())
    } else {
        None
    };

    let pruned = pruner(&pool).run_once().await.unwrap();
    assert_eq!((pruned.attempts, pruned.claims), (5, 1));
    let left = "SELECT count(*) FROM idem_attempts WHERE consumer = 'mail' OR message_id = 'failing' OR version = '10'";
    assert_eq!(sqlx::query_scalar::<_, i64>(left).fetch_one(&pool).await.unwrap(), 3);
}

#[tokio::test]
async fn claims_are_pruned_even_if_the_attempts_or_dead_letters_table_is_broken() {
    let (_fixture, pool, _) = tables().await;
    for table in ["idem_attempts", "idem_dead_letters"] {
        claim(&pool, "billing", "old", 2.0 * WEEK.as_secs_f64()).await;
        run(&pool, &format!("ALTER TABLE {table} DROP COLUMN last_at")).await;
        let error = pruner(&pool).run_once().await.unwrap_err();
        assert!(matches!(error, PruneError::Database(Error::Letter(_))), "{error}");
        assert!(keys(&pool).await.is_empty());
        run(&pool, &format!("DROP TABLE {table}")).await;
        pruner(&pool).run_once().await.unwrap();
    }
}

#[tokio::test]
async fn doctor_reports_nothing_about_dead_letters_if_they_are_not_used() {
    let (_fixture, pool) = table(1).await;
    let without_tables = idem::doctor(&pool).await.unwrap();
    DeadLetters::new(&pool).migrate().await.unwrap();
    assert_eq!(idem::doctor(&pool).await.unwrap(), without_tables);
    assert!(!without_tables.to_string().contains("letter"), "{without_tables}");
}
