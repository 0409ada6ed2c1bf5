//! P16 for the pruner and the replayer: health is false while work waits and nothing moves, and no wait is endless.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use idem::Pruner;
use idem::health::Monitor;
use sqlx::{Database, Executor as _, Pool};

use super::world::*;
use crate::mute::Mute;

/// On a busy machine, healthy work also exceeds this. So tests wait for health, and never assume it.
const TIMEOUT: Duration = Duration::from_millis(200);
const EVERY: Duration = Duration::from_millis(50);

async fn until(what: impl Fn() -> String, mut holds: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let waited = tokio::time::timeout(Duration::from_secs(40), waiting).await;
    waited.unwrap_or_else(|_| panic!("waited for {}", what()));
}

async fn stalls(monitor: &Monitor, words: &str) {
    let says = async || monitor.health().stall.is_some_and(|stall| stall.reason.contains(words));
    until(|| format!("a stall with `{words}`: {monitor:?}"), says).await;
}

async fn recovers(monitor: &Monitor) {
    until(
        || format!("health: {monitor:?}"),
        async || monitor.health().is_healthy(),
    )
    .await;
}

/// Runs the loop until the story is over.
async fn beside<E: std::fmt::Debug>(running: impl Future<Output = E>, story: impl Future<Output = ()>) {
    tokio::select! {
        error = Box::pin(running) => panic!("{error:?}"),
        () = Box::pin(story) => {}
    }
}

fn pruner(pool: &Pool<Db>) -> Pruner<Db> {
    let pruner = Pruner::new(pool).default_window(Duration::from_hours(1));
    pruner.every(EVERY).timeout(TIMEOUT)
}

impl World {
    async fn old_claim(&self) {
        self.run("INSERT INTO processed_messages (consumer, message_id, processed_at) VALUES ('old', 'a', '2001-01-01 00:00:00')").await;
    }

    async fn empties(&self, table: &str) {
        until(|| format!("an empty {table}"), async || self.rows(table).await == 0).await;
    }

    /// A pool of one connection, so that a silent one has to be replaced.
    async fn muted(&self) -> (Mute, Pool<Db>) {
        let mute = Mute::before(&self.fixture.url).await;
        let pool = self.fixture.options(1).connect(&mute.url).await.unwrap();
        (mute, pool)
    }

    /// Takes the pruners' lock, until the connection is dropped.
    async fn lock(&self) -> Conn {
        let mut conn = self.pool.acquire().await.unwrap().detach();
        let lock = match Db::NAME {
            "MySQL" => "DO GET_LOCK(CONCAT('idem.prune.', LEFT(SHA2(DATABASE(), 256), 32)), 60)",
            _ => "SELECT pg_advisory_lock((7236837::bigint << 32) | 'processed_messages'::regclass::oid::bigint)",
        };
        conn.execute(lock).await.unwrap();
        conn
    }
}

#[tokio::test]
async fn p16_the_pruner_is_unhealthy_while_it_is_not_running_or_keeps_failing() {
    let world = World::new().await;
    let pruner = pruner(&world.pool);
    let monitor = pruner.clone().monitor();
    stalls(&monitor, "the pruner is not running").await;
    beside(pruner.run(), async {
        recovers(&monitor).await;
        world.run("ALTER TABLE processed_messages RENAME TO away").await;
        stalls(&monitor, "processed_messages").await;
        let since = monitor.health().stall.unwrap().since;
        assert!(since <= SystemTime::now());
        world.run("ALTER TABLE away RENAME TO processed_messages").await;
        recovers(&monitor).await;
    })
    .await;
    stalls(&monitor, "the pruner is not running").await;
}

#[super::only_on(postgres, mysql)]
#[tokio::test]
async fn p16_the_pruner_replaces_a_connection_that_stops_responding() {
    let world = World::new().await;
    let (mute, pool) = world.muted().await;
    world.old_claim().await;
    mute.at("idem_attempts");
    let once = tokio::time::timeout(Duration::from_secs(40), pruner(&pool).timeout(TIMEOUT * 10).run_once()).await;
    once.unwrap().unwrap();
    assert_eq!((world.rows("processed_messages").await, mute.has_struck()), (0, true));

    world.old_claim().await;
    mute.at("idem_attempts");
    let pruner = pruner(&pool);
    let seen = Arc::new(Mutex::new(Vec::new()));
    let monitor = pruner.monitor();
    let stalls = seen.clone();
    let pruner = pruner.on_error(move |error| {
        stalls
            .lock()
            .unwrap()
            .push((error.is_transient(), monitor.health().stall));
    });
    beside(pruner.run(), async {
        world.empties("processed_messages").await;
        recovers(&pruner.monitor()).await;
    })
    .await;
    let (is_transient, stall) = seen.lock().unwrap().remove(0);
    assert!(is_transient && stall.unwrap().reason.contains("did not respond within 200ms"));
}

#[tokio::test]
async fn p16_a_pruning_batch_that_exceeds_the_timeout_succeeds_on_a_later_try() {
    let slow = match Db::NAME {
        "MySQL" => "CREATE TRIGGER slow BEFORE DELETE ON processed_messages FOR EACH ROW DO SLEEP(0.5)",
        "PostgreSQL" => {
            "CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(0.5); RETURN OLD; END'; \
             CREATE TRIGGER slow BEFORE DELETE ON processed_messages FOR EACH ROW EXECUTE FUNCTION slow()"
        }
        _ => return,
    };
    let world = World::new().await;
    world.old_claim().await;
    world.run(slow).await;
    beside(pruner(&world.pool).run(), world.empties("processed_messages")).await;
}

#[super::only_on(postgres, mysql)]
#[tokio::test]
async fn p16_a_pruner_waiting_for_another_pruners_lock_is_healthy_until_its_timeout() {
    let world = World::new().await;
    world.old_claim().await;
    let lock = world.lock().await;
    let pruner = pruner(&world.pool);
    beside(pruner.run(), stalls(&pruner.monitor(), "has held the pruners' lock")).await;

    let pruner = pruner.timeout(Duration::from_mins(1));
    let pruner = pruner.on_error(|error| panic!("{error}"));
    beside(pruner.run(), async {
        tokio::time::sleep(TIMEOUT * 3).await;
        assert_eq!(pruner.monitor().health().stall, None);
        drop(lock);
        world.empties("processed_messages").await;
    })
    .await;
}

#[tokio::test]
async fn p16_a_closed_pool_ends_a_replay_that_hangs() {
    let world = World::new().await;
    world.bury("m1").await;
    world.mark().await;
    let pool = world.fixture.pool(1).await;
    let has_begun = tokio::sync::Notify::new();
    let worker = DeadLetters::worker(&pool).timeout(Duration::from_hours(1));
    let worker = worker.on("billing", async |letter| {
        let _claim = idem::claim(letter.source(), "billing", "m1").await?;
        has_begun.notify_one();
        std::future::pending::<anyhow::Result<()>>().await
    });
    let close = async {
        has_begun.notified().await;
        drop(pool.close());
        tokio::time::pause();
        let began = tokio::time::Instant::now();
        tokio::time::sleep(Duration::from_secs(11)).await;
        began
    };
    let running = async { (Box::pin(worker.run()).await, tokio::time::Instant::now()) };
    let ((error, ended), began) = tokio::join!(running, close);
    tokio::time::resume();
    assert!(
        ended - began <= Duration::from_secs(11),
        "{error} after {:?}",
        ended - began
    );
    assert_eq!(world.only_letter().await.state, State::Replay);
}

/// It is healthy while another replayer holds the lease.
#[tokio::test]
async fn p16_the_replayer_is_unhealthy_during_an_outage_or_database_errors() {
    let world = World::new().await;
    world.bury("m1").await;
    world.mark().await;
    let is_down = AtomicBool::new(true);
    let worker = DeadLetters::worker(&world.pool).every(EVERY).timeout(TIMEOUT);
    let worker = worker.on("billing", async |letter| {
        let then = if is_down.load(Relaxed) { "outage" } else { "succeed" };
        bill(letter.source(), text(&letter), then).await
    });
    let monitor = worker.monitor();
    beside(worker.run(), async {
        stalls(&monitor, "of `billing` is still marked for replay: the provider is down").await;
        world
            .run("UPDATE idem_leases SET owner = 1, token = token + 1, ends_at = 99999999999999")
            .await;
        recovers(&monitor).await;
        world.run("ALTER TABLE idem_dead_letters RENAME TO away").await;
        stalls(&monitor, "dead letters").await;
        is_down.store(false, Relaxed);
        world
            .run("ALTER TABLE away RENAME TO idem_dead_letters; UPDATE idem_leases SET ends_at = 0")
            .await;
        world.empties("idem_dead_letters").await;
        recovers(&monitor).await;
    })
    .await;
}

#[tokio::test]
async fn p16_a_hanging_replay_is_reported_without_blocking_other_replays() {
    let world = World::new().await;
    world.bury("m1").await;
    let id = world.only_letter().await.id;
    world.bury("m2").await;
    world.mark().await;
    // The stall of a slow statement can hide that of one replay, so `m1` hangs until it has been named.
    let is_named = AtomicBool::new(false);
    let worker = DeadLetters::worker(&world.pool).every(EVERY).timeout(TIMEOUT);
    let worker = worker.lease(TIMEOUT).on("billing", async |letter| {
        if text(&letter) == "m1" && (!is_named.load(Relaxed) || world.effects().await.is_empty()) {
            std::future::pending::<()>().await;
        }
        bill(letter.source(), text(&letter), "succeed").await
    });
    beside(worker.run(), async {
        stalls(
            &worker.monitor(),
            &format!("the replay of letter {id} of `billing` has not ended"),
        )
        .await;
        is_named.store(true, Relaxed);
        world.empties("idem_dead_letters").await;
        recovers(&worker.monitor()).await;
    })
    .await;
    assert_eq!(world.effects().await, ["m1", "m2"]);
}

#[super::only_on(postgres, mysql)]
#[tokio::test]
async fn p16_the_replayer_replaces_a_connection_that_stops_responding() {
    let world = World::new().await;
    let (mute, pool) = world.muted().await;
    world.bury("m1").await;
    world.mark().await;
    mute.at("DELETE FROM idem_dead_letters");
    let worker = DeadLetters::worker(&pool).every(EVERY).timeout(TIMEOUT).lease(TIMEOUT);
    let worker = worker.on("billing", async |letter| {
        bill(letter.source(), text(&letter), "succeed").await
    });
    let monitor = worker.monitor();
    let has_stalled = AtomicBool::new(false);
    let worker = worker.on_error(|_| has_stalled.store(!monitor.health().is_healthy(), Relaxed));
    beside(worker.run(), world.empties("idem_dead_letters")).await;
    assert!(mute.has_struck() && has_stalled.load(Relaxed));
    assert_eq!(world.effects().await, ["m1"]);
}

#[tokio::test]
async fn p16_the_replayer_stays_healthy_while_a_dead_letter_waits_for_an_earlier_version() {
    #[idempotent(key = "id", consumer = "turns", version = "version", gapless)]
    async fn apply(#[tx] tx: &mut Conn, id: &str, version: i64) -> anyhow::Result<()> {
        act(tx, id, "succeed").await
    }
    let world = World::new().await;
    let put = world
        .letters
        .put_without_key("turns", &world.received(""), "early")
        .await;
    assert!(matches!(put, Ok(Put::Stored(_))));
    world.mark().await;
    let worker = DeadLetters::worker(&world.pool).every(EVERY);
    let worker = worker.on("turns", async |letter| apply(letter.source(), "a", 2).await);
    let monitor = worker.monitor();
    beside(worker.run(), async {
        until(
            || format!("a wait: {monitor:?}"),
            async || monitor.health().wait.is_some(),
        )
        .await;
        assert!(monitor.health().is_healthy());
        assert!(apply(&world.pool, "a", 1).await.unwrap().is_processed());
        until(
            || format!("no wait: {monitor:?}"),
            async || monitor.health().wait.is_none(),
        )
        .await;
    })
    .await;
    assert_eq!(world.rows("idem_dead_letters").await, 0);
}
