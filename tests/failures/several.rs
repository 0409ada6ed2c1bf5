//! One message for several handlers: its letter stays until each of them is done, and none runs twice.

use tokio::sync::Notify;

use super::world::*;

#[idempotent(key = "id", consumer = "shipping", attempts = 3)]
async fn ship(#[tx] tx: &mut Conn, id: &str, then: &str) -> anyhow::Result<()> {
    act(tx, "shipped", then).await
}

#[idempotent(key = "id", consumer = "mailing")]
async fn mail(#[tx] tx: &mut Conn, id: &str, then: &str) -> anyhow::Result<()> {
    act(tx, "mailed", then).await
}

const OK: &str = "succeed";
const ALL: [&str; 3] = ["m1", "mailed", "shipped"];

/// Bills, ships and mails, each as it is told.
async fn handle(world: &World, received: &Received, then: [&str; 3]) -> anyhow::Result<()> {
    let _ = Box::pin(bill(received.on(&world.pool), text(received), then[0])).await?;
    let _ = Box::pin(ship(received.on(&world.pool), text(received), then[1])).await?;
    let _ = Box::pin(mail(received.on(&world.pool), text(received), then[2])).await?;
    Ok(())
}

/// Like the loop, it stores what no handler has stored.
async fn deliver(world: &World, then: [&str; 3]) -> Reason {
    let received = world.received("m1");
    let result = handle(world, &received, then).await;
    let verdict = received.verdict(&result);
    if let (Verdict::DeadLetter { .. }, Err(error)) = (verdict, result) {
        world.letters.put_without_key("orders", &received, error).await.unwrap();
    }
    verdict.reason()
}

async fn replay(world: &World, then: [&str; 3]) -> [u64; 3] {
    let mut worker = DeadLetters::worker(&world.pool);
    for consumer in ["billing", "shipping", "orders"] {
        worker = worker.on(consumer, move |letter| async move { handle(world, &letter, then).await });
    }
    world.mark().await;
    tally(worker.run_once().await)
}

async fn is_complete(world: &World) {
    assert_eq!(world.effects().await, ALL);
    assert_eq!(world.list().await, []);
}

#[tokio::test]
async fn p15_whichever_handler_fails_a_replay_at_any_age_completes_the_message() {
    for (then, reason) in [
        (["refuse", OK, OK], Reason::GivenUp),
        ([OK, "refuse", OK], Reason::GivenUp),
        ([OK, OK, "refuse"], Reason::Permanent),
    ] {
        let world = World::new().await;
        assert_eq!(deliver(&world, then).await, reason);
        world.prune().await;
        assert_eq!(replay(&world, [OK; 3]).await, [1, 0, 0], "{:?}", world.list().await);
        is_complete(&world).await;
    }
}

#[tokio::test]
async fn p2_a_letter_stays_while_a_later_handler_fails_and_knows_who_is_done() {
    let world = World::new().await;
    deliver(&world, ["refuse", OK, OK]).await;
    for (then, replays, state, error) in [
        ([OK, "fail", OK], [0, 1, 0], State::Dead, "no answer for shipped"),
        ([OK, "outage", OK], [0, 0, 1], State::Replay, "no answer for shipped"),
        ([OK, "refuse", OK], [0, 1, 0], State::Dead, "no account for shipped"),
        ([OK, "panic", OK], [0, 1, 0], State::Dead, "the handler panicked: at shipped"),
        ([OK, OK, "fail"], [0, 1, 0], State::Dead, "no answer for mailed"),
        ([OK, OK, "refuse"], [0, 1, 0], State::Dead, "no account for mailed"),
    ] {
        assert_eq!(replay(&world, then).await, replays);
        let letter = world.only_letter().await;
        assert_eq!((letter.state, &*letter.error), (state, error));
        let shown = world.letters.show(letter.id).await.unwrap().unwrap();
        assert_eq!(shown.received.headers(), []);
        assert!(world.prune().await > 0);
    }
    let findings = format!("{:?}", idem::doctor(&world.pool).await.unwrap());
    assert!(!findings.contains("letter-claim"), "{findings}");
    assert_eq!(replay(&world, [OK; 3]).await, [1, 0, 0]);
    is_complete(&world).await;
}

/// Replays the letter of `bill` with a worker that freezes after that handler. It goes on if `meanwhile` returns
/// `true`, and is cancelled otherwise.
async fn frozen_between(world: &World, meanwhile: impl Future<Output = bool>) -> Option<[u64; 3]> {
    deliver(world, ["refuse", OK, OK]).await;
    world.mark().await;
    let (billed, thawed) = (Notify::new(), Notify::new());
    let worker = DeadLetters::worker(&world.pool).on("billing", async |letter| {
        let _ = bill(letter.source(), "m1", OK).await?;
        billed.notify_one();
        thawed.notified().await;
        handle(world, &letter, [OK; 3]).await
    });
    let others = async {
        billed.notified().await;
        world.run("UPDATE idem_leases SET ends_at = 0").await;
        if meanwhile.await {
            thawed.notify_one();
            std::future::pending::<()>().await;
        }
    };
    tokio::select! {
        replays = Box::pin(worker.run_once()) => Some(tally(replays)),
        () = Box::pin(others) => None,
    }
}

#[tokio::test]
async fn p5_a_replay_that_stops_between_two_handlers_leaves_its_letter_marked() {
    let world = World::new().await;
    assert_eq!(frozen_between(&world, async { false }).await, None);
    assert_eq!(world.only_letter().await.state, State::Replay);
    assert_eq!((world.prune().await, replay(&world, [OK; 3]).await), (1, [1, 0, 0]));
    is_complete(&world).await;
}

#[tokio::test]
async fn p2_between_two_handlers_a_redelivery_may_come_but_no_drop() {
    let world = World::new().await;
    let replays = frozen_between(&world, async {
        assert_eq!(world.letters.discard(&Filter::all()).await.unwrap().letters, 0);
        assert_eq!(deliver(&world, [OK; 3]).await, Reason::Done);
        true
    });
    assert_eq!(replays.await, Some([1, 0, 0]));
    is_complete(&world).await;
}

#[tokio::test]
async fn p2_between_two_handlers_another_replayer_may_take_over() {
    let world = World::new().await;
    let replays = frozen_between(&world, async {
        assert_eq!(replay(&world, [OK; 3]).await, [1, 0, 0]);
        assert_eq!(world.prune().await, 3);
        true
    });
    assert_eq!(replays.await, Some([0, 0, 0]));
    is_complete(&world).await;
}

#[tokio::test]
async fn two_handlers_that_both_give_up_have_a_letter_each() {
    let world = World::new().await;
    let received = world.received("m1");
    bill(received.on(&world.pool), "m1", "refuse").await.unwrap_err();
    ship(received.on(&world.pool), "m1", "refuse").await.unwrap_err();
    assert_eq!(replay(&world, [OK; 3]).await, [1, 1, 0], "the first meets the second");
    assert_eq!(replay(&world, [OK; 3]).await, [1, 0, 0]);
    is_complete(&world).await;
}

#[tokio::test]
async fn p2_no_handler_runs_before_the_letters_own() {
    let world = World::new().await;
    // The letter does not know that `bill` is done, like those of earlier releases.
    world.deliver("m1", OK).await;
    ship(world.received("m1").on(&world.pool), "m1", "refuse")
        .await
        .unwrap_err();
    assert_eq!((world.prune().await, replay(&world, [OK; 3]).await), (1, [0, 1, 0]));
    assert_eq!(world.effects().await, ["m1"]);
    world.run("DELETE FROM effects").await;
    world.deliver("m1", OK).await;
    assert_eq!(replay(&world, [OK; 3]).await, [1, 0, 0]);
    is_complete(&world).await;
}

#[tokio::test]
async fn p2_a_correction_cannot_change_the_key_once_the_first_handler_is_done() {
    let world = World::new().await;
    deliver(&world, ["refuse", OK, OK]).await;
    replay(&world, [OK, "refuse", OK]).await;
    let id = world.only_letter().await.id;
    world.letters.replay_corrected(id, b"m2").await.unwrap();
    assert_eq!(replay(&world, [OK; 3]).await, [0, 1, 0]);
    assert_eq!(world.effects().await, ["m1"]);
    assert_eq!(world.letters.discard(&Filter::all()).await.unwrap().letters, 1);
}

#[tokio::test]
async fn p2_a_later_handler_does_not_run_if_its_claim_may_have_been_pruned() {
    #[idempotent(key = "id", consumer = "packing", redelivery = "1d", retain = "30d")]
    async fn pack(#[tx] tx: &mut Conn, id: &str) -> anyhow::Result<()> {
        act(tx, "packed", OK).await
    }
    let world = World::new().await;
    // This closure goes on after `GivenUp`.
    let handle = async |received: &Received| {
        drop(bill(received.on(&world.pool), "m1", text(received)).await);
        pack(received.on(&world.pool), "m1").await
    };
    let _ = handle(&world.received("refuse")).await.unwrap();
    let worker = DeadLetters::worker(&world.pool).on("billing", async |letter| handle(&letter).await);
    let id = world.only_letter().await.id;
    world.letters.replay_corrected(id, OK.as_bytes()).await.unwrap();
    world.run("UPDATE idem_dead_letters SET first_at = 0").await;
    assert_eq!((world.prune().await, tally(worker.run_once().await)), (1, [0, 1, 0]));
    let error = world.only_letter().await.error;
    assert!(error.contains("`packing`") && error.contains("pruned"), "{error}");
    assert_eq!(world.effects().await, ["m1", "packed"]);
}

#[tokio::test]
async fn a_closure_that_swallows_its_own_handlers_error_keeps_the_letter() {
    let world = World::new().await;
    world.bury("m1").await;
    let worker = DeadLetters::worker(&world.pool).on("billing", async |letter| {
        drop(bill(letter.source(), "m1", "refuse").await);
        anyhow::Ok(())
    });
    assert_eq!((world.mark().await, tally(worker.run_once().await)), (1, [0, 1, 0]));
}

#[tokio::test]
async fn a_letter_without_a_key_is_found_by_its_id_and_is_an_ordinary_delivery() {
    let world = World::new().await;
    for id in ["m1", "m10", "á'%"] {
        let received = world.received("m1").header("idem-id", id).header("trace", "1");
        world.letters.put_without_key("orders", &received, "no").await.unwrap();
    }
    for (id, letters) in [("m1", 1), ("á'%", 1), ("M1", 0), ("m", 0)] {
        assert_eq!(world.letters.count(&Filter::all().key(id)).await.unwrap(), letters);
    }
    assert_eq!(replay(&world, [OK; 3]).await, [3, 0, 0]);
    is_complete(&world).await;
}
