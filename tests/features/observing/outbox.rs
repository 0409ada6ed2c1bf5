//! On each database: the events and metrics of publishing and relaying.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use idem::outbox::{Filter, Outgoing, PublishError, Publisher};
use idem::{Event, Outbox, Tx, idempotent};
use idem_tests::Picky;
use sqlx::{Executor as _, Pool};
use tokio::sync::Notify;

use super::Db;
use super::events::set_up;
use crate::watch::{Fields, Watch};

#[idempotent(key = "key", consumer = "billing", allow_shared_consumer)]
async fn ship(tx: &mut Tx<'_, Db>, key: &str, name: &str) -> anyhow::Result<()> {
    tx.publish(Event::new(name, "secret payload").key(key))?;
    Ok(())
}

/// Is unavailable at first.
#[derive(Default)]
struct Starting(AtomicBool);

impl Publisher for Starting {
    async fn publish(&self, _: &Outgoing) -> Result<(), PublishError> {
        let is_up = self.0.swap(true, Ordering::Relaxed);
        if is_up {
            Ok(())
        } else {
            Err(PublishError::unavailable("secret host"))
        }
    }
}

/// An event is refused twice, and confirmed after an outage. Then one of the relay's tables is missing.
pub(crate) async fn provoke(watch: &Watch, pool: &Pool<Db>) -> Vec<Fields> {
    let outbox = Outbox::new(pool);
    outbox.migrate().await.unwrap();
    assert!(ship(pool, "secret key", "shipped").await.unwrap().is_processed());
    let hour = Duration::from_hours(1);
    let picky = outbox.relay(Picky::refusing("shipped")).attempts(2).backoff(hour, hour);
    for _ in 0..2 {
        pool.execute("UPDATE idem_outbox_blocks SET due_at = 0").await.unwrap();
        picky.flush().await.unwrap();
    }
    outbox.retry(&Filter::all()).await.unwrap();
    assert_eq!(outbox.relay(Starting::default()).flush().await.unwrap(), 1);

    pool.execute("DROP TABLE idem_leases").await.unwrap();
    let failed = Arc::new(Notify::new());
    let complain = Arc::clone(&failed);
    let relay = picky.without_notifications().on_error(move |_| complain.notify_one());
    tokio::select! {
        result = relay.run(std::future::pending()) => panic!("{result:?}"),
        () = failed.notified() => {}
    }
    outbox.migrate().await.unwrap();
    watch.take("idem")
}

#[tokio::test]
async fn each_kind_of_relay_failure_logs_one_event() {
    let (watch, _fixture, pool) = set_up().await;
    let [refused, dead, outage, failed] = Box::pin(provoke(&watch, &pool)).await.try_into().unwrap();
    for (event, level, message, error) in [
        (&refused, "WARN", "event refused", "no route"),
        (&dead, "ERROR", "event given up", "no route"),
        (&outage, "WARN", "relaying failed", "secret host"),
        (&failed, "WARN", "relaying failed", "the tables of the outbox"),
    ] {
        assert_eq!([&event["level"], &event["message"]], [level, message]);
        assert!(event["error"].contains(error), "{event:?}");
    }
    assert_eq!(
        [&refused["attempts"], &dead["attempts"], &dead["topic"]],
        ["1", "2", "shipped"]
    );
    assert_eq!((&refused["id"], dead["id"].len()), (&dead["id"], 36));
    for outcome in ["refused", "given_up", "unavailable", "confirmed"] {
        assert_eq!(watch.count("idem_outbox_sends_total", outcome), 1, "{outcome}");
    }
    assert_eq!(watch.count("idem_outbox_age_seconds_count", ""), 1);
    assert_eq!(watch.count("idem_background_failures_total", "relay"), 1);
}

#[tokio::test]
async fn a_delivery_that_cannot_publish_logs_one_event() {
    let (watch, _fixture, pool) = set_up().await;
    let error = ship(&pool, "a", "").await.unwrap_err();
    assert!(matches!(error.downcast_ref(), Some(idem::Error::InvalidEvent(_))));
    watch.failure("body", Some(false));
    let event = watch.failed("database", ship(&pool, "a", "shipped").await);
    assert!(event["error"].contains("`Outbox::migrate`"), "{event:?}");
    assert_eq!(event["transient"], "true");
}
