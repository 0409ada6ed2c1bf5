//! Workers that freeze, and come back.

use std::sync::{Arc, Barrier};

use idem::error::Marked;
use idem::failures::Rule;
use tokio::sync::Notify;

use super::world::*;

/// Runs a last attempt at `m1` that freezes after its rollback, until `meanwhile` is over or says so.
async fn frozen(
    world: &World,
    policy: Policy,
    meanwhile: impl AsyncFnOnce(&(dyn Fn() + Sync)),
) -> (Verdict, anyhow::Error) {
    let barrier = Arc::new(Barrier::new(2));
    let theirs = Arc::clone(&barrier);
    let policy = policy.on::<Marked>(move |_| {
        tokio::task::block_in_place(|| (theirs.wait(), theirs.wait()));
        Some(Rule::GiveUp)
    });
    let pool = world.pool.clone();
    let received = Received::new("m1").policy(&policy);
    let source = received.clone();
    let worker = tokio::spawn(async move { bill(source.on(&pool), "m1", "fail").await });
    barrier.wait();
    let once = std::sync::Once::new();
    let thaw = || once.call_once(|| _ = barrier.wait());
    let seen = futures_util::FutureExt::catch_unwind(std::panic::AssertUnwindSafe(meanwhile(&thaw))).await;
    thaw();
    seen.unwrap();
    let result = worker.await.unwrap();
    (received.policy(&world.policy).verdict(&result), result.unwrap_err())
}

#[tokio::test(flavor = "multi_thread")]
async fn p2_a_frozen_worker_that_resumes_during_a_replay_writes_no_second_dead_letter() {
    let world = World::new().await;
    let (verdict, _) = frozen(&world, Policy::new(), async |thaw| {
        world.bury("m1").await;
        world.mark().await;
        let worker = DeadLetters::worker(&world.pool).on("billing", async |letter| {
            let idem::Claimed::Fresh(mut claim) = idem::claim(letter.source(), "billing", "m1").await? else {
                panic!("a replay is fresh");
            };
            thaw();
            tokio::time::sleep(Duration::from_millis(100)).await;
            act(&mut claim, "m1", "succeed").await?;
            anyhow::Ok(claim.commit().await?)
        });
        assert_eq!(tally(worker.run_once().await), [1, 0, 0]);
    })
    .await;
    assert_eq!(verdict.reason(), Reason::InFlight);
    assert_eq!(world.redeliver("m1", "panic").await, Reason::Done);
    assert_eq!((world.list().await, world.rows("effects").await), (vec![], 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn p2_a_frozen_worker_that_resumes_after_the_claim_was_pruned_writes_no_dead_letter() {
    const WINDOW: Duration = Duration::from_millis(200);
    let world = World::new().await;
    let (verdict, error) = frozen(&world, Policy::new().give_up_within(WINDOW), async |_| {
        world.deliver("m1", "succeed").await;
        tokio::time::sleep(WINDOW).await;
        assert_eq!(world.prune().await, 1);
    })
    .await;
    assert!(
        matches!(Error::find(&*error), Some(Error::Letter(LetterError::TooLate(_)))),
        "{error}"
    );
    assert!(matches!(verdict, Verdict::Redeliver { .. }));
    assert_eq!(
        (world.list().await, world.rows("processed_messages").await),
        (vec![], 0)
    );
}

#[tokio::test]
async fn dead_lettering_is_refused_if_the_delivery_outlasted_the_redelivery_window() {
    #[idempotent(key = "id", consumer = "brief", attempts = 1, redelivery = "10ms", retain = "1s")]
    async fn slow(#[tx] tx: &mut Conn, id: &str) -> anyhow::Result<()> {
        tokio::time::sleep(Duration::from_millis(10)).await;
        act(tx, id, "refuse").await
    }
    let world = World::new().await;
    let error = slow(world.received("").on(&world.pool), "m1").await.unwrap_err();
    assert!(
        matches!(Error::find(&*error), Some(Error::Letter(LetterError::TooLate(_)))),
        "{error}"
    );
}

/// Replays what is marked with a worker that freezes once it has read its first letter.
async fn frozen_replay(world: &World, meanwhile: impl Future<Output = ()>) -> [u64; 3] {
    let has_read = Notify::new();
    let thawed = tokio::sync::Semaphore::new(0);
    let worker = DeadLetters::worker(&world.pool)
        .lease(Duration::from_hours(1))
        .on("billing", async |letter| {
            has_read.notify_one();
            drop(thawed.acquire().await);
            bill(letter.source(), text(&letter), "succeed").await
        });
    let others = async {
        has_read.notified().await;
        meanwhile.await;
        thawed.close();
    };
    tally(Box::pin(futures_util::future::join(worker.run_once(), others)).await.0)
}

#[tokio::test]
async fn p2_a_frozen_replayer_replays_nothing_after_another_takes_over_its_lease() {
    let world = World::new().await;
    world.bury("m1").await;
    world.bury("m2").await;
    world.mark().await;
    let replays = frozen_replay(&world, async {
        assert_eq!(world.replay("succeed").await, [0, 0, 0], "the lease keeps others out");
        world.run("UPDATE idem_leases SET ends_at = 0; UPDATE idem_dead_letters SET state = 'dead' WHERE message_id = 'm2'").await;
        assert_eq!(world.replay("succeed").await, [1, 0, 0]);
        assert_eq!((world.prune().await, world.mark().await), (1, 1));
    });
    assert_eq!(replays.await, [0, 0, 0], "its token no longer starts a replay");
    assert_eq!(world.effects().await, ["m1"]);
}

#[tokio::test]
async fn a_replay_does_not_apply_the_old_payload_after_a_concurrent_correction() {
    let world = World::new().await;
    world.bury("m1").await;
    world.mark().await;
    let id = world.only_letter().await.id;
    let replays = frozen_replay(&world, async {
        assert!(world.letters.replay_corrected(id, b"new").await.unwrap());
    });
    assert_eq!((replays.await, world.rows("effects").await), ([0, 0, 0], 0));
    assert_eq!(world.only_letter().await.state, State::Replay);
}
