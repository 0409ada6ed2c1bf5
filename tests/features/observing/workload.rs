//! A round of deliveries with known numbers. The consumer `billing` has every trouble, and `mail` has none. Only
//! `shipping` counts attempts.

use std::io::{self, ErrorKind};
use std::time::{Duration, Instant, UNIX_EPOCH};

use idem::effects::{Effect, Provider};
use idem::failures::{Filter, Put, Rule};
use idem::{DeadLetters, Delivery, Event, InFlight, Outbox, Policy, Pruner, Received, Tx, idempotent};
use idem_tests::Picky;
use sqlx::postgres::PgPoolOptions;
use sqlx::{AssertSqlSafe, Executor, PgConnection, PgPool, Postgres};
use tokio::sync::mpsc;

use crate::postgres::events::{Body, WORKS, fresh, handler, of};

/// For `mail`, a claim takes at least 10 ms and a commit 30 ms. One old claim cannot be removed.
pub(crate) const TABLES: &str = "
    CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(TG_ARGV[0]::float); RETURN NEW; END';
    CREATE TRIGGER slow_claim AFTER INSERT ON processed_messages
      FOR EACH ROW WHEN (NEW.consumer = 'mail') EXECUTE FUNCTION slow(0.01);
    CREATE CONSTRAINT TRIGGER slow_commit AFTER INSERT ON processed_messages INITIALLY DEFERRED
      FOR EACH ROW WHEN (NEW.consumer = 'mail') EXECUTE FUNCTION slow(0.03);
    CREATE TABLE invoices (consumer text, id text, FOREIGN KEY (consumer, id) REFERENCES processed_messages);
    INSERT INTO processed_messages (consumer, message_id, processed_at) VALUES ('old', 'kept', '2001-01-01');
    INSERT INTO invoices VALUES ('old', 'kept')";

const CONFLICT: &str = "DO 'BEGIN RAISE serialization_failure; END'";

/// The least and the most that a measurement can be, in seconds. Both hold however slow the machine is.
pub(crate) type Bounds = [f64; 2];

pub(crate) struct Round {
    pub(crate) claim: Bounds,
    pub(crate) body: Bounds,
    pub(crate) commit: Bounds,
    pub(crate) in_flight: Bounds,
    /// As Unix time.
    pub(crate) pruned: Bounds,
}

#[idempotent(key = "key", consumer = "billing", allow_shared_consumer, each = "key in keys")]
async fn each(_: &mut PgConnection, keys: Vec<String>) -> anyhow::Result<()> {
    drop(keys);
    Ok(())
}

#[idempotent(key = "key", consumer = "billing", allow_shared_consumer, retries = 5)]
async fn loses_twice(tx: &mut Tx<'_, Postgres>, key: &str) -> anyhow::Result<()> {
    if tx.attempt() <= 2 {
        sqlx::raw_sql(CONFLICT).execute(&mut **tx).await?;
    }
    Ok(())
}

#[idempotent(key = "key", consumer = "shipping", attempts = 1, letter_retain = "1d")]
async fn ship(_: &mut PgConnection, key: &str, result: io::Result<()>) -> anyhow::Result<()> {
    Ok(result?)
}

/// `shipping` gets three letters in two new groups: one stays, one is replayed and one expires. Then an outage begins.
async fn give_up(pool: &PgPool, number: u64) {
    let letters = DeadLetters::new(pool);
    let policy =
        Policy::new().on(|error: &io::Error| (error.kind() == ErrorKind::ConnectionRefused).then_some(Rule::Outage));
    let received = Received::new(number.to_string()).policy(&policy);
    let error = ["north", "south", "east", "west", "home"][usize::try_from(number).unwrap()];
    for kind in [ErrorKind::TimedOut, ErrorKind::ConnectionRefused] {
        let result = ship(
            received.on(pool),
            &format!("{kind} {number}"),
            Err(io::Error::new(kind, error)),
        )
        .await;
        let _ = received.verdict(&result);
    }
    letters.put_without_key("shipping", &received, "garbled").await.unwrap();
    pool.execute("UPDATE idem_dead_letters SET last_at = 0 WHERE message_id IS NULL")
        .await
        .unwrap();
    let put = letters
        .put(Delivery::of("shipping", number.to_string()), &received, "garbled")
        .await;
    let Ok(Put::Stored(id)) = put else { panic!("{put:?}") };
    letters.replay(&Filter::all().ids([id])).await.unwrap();
    let worker = DeadLetters::worker(pool).on("shipping", async |letter| {
        ship(letter.source(), &letter.json::<u64>()?.to_string(), Ok(())).await
    });
    assert_eq!(worker.run_once().await.unwrap().done, 1);
}

/// `mail` makes one call, which succeeds.
async fn call_a_provider(pool: &PgPool, number: u64) {
    assert!(idem::effects::set_namespace("test"));
    let effect = Effect::new("send", Provider::once(), &(), async |_| anyhow::Ok(()));
    let delivery = Delivery::of("mail", format!("call {number}"));
    delivery.effect(pool, effect).await.unwrap().unwrap();
}

/// Of four events, two are confirmed, one is refused, and one is too old. All have waited for ten minutes or more.
async fn relay_events(pool: &PgPool) {
    let outbox = Outbox::new(pool);
    outbox.migrate().await.unwrap();
    let mut transaction = pool.begin().await.unwrap();
    for name in ["placed", "paid", "unroutable", "ancient"] {
        idem::publish(&mut transaction, Event::new(name, &())).await.unwrap();
    }
    let age = "UPDATE outbox SET published_at = published_at - CASE type WHEN 'ancient' THEN 1e9 ELSE 6e5 END \
        WHERE position NOT IN (SELECT position FROM idem_outbox_blocks)";
    transaction.execute(age).await.unwrap();
    transaction.commit().await.unwrap();
    let hour = Duration::from_hours(1);
    let relay = outbox.relay(Picky::refusing("unroutable")).backoff(hour, hour);
    // A relay measures the table when it starts.
    for confirmed in [2, 0] {
        assert_eq!(relay.flush().await.unwrap(), confirmed);
    }
}

/// A pruner's loop fails once, and is dropped.
async fn stop_a_loop(pool: &PgPool) {
    let (fail, mut failed) = mpsc::unbounded_channel();
    let pruner = Pruner::new(pool)
        .default_window(Duration::ZERO)
        .on_error(move |_| fail.send(()).unwrap());
    tokio::select! {
        error = pruner.run() => panic!("{error}"),
        _ = failed.recv() => {}
    }
}

/// A replayer's loop whose database does not exist. It counts as stalled for as long as the result is kept.
pub(crate) async fn stall_a_loop(pool: &PgPool, is_stalled: impl Fn() -> bool) -> impl Sized {
    let lost = PgPoolOptions::new().connect_lazy_with((*pool.connect_options()).clone().database("idem_nowhere"));
    let mut running = Box::pin(async move {
        let worker = DeadLetters::worker(&lost).timeout(Duration::ZERO);
        worker.on("shipping", async |_| anyhow::Ok(())).run().await
    });
    let stalls = async {
        while !is_stalled() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        error = &mut running => panic!("{error}"),
        stalled = tokio::time::timeout(Duration::from_mins(1), stalls) => stalled.unwrap(),
    }
    running
}

/// `billing` gets 16 deliveries: 5 are processed, 5 are duplicates, 1 is replayed and 5 fail.
pub(crate) async fn round(pool: &PgPool, number: u64) -> Round {
    let key = |name: &str| format!("{name}{number}");
    for body in [Body::Fails, WORKS, WORKS] {
        let _ = handler(pool, &key("a"), body).await;
    }
    handler(pool, "", WORKS).await.unwrap_err();
    let _ = each(pool, ["a", "b", "b", "c"].map(key).to_vec()).await.unwrap();
    let _ = each(pool, ["b", "c"].map(key).to_vec()).await.unwrap();
    let _ = loses_twice(pool, &key("d")).await.unwrap();
    idem::retry(1, || pool.execute(CONFLICT)).await.unwrap_err();

    let first = fresh(pool, of(&key("e"))).await;
    let second = of(&key("e")).in_flight(InFlight::Within(Duration::from_millis(50)));
    let started = Instant::now();
    assert!(second.claim(pool).await.is_err());
    let in_flight = [0.05, started.elapsed().as_secs_f64()];
    first.commit_with(&true).await.unwrap();
    drop(of(&key("e")).replaying().claim(pool).await.unwrap());

    let started = Instant::now();
    let claim = fresh(pool, Delivery::of("mail", number)).await;
    let claimed = started.elapsed().as_secs_f64();
    tokio::time::sleep(Duration::from_millis(90)).await;
    let worked = started.elapsed().as_secs_f64();
    claim.commit().await.unwrap();
    let committed = started.elapsed().as_secs_f64();

    Box::pin(give_up(pool, number)).await;
    stop_a_loop(pool).await;
    call_a_provider(pool, number).await;
    Box::pin(relay_events(pool)).await;

    let old = format!(
        "INSERT INTO processed_messages (consumer, message_id, processed_at) \
         SELECT 'old', '{number} ' || n, '2001-01-01' FROM generate_series(1, 12) n"
    );
    pool.execute(AssertSqlSafe(old)).await.unwrap();
    let now = || UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
    let before = now();
    let pruner = Pruner::new(pool).window("old", Duration::from_hours(24));
    assert_eq!(pruner.pause(Duration::ZERO).run_once().await.unwrap().claims, 12);
    Round {
        claim: [0.01, claimed],
        body: [worked - claimed, committed - 0.04],
        commit: [0.03, committed - worked],
        in_flight,
        pruned: [before, now()],
    }
}
