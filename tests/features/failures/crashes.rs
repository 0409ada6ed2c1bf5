//! Processes that die.

use std::io::{BufRead as _, BufReader};
use std::panic::AssertUnwindSafe;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use futures_util::FutureExt as _;
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id, Limit, Message};

use super::world::*;

/// Runs a process until it ends, or kills it once a body hangs. Removes the messages that it acknowledged, and returns
/// whether it survived.
fn consume(world: &World, mode: &str, queue: &mut Vec<String>) -> bool {
    let mut command = Command::new(env!("CARGO_BIN_EXE_consume"));
    let mut child = command
        .args([&world.fixture.url, mode])
        .args(&*queue)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    for line in BufReader::new(child.stdout.take().unwrap()).lines() {
        match line.unwrap().split_once(' ').unwrap() {
            ("hangs", _) => child.kill().unwrap(),
            ("done" | "given_up", id) => queue.retain(|message| !message.starts_with(&format!("{id}="))),
            _ => {}
        }
    }
    child.wait().unwrap().success()
}

#[tokio::test(flavor = "multi_thread")]
async fn p15_only_the_message_that_crashes_the_process_is_dead_lettered_among_concurrent_messages() {
    for way in ["", "-workers", "-groups", "-batch"] {
        abort_one_of_32(way).await;
    }
}

async fn abort_one_of_32(way: &str) {
    let world = World::new().await;
    let mut queue: Vec<String> = (0..32)
        .map(|id| format!("m{id}={}", if id == 3 { "abort" } else { "succeed" }))
        .collect();
    assert!(!consume(&world, &format!("first{way}"), &mut queue));
    let mut crashes = 1;
    while !queue.is_empty() {
        crashes += u32::from(!consume(&world, &format!("again{way}"), &mut queue));
        assert!(crashes <= 5, "{way}: two in company, and three alone");
    }
    let letter = world.only_letter().await;
    assert_eq!((letter.key.as_deref(), letter.attempts, crashes), (Some("m3"), 3, 5));
    assert_eq!(
        text(&world.letters.show(letter.id).await.unwrap().unwrap().received),
        "m3"
    );
    let mut effects = world.effects().await;
    effects.dedup();
    assert_eq!((effects.len(), world.rows("effects").await), (31, 31));
}

#[tokio::test]
async fn concurrent_redeliveries_take_effect_once_and_leave_no_attempt_rows() {
    let world = World::new().await;
    let workers = idem::delivery::Workers::new(&world.pool, 4);
    let deliveries = (0..150).map(async |number| {
        let id = format!("m{}", number % 140);
        let received = world.received("").redelivered(true);
        bill(received.on(workers.clone()), &id, "succeed").await.unwrap()
    });
    let outcomes = futures_util::future::join_all(deliveries).await;
    assert_eq!(outcomes.iter().filter(|outcome| outcome.is_processed()).count(), 140);
    assert_eq!(world.rows("effects").await, 140);
    // A task deletes the last rows.
    idem_tests::consuming::until("no counts", async || world.counts().await.is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn killing_the_process_repeatedly_during_slow_handlers_creates_no_dead_letter() {
    // Like the other handlers of this consumer, with the limit that six kills cannot reach, whichever they hit.
    #[idempotent(key = "id", consumer = "billing", allow_shared_consumer, attempts = 5)]
    async fn patient(#[tx] tx: &mut Conn, id: &str) -> anyhow::Result<()> {
        act(tx, id, "succeed").await
    }
    let world = World::by_itself().await;
    let mut queue: Vec<String> = (0..8).map(|id| format!("m{id}=hang")).collect();
    for mode in ["first", "again", "again", "again", "again", "again"] {
        assert!(!consume(&world, mode, &mut queue));
    }
    let crashes: i64 = world.counts().await.iter().map(|(_, crashes)| crashes).sum();
    assert!(
        crashes <= 4,
        "a kill counts against one message at most, and the first two against none: {crashes}"
    );
    for id in 0..8 {
        let outcome = patient(world.received("").redelivered(true).on(&world.pool), &format!("m{id}")).await;
        assert!(outcome.unwrap().is_processed());
    }
    assert_eq!((world.list().await, world.counts().await), (vec![], vec![]));
}

/// The first such crash goes uncounted.
#[tokio::test(flavor = "multi_thread")]
async fn a_message_whose_failure_always_crashes_the_process_is_eventually_dead_lettered() {
    let world = World::new().await;
    let mut queue = vec!["m1=fail".to_owned()];
    assert!(!consume(&world, "first", &mut queue));
    assert_eq!(world.counts().await, []);
    assert_eq!(world.redeliver("m1", "fail").await, Reason::Failed);
    for crashes in 0..=3 {
        assert!(!consume(&world, "again", &mut queue));
        assert_eq!(world.counts().await, [(1, crashes)]);
    }
    assert!(consume(&world, "again", &mut queue) && queue.is_empty());
    assert_eq!(world.only_letter().await.attempts, 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_during_a_replay_keeps_the_dead_letter_and_counts_as_an_attempt() {
    let world = World::new().await;
    world.bury("m1").await;
    world.mark().await;
    for (attempts, then) in [(2, "m1=hang"), (3, "m1=abort"), (4, "m1=abort")] {
        assert!(!consume(&world, "replay", &mut vec![then.to_owned()]));
        let letter = world.only_letter().await;
        assert_eq!((letter.attempts, letter.state), (attempts, State::Replay));
        assert_eq!(world.deliver("m1", "panic").await, Reason::GivenUp);
    }
    assert!(
        consume(&world, "replay", &mut vec!["m1=abort".to_owned()]),
        "it does not crash forever"
    );
    assert_eq!(world.only_letter().await.state, State::Dead);
    world.mark().await;
    assert_eq!(world.replay("succeed").await, [1, 0, 0]);
    assert_eq!(world.effects().await, ["m1"]);
}

#[tokio::test]
async fn p6_a_handler_panic_propagates_to_the_caller_and_counts_as_a_crash() {
    let world = World::by_itself().await;
    for _ in 0..4 {
        assert!(
            AssertUnwindSafe(world.redeliver("m1", "panic"))
                .catch_unwind()
                .await
                .is_err()
        );
    }
    assert_eq!(world.redeliver("m1", "panic").await, Reason::GivenUp);
}

#[tokio::test]
async fn p16_eighty_panicking_messages_are_dead_lettered_and_not_taken_for_an_outage() {
    let world = World::by_itself().await;
    let broker = InMemory::new();
    for number in 0..85 {
        broker.publish(&format!("m{number}"), if number < 80 { "panic" } else { "succeed" });
    }
    let policy = Policy::new().backoff(Duration::from_millis(10), Duration::from_millis(10));
    let consumer = Consumer::new("billing", broker.clone(), Id::Producer);
    let consumer = consumer.policy(&policy).limit(&Limit::new(20));
    let outages = Arc::new(AtomicUsize::new(0));
    let seen = Arc::clone(&outages);
    let watched = policy.clone();
    let handler = move |message: Message<Db>| {
        seen.fetch_add(watched.outages().len(), Relaxed);
        Box::pin(async move { bill(message.source(), message.id(), text(&message)).await })
    };
    let settled = tokio::time::timeout(Duration::from_mins(3), broker.settled());
    consumer.run(&world.pool, settled, handler).await.unwrap();
    assert_eq!(outages.load(Relaxed), 0);
    let attempts: Vec<_> = world.list().await.iter().map(|letter| letter.attempts).collect();
    assert_eq!((world.effects().await.len(), attempts), (5, vec![3; 80]));
}

/// More suspects than connections, beside ordinary deliveries. Each has its own database, so that only the library can
/// keep their bodies apart.
#[tokio::test]
async fn a_message_that_may_have_crashed_the_process_is_retried_in_isolation() {
    let world = World::by_itself().await;
    let other = idem_tests::Fixture::<Db>::new().await;
    let pools = [world.pool.clone(), other.pool(4).await];
    idem::migrate(&pools[1]).await.unwrap();
    for id in (0..16).step_by(2) {
        world
            .run(&format!(
                "INSERT INTO idem_attempts VALUES ('billing', '{id}', '-', 0, 0, 1, 0, 0)"
            ))
            .await;
    }
    let log = std::sync::Mutex::new(Vec::new());
    let deliveries = (0..16).map(async |id: usize| {
        let source = world.received("").redelivered(true).on(&pools[id % 2]);
        let body = async |_: &mut Conn| {
            log.lock().unwrap().push(id);
            tokio::time::sleep(Duration::from_millis(20)).await;
            log.lock().unwrap().push(id);
            anyhow::Ok(())
        };
        assert!(
            Delivery::of("billing", id)
                .attempt(3, source, body)
                .await
                .unwrap()
                .is_processed()
        );
    });
    futures_util::future::join_all(deliveries).await;
    let mut running = std::collections::BTreeSet::new();
    for id in log.into_inner().unwrap() {
        let _ = running.remove(&id) || running.insert(id);
        assert!(running.len() < 2 || running.iter().all(|id| id % 2 == 1), "{running:?}");
    }
}
