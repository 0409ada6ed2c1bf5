//! On each database: a failure makes exactly one event, and observing costs no statement.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt;
use idem::delivery::Claim;
use idem::{Batch, Claimed, Delivery, Error, InFlight, Isolation, idempotent};
use idem_tests::{Fixture, Proxy};
use sqlx::{Connection, Executor, Pool};
use tracing::{Instrument, Level};

use super::{Conn, Db, WIRE};
use crate::watch::{LEVEL, Watch};

pub(crate) async fn set_up() -> (Watch, Fixture<Db>, Pool<Db>) {
    let watch = Watch::new();
    let fixture = Fixture::<Db>::new().await;
    let pool = fixture.pool(3).await;
    idem::migrate(&pool).await.unwrap();
    (watch, fixture, pool)
}

#[derive(Clone, Copy)]
pub(crate) enum Body {
    /// Runs a statement, and ignores its error.
    Runs(&'static str),
    Fails,
    Panics,
}

pub(crate) const WORKS: Body = Body::Runs("SELECT 'body'");

#[idempotent(key = "key", consumer = "billing", allow_shared_consumer)]
pub(crate) async fn handler(#[tx] tx: &mut Conn, key: &str, body: Body) -> anyhow::Result<()> {
    match body {
        Body::Runs(sql) => drop(tx.execute(sql).await),
        Body::Fails => anyhow::bail!("refused"),
        Body::Panics => panic!("the body panics"),
    }
    Ok(())
}

#[idempotent(key = "key", consumer = "billing", allow_shared_consumer, each = "key in keys")]
async fn each(#[tx] _: &mut Conn, keys: Vec<&str>) -> anyhow::Result<()> {
    drop(keys);
    Ok(())
}

#[idempotent(key = "key", consumer = "billing", allow_shared_consumer, replay)]
async fn replays(#[tx] _: &mut Conn, key: &str, value: f64) -> anyhow::Result<f64> {
    Ok(value)
}

pub(crate) fn of(key: &str) -> Delivery<'static> {
    Delivery::of("billing", key)
}

pub(crate) async fn fresh(pool: &Pool<Db>, delivery: Delivery<'_>) -> Claim<'static, Db> {
    match delivery.claim(pool).await.unwrap() {
        Claimed::Fresh(claim) => claim,
        _ => panic!("the message is new"),
    }
}

#[tokio::test]
async fn an_invalid_message_logs_one_event() {
    let (watch, _fixture, pool) = set_up().await;
    let body = async |_: &mut Conn| Ok::<_, Error>(());
    watch.failed("invalid_key", handler(&pool, "", WORKS).await);
    watch.failed("invalid_key", each(&pool, vec!["a", ""]).await);
    watch.failed("invalid_key", idem::claim(&pool, "billing", "").await);
    watch.failed("invalid_key", idem::once(&pool, "billing", "", body).await);
    watch.failed("invalid_key", of("").once(&pool, body).await);
    let mut batch = Batch::of("billing");
    batch.push("");
    watch.failed("invalid_key", batch.claim(&pool).await);
    watch.failed("invalid_version", of("a").version(u64::MAX).claim(&pool).await);
    watch.failed("invalid_time", of("a").time("never").claim(&pool).await);
    watch.failed("combination", of("a").from_plain().claim(&pool).await);
    assert!(idem::claim(&pool, "two words", "a").await.is_err());
    assert!(!watch.failure("invalid_consumer", Some(false)).contains_key("consumer"));
    assert_eq!(watch.count("idem_deliveries_total", "failed"), 10);
}

#[tokio::test]
async fn a_failed_claim_logs_one_event() {
    let (watch, _fixture, pool) = set_up().await;
    let first = fresh(&pool, of("a").fingerprint(1)).await;
    watch.failed("in_flight", of("a").in_flight(InFlight::Fail).claim(&pool).await);
    first.commit().await.unwrap();
    let event = watch.failed("mismatch", of("a").fingerprint(2).claim(&pool).await);
    assert_eq!([&event["key"], &event["span.key"]], ["a", "a"]);
    let unknown = "UPDATE processed_messages SET fingerprint = substr(fingerprint, 1, 30)";
    pool.execute(unknown).await.unwrap();
    watch.failed("unknown_fingerprint", of("a").fingerprint(1).claim(&pool).await);
    watch.failed("out_of_turn", of("b").version(3).gapless_from(1).claim(&pool).await);
    // SQLite has no isolation levels.
    if WIRE.is_some() {
        let mut outer = pool.begin().await.unwrap();
        watch.failed(
            "isolation",
            of("c").isolation(Isolation::Serializable).claim(&mut outer).await,
        );
        outer.rollback().await.unwrap();
    }
    pool.execute("DROP TABLE processed_messages").await.unwrap();
    watch.failed("schema", handler(&pool, "d", WORKS).await);
    pool.close().await;
    watch.failed("database", handler(&pool, "d", WORKS).await);

    idem::batch(vec!["e", "f", "g"], |keys| each(&pool, keys)).await;
    let events = watch.take("idem");
    let kinds: Vec<_> = events.iter().map(|event| &event["kind"]).collect();
    assert_eq!(kinds, ["database", "not_tried", "not_tried"]);
}

#[tokio::test]
async fn a_failing_handler_logs_one_event() {
    let (watch, _fixture, pool) = set_up().await;
    // One connection, so that no delivery waits for the rollback of the one before.
    let conn = &mut pool.acquire().await.unwrap().detach();
    handler(&mut *conn, "a", Body::Fails).await.unwrap_err();
    assert_eq!(watch.failure("body", Some(false))["span.outcome"], "failed");
    let body = async |_: &mut Conn| Err::<(), _>(sqlx::Error::RowNotFound);
    of("b").once(&mut *conn, body).await.unwrap_err();
    watch.failure("body", None);
    drop(of("c").claim(&mut *conn).await.unwrap());
    assert_eq!(watch.failure("cancelled", Some(true))["span.outcome"], "cancelled");
    AssertUnwindSafe(handler(conn, "d", Body::Panics))
        .catch_unwind()
        .await
        .unwrap_err();
    assert_eq!(watch.failure("panicked", None)["span.outcome"], "panicked");
    assert_eq!(watch.count("idem_phase_duration_seconds_count", "body"), 4);
    assert_eq!(watch.count("idem_phase_duration_seconds_count", "commit"), 0);
    assert_eq!(
        watch.count("messaging_process_duration_seconds_count", r#"error_type="body""#),
        2
    );
}

#[tokio::test]
async fn a_failed_commit_logs_one_event() {
    let (watch, fixture, pool) = set_up().await;
    watch.failed("transaction_lost", handler(&pool, "a", Body::Runs("ROLLBACK")).await);
    let mut claim = fresh(&pool, of("b")).await;
    claim.execute("ROLLBACK").await.unwrap();
    watch.failed("transaction_lost", claim.commit().await);
    watch.failed("invalid_value", replays(&pool, "c", f64::NAN).await);
    watch.failed(
        "invalid_value",
        fresh(&pool, of("d")).await.commit_with(&f64::NAN).await,
    );
    // SQLite has no connection to lose.
    if let Some(wire) = WIRE {
        let proxy = Proxy::start(wire, &fixture.url, Duration::ZERO).await;
        let pool = fixture.options(1).connect(&proxy.url(&fixture.url)).await.unwrap();
        let claim = fresh(&pool, of("e")).await;
        proxy.cut_answer_to("COMMIT");
        watch.failed("commit_unknown", claim.commit().await);
    }
    assert_eq!(watch.count("idem_deliveries_total", "processed"), 0);
}

#[tokio::test]
async fn an_unreadable_stored_result_logs_one_event() {
    let (watch, _fixture, pool) = set_up().await;
    fresh(&pool, of("a")).await.commit_with(&true).await.unwrap();
    watch.failed("invalid_value", replays(&pool, "a", 1.0).await);
    let body = async |_: &mut Conn| Ok::<_, Error>(1.0);
    watch.failed("invalid_value", of("a").replay(&pool, body).await);
    assert_eq!(watch.count("idem_deliveries_total", "replayed"), 0);
}

#[tokio::test]
async fn a_failure_of_the_callers_transaction_logs_one_event() {
    let (watch, _fixture, pool) = set_up().await;
    let mut outer = idem::begin(&pool).await.unwrap();
    idem::begin(&mut outer).await.unwrap_err();
    watch.failure("outer_transaction", Some(true));
    outer.execute("ROLLBACK").await.unwrap();
    outer.commit().await.unwrap_err();
    watch.failure("outer_transaction", Some(true));
    let mut outer = pool.begin().await.unwrap();
    idem::commit(outer.begin().await.unwrap()).await.unwrap_err();
    watch.failure("outer_transaction", Some(true));
}

/// The delivery's span is the parent of each statement.
#[tokio::test]
async fn tracing_and_metrics_add_no_sql_statement_to_a_delivery() {
    let (watch, fixture, pool) = set_up().await;
    pool.close().await;
    let proxy = match WIRE {
        Some(wire) => Some(Proxy::start(wire, &fixture.url, Duration::ZERO).await),
        None => None,
    };
    let url = proxy
        .as_ref()
        .map_or(fixture.url.clone(), |proxy| proxy.url(&fixture.url));
    let mut conn = Conn::connect(&url).await.unwrap();
    let mut deliver = async |key| {
        for body in [Body::Fails, WORKS, WORKS] {
            let _ = handler(&mut conn, key, body)
                .instrument(tracing::info_span!("test"))
                .await;
        }
        // SQLite's thread has logged everything once it answers.
        conn.ping().await.unwrap();
        (watch.take("sqlx::query"), proxy.as_ref().map(|proxy| proxy.take().0))
    };
    let off = metrics::set_default_local_recorder(&metrics::NoopRecorder);
    LEVEL.set(Level::ERROR);
    deliver("prepares the statements").await;
    let (unobserved, trips) = deliver("a").await;
    drop(off);
    LEVEL.set(Level::TRACE);
    let (observed, observed_trips) = deliver("b").await;
    assert_eq!((observed.len(), observed_trips), (unobserved.len(), trips));
    assert_eq!(watch.count("idem_deliveries_total", ""), 3);
    for (phase, count) in [("claim", 3), ("body", 2), ("commit", 1)] {
        assert_eq!(
            watch.count("idem_phase_duration_seconds_count", phase),
            count,
            "{phase}"
        );
    }
    for sql in ["processed_messages", "'body'"] {
        assert!(format!("{observed:?}").contains(sql), "{observed:?}");
    }
    for statement in observed {
        assert_eq!(
            statement.get("span.key").map(String::as_str),
            Some("b"),
            "{statement:?}"
        );
    }
}
