//! On each database: the events and metrics of attempts, outages, dead letters and their replays.

use std::io::{self, ErrorKind};
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt;
use idem::failures::Filter;
use idem::{DeadLetters, Policy, Pruner, Received, idempotent};
use sqlx::{Executor, Pool};
use tokio::sync::Notify;

use super::events::{of, set_up};
use super::{Conn, Db};
use crate::settings::in_own_process;
use crate::watch::{Fields, Watch};

#[idempotent(key = "key", consumer = "billing", allow_shared_consumer, attempts = 2)]
async fn bill(#[tx] _: &mut Conn, key: &str, fault: Option<ErrorKind>) -> anyhow::Result<()> {
    match fault {
        None => Ok(()),
        Some(ErrorKind::OutOfMemory) => panic!("the body crashes"),
        Some(kind) => Err(io::Error::new(kind, "secret error").into()),
    }
}

const FAILS: Option<ErrorKind> = Some(ErrorKind::TimedOut);

async fn drop_tables(pool: &Pool<Db>) {
    pool.execute("DROP TABLE idem_attempts; DROP TABLE idem_dead_letters")
        .await
        .unwrap();
}

/// Provokes each event once or more. Every key and every error of the handler contains `secret`.
pub(crate) async fn provoke(watch: &Watch, pool: &Pool<Db>) -> Vec<Fields> {
    let letters = DeadLetters::new(pool);
    let policy = Policy::new().outage_after(2);
    let deliver = async |key: &str, fault, is_redelivered| {
        let received = Received::new("payload").redelivered(is_redelivered).policy(&policy);
        let _ = received.verdict(&Box::pin(bill(received.on(pool), &format!("secret {key}"), fault)).await);
    };
    let worker = DeadLetters::worker(pool).on("billing", async |letter| bill(letter.source(), "secret b", FAILS).await);
    drop_tables(pool).await;
    worker.run_once().await.unwrap_err();
    deliver("a", FAILS, false).await;
    assert_eq!(watch.count("idem_breaker_open", "billing"), 1);
    letters.migrate().await.unwrap();
    // A crash, and then a success.
    AssertUnwindSafe(deliver("a", Some(ErrorKind::OutOfMemory), true))
        .catch_unwind()
        .await
        .unwrap_err();
    deliver("a", None, true).await;
    assert_eq!(watch.count("idem_breaker_open", "billing"), 0);
    // A letter, whose replay fails.
    deliver("b", FAILS, false).await;
    deliver("b", FAILS, true).await;
    letters.replay(&Filter::all()).await.unwrap();
    worker.run_once().await.unwrap();
    // An outage, which is recognised at its second message.
    deliver("c", None, false).await;
    for key in ["d", "e", "d"] {
        deliver(key, FAILS, false).await;
    }
    pool.execute("UPDATE idem_dead_letters SET last_at = 0").await.unwrap();
    Pruner::new(pool)
        .letter_window("billing", Duration::from_hours(1))
        .run_once()
        .await
        .unwrap();
    watch.take("idem")
}

#[tokio::test]
async fn attempts_dead_letters_and_outages_are_logged_and_counted() {
    let (watch, _fixture, pool) = set_up().await;
    let mut events = Box::pin(provoke(&watch, &pool)).await;
    assert!(!format!("{events:?}").contains("payload"));
    events.retain(|event| event["message"] != "delivery failed");
    let lines = events.iter().map(|event| {
        let fields = "level message key kind reason outcome attempts letters".split(' ');
        fields
            .filter_map(|field| event.get(field).cloned())
            .collect::<Vec<_>>()
            .join(", ")
    });
    assert_eq!(
        lines.collect::<Vec<_>>(),
        [
            "WARN, replaying failed, letter",
            "ERROR, failure not recorded, secret a, letter",
            "WARN, outage began",
            "WARN, suspect runs alone, secret a",
            "INFO, outage ended",
            "INFO, attempts changed, secret b, failed, 1",
            "INFO, attempts changed, secret b, failed, 2",
            "ERROR, message given up, secret b, exhausted, 2",
            "WARN, new group of letters",
            "INFO, replay ended, failed",
            "INFO, attempts changed, secret d, failed, 1",
            "WARN, outage began",
            "INFO, attempts changed, secret d, given_back, 0",
            "INFO, pruned, 0, 1",
        ]
    );
    assert!(
        events[7..10]
            .iter()
            .all(|event| event["letter"] == "1" && event["error"] == "secret error")
    );
    assert_eq!(events[7]["group"], events[8]["group"]);
    assert!(events[1..5].iter().all(|event| event["handler"] == "billing"));
    for (name, label, count) in [
        ("idem_attempts_total", "failed", 3),
        ("idem_attempts_total", "given_back", 1),
        ("idem_attempts_total", "alone", 1),
        ("idem_attempts_total", "not_recorded", 1),
        ("idem_verdicts_total", r#""redeliver",reason="outage""#, 2),
        ("idem_verdicts_total", r#""redeliver",reason="undecided""#, 1),
        ("idem_verdicts_total", r#""acknowledge",reason="given_up""#, 1),
        ("idem_letters_stored_total", "exhausted", 1),
        ("idem_letters_new_groups_total", "billing", 1),
        ("idem_letters_kept", "dead", 1),
        ("idem_letters_replays_total", "failed", 1),
        ("idem_pruner_removed_letters_total", "billing", 1),
    ] {
        assert_eq!(watch.count(name, label), count, "{name} {label}");
    }
    assert!(!watch.exporter.render().contains("secret"));
}

#[tokio::test]
async fn missing_tables_and_a_redelivered_dead_letter_each_log_one_event() {
    let (watch, _fixture, pool) = set_up().await;
    let received = Received::new("").redelivered(true).policy(&Policy::new());
    drop_tables(&pool).await;
    // The first also begins an outage.
    bill(received.on(&pool), "a", None).await.unwrap_err();
    drop(watch);
    let watch = Watch::new();
    watch.take("idem");
    watch.failed("letter", bill(received.on(&pool), "a", None).await);
    let letters = DeadLetters::new(&pool);
    letters.migrate().await.unwrap();
    letters.put(of("a"), &received, "refused").await.unwrap();
    watch.take("idem");
    watch.failed("given_up", bill(received.on(&pool), "a", None).await);
}

#[tokio::test]
async fn timing_out_behind_a_message_that_is_retried_in_isolation_logs_one_event() {
    in_own_process(async || {
        let (watch, _fixture, pool) = set_up().await;
        let received = Received::new("").redelivered(true);
        let is_alone = Notify::new();
        let crash = bill(received.on(&pool), "a", Some(ErrorKind::OutOfMemory));
        AssertUnwindSafe(crash).catch_unwind().await.unwrap_err();
        let mut suspect = Box::pin(of("a").attempt(2, received.on(&pool), async |_: &mut Conn| {
            is_alone.notify_one();
            std::future::pending::<anyhow::Result<()>>().await
        }));
        tokio::select! {
            result = &mut suspect => panic!("{result:?}"),
            () = is_alone.notified() => {}
        }
        watch.take("idem");
        drop(watch);
        let watch = Watch::new();
        tokio::time::pause();
        watch.failed("suspended", bill(Received::new("").on(&pool), "b", None).await);
    })
    .await;
}

#[tokio::test]
async fn the_gauge_of_background_loops_falls_to_zero_when_the_replay_worker_is_dropped() {
    let (watch, _fixture, pool) = set_up().await;
    drop_tables(&pool).await;
    let failed = Notify::new();
    let worker = DeadLetters::worker(&pool).on("billing", async |letter| bill(letter.source(), "a", None).await);
    let worker = worker.on_error(|_| failed.notify_one());
    let counts =
        || ["idem_background_loops", "idem_background_failures_total"].map(|name| watch.count(name, "replayer"));
    let mut running = Box::pin(worker.run());
    tokio::select! {
        error = &mut running => panic!("{error}"),
        () = failed.notified() => assert_eq!(counts(), [1, 1]),
    }
    drop(running);
    assert_eq!(counts(), [0, 1]);
}
