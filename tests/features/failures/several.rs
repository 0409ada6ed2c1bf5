//! One message for several handlers: its letter stays until each of them is done, and none runs twice.

use idem::effects::{Failed, Provider};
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
        worker = worker.on(
            consumer,
            move |letter| async move { handle(world, &letter, then).await },
        );
    }
    world.mark().await;
    tally(worker.run_once().await)
}

async fn is_complete(world: &World) {
    assert_eq!(world.effects().await, ALL);
    assert_eq!(world.list().await, []);
}

#[tokio::test]
async fn p15_a_replay_completes_a_multi_handler_message_whichever_handler_had_failed() {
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

/// It records which handlers have completed.
#[tokio::test]
async fn p2_a_dead_letter_is_kept_when_a_later_handler_fails_during_its_replay() {
    let world = World::new().await;
    deliver(&world, ["refuse", OK, OK]).await;
    for (then, replays, state, error) in [
        ([OK, "fail", OK], [0, 1, 0], State::Dead, "no answer for shipped"),
        ([OK, "outage", OK], [0, 0, 1], State::Replay, "no answer for shipped"),
        ([OK, "refuse", OK], [0, 1, 0], State::Dead, "no account for shipped"),
        (
            [OK, "panic", OK],
            [0, 1, 0],
            State::Dead,
            "the handler panicked: at shipped",
        ),
        ([OK, OK, "fail"], [0, 1, 0], State::Dead, "no answer for mailed"),
        ([OK, OK, "refuse"], [0, 1, 0], State::Dead, "no account for mailed"),
    ] {
        assert_eq!(replay(&world, then).await, replays);
        let letter = world.only_letter().await;
        assert_eq!((letter.state, &*letter.error), (state, error));
        let shown = world.letters.show(letter.id).await.unwrap().unwrap();
        assert_eq!(shown.received.headers(), []);
        assert_eq!(shown.done_by, ["billing", "shipping"][..=usize::from(then[1] == OK)]);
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
    let billed = Notify::new();
    let thawed = Notify::new();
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
async fn p5_a_replay_interrupted_between_two_handlers_leaves_the_dead_letter_marked_for_replay() {
    let world = World::new().await;
    assert_eq!(frozen_between(&world, async { false }).await, None);
    assert_eq!(world.only_letter().await.state, State::Replay);
    assert_eq!((world.prune().await, replay(&world, [OK; 3]).await), (1, [1, 0, 0]));
    is_complete(&world).await;
}

/// A redelivery at that point does no harm.
#[tokio::test]
async fn p2_a_dead_letter_cannot_be_discarded_while_its_replay_is_between_two_handlers() {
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
async fn p2_a_replay_paused_between_handlers_can_be_completed_by_another_replayer() {
    let world = World::new().await;
    let replays = frozen_between(&world, async {
        assert_eq!(replay(&world, [OK; 3]).await, [1, 0, 0]);
        assert_eq!(world.prune().await, 3);
        true
    });
    assert_eq!(Box::pin(replays).await, Some([0, 0, 0]));
    is_complete(&world).await;
}

#[tokio::test]
async fn two_handlers_that_both_fail_permanently_get_separate_dead_letters() {
    let world = World::new().await;
    let received = world.received("m1");
    bill(received.on(&world.pool), "m1", "refuse").await.unwrap_err();
    ship(received.on(&world.pool), "m1", "refuse").await.unwrap_err();
    assert_eq!(replay(&world, [OK; 3]).await, [1, 1, 0], "the first meets the second");
    assert_eq!(replay(&world, [OK; 3]).await, [1, 0, 0]);
    is_complete(&world).await;
}

#[tokio::test]
async fn p2_a_replay_does_not_rerun_an_earlier_handler_whose_claim_was_pruned() {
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
async fn p2_a_corrected_payload_with_a_different_key_is_refused_once_one_handler_has_succeeded() {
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
async fn p2_a_replay_refuses_to_run_a_later_handler_whose_claim_may_have_been_pruned() {
    #[idempotent(key = "id", consumer = "packing", redelivery = "1d", retain = "30d")]
    async fn pack(#[tx] tx: &mut Conn, id: &str) -> anyhow::Result<()> {
        act(tx, "packed", OK).await
    }
    let world = World::new().await;
    let handle = async |received: &Received| {
        let _ = bill(received.on(&world.pool), "m1", text(received)).await?;
        pack(received.on(&world.pool), "m1").await
    };
    handle(&world.received("refuse")).await.unwrap_err();
    // The letter cannot know of this delivery.
    let _ = pack(&world.pool, "m1").await.unwrap();
    let worker = DeadLetters::worker(&world.pool).on("billing", async |letter| handle(&letter).await);
    let id = world.only_letter().await.id;
    world.letters.replay_corrected(id, OK.as_bytes()).await.unwrap();
    world.run("UPDATE idem_dead_letters SET first_at = 0").await;
    assert_eq!((world.prune().await, tally(worker.run_once().await)), (1, [0, 1, 0]));
    let error = world.only_letter().await.error;
    assert!(error.contains("`packing`") && error.contains("pruned"), "{error}");
    assert_eq!(world.effects().await, ["m1", "packed"]);
}

/// These handlers declare no `retain`, so their claims may have been pruned at any time.
#[tokio::test]
async fn p2_an_old_dead_letters_replay_runs_the_remaining_handlers_only_if_they_never_got_the_message() {
    for (goes_on, replays) in [(false, [1, 0, 0]), (true, [0, 1, 0])] {
        let world = World::new().await;
        let received = || world.received("m1").header("bytes", [0, 255]);
        bill(received().on(&world.pool), "m1", "refuse").await.unwrap_err();
        for _ in 0..2 {
            let copy = received();
            bill(copy.on(&world.pool), "m1", "panic").await.unwrap_err();
            if goes_on {
                let _ = ship(copy.on(&world.pool), "m1", OK).await.unwrap();
            }
        }
        let shown = world.letters.show(world.only_letter().await.id).await.unwrap().unwrap();
        assert_eq!(shown.received.headers(), received().headers());
        world.run("UPDATE idem_dead_letters SET first_at = 0").await;
        world.prune().await;
        for expected in [replays, [0, replays[1], 0]] {
            assert_eq!(replay(&world, [OK; 3]).await, expected);
        }
        assert_eq!(world.rows("effects WHERE message = 'shipped'").await, 1);
    }
}

#[tokio::test]
async fn a_dead_letter_is_kept_if_the_replay_closure_swallows_the_handlers_error() {
    let world = World::new().await;
    world.bury("m1").await;
    let worker = DeadLetters::worker(&world.pool).on("billing", async |letter| {
        drop(bill(letter.source(), "m1", "refuse").await);
        anyhow::Ok(())
    });
    assert_eq!((world.mark().await, tally(worker.run_once().await)), (1, [0, 1, 0]));
}

/// Its replay is an ordinary delivery.
#[tokio::test]
async fn a_keyless_dead_letter_can_be_found_by_its_message_id() {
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

#[tokio::test]
async fn a_handler_that_failed_on_a_fingerprint_mismatch_runs_again_on_replay() {
    let world = World::new().await;
    let deliver = async |received: &Received| {
        let amount = text(received).to_owned();
        let delivery = Delivery::of("billing", "m1").fingerprint(&amount);
        let body = async |tx: &mut Conn| act(tx, &amount, OK).await;
        Box::pin(delivery.once(received.on(&world.pool), body)).await
    };
    let _ = deliver(&world.received("5")).await.unwrap();
    let other = world.received("6");
    let error = deliver(&other).await.unwrap_err();
    world.letters.put_without_key("orders", &other, error).await.unwrap();
    world.run("DELETE FROM processed_messages").await;
    let worker = DeadLetters::worker(&world.pool).on("orders", async |letter| deliver(&letter).await);
    assert_eq!((world.mark().await, tally(worker.run_once().await)), (1, [1, 0, 0]));
    assert_eq!(world.effects().await, ["5", "6"]);
}

#[tokio::test]
async fn a_replay_stays_pending_while_a_later_handler_waits_for_an_earlier_version() {
    let world = World::new().await;
    let version = |number| Delivery::of("stock", "k").version(number).gapless_from(1);
    world.letters.put(version(1), &world.received(""), "no").await.unwrap();
    world.bury("m1").await;
    let worker = DeadLetters::worker(&world.pool).on("billing", async |letter| {
        let _ = bill(letter.source(), "m1", OK).await?;
        let body = async |tx: &mut Conn| act(tx, "v2", OK).await;
        version(2).once(letter.source(), body).await
    });
    assert_eq!((world.mark().await, tally(worker.run_once().await)), (2, [0, 0, 1]));
    world.letters.discard(&Filter::all().consumer("stock")).await.unwrap();
    assert_eq!(tally(worker.run_once().await), [1, 0, 0]);
    assert_eq!(world.effects().await, ["m1", "v2"]);
}

#[tokio::test]
async fn a_dead_letter_lists_the_external_call_of_a_later_handler_that_failed() {
    #[idempotent(key = "id", consumer = "postage")]
    async fn frank(
        #[tx] tx: &mut Conn,
        id: &str,
        #[effect(
            via = "Provider::once()",
            request = "7_u32",
            call = "std::future::ready(Ok::<_, Failed>(*request))"
        )]
        stamp: u32,
    ) -> anyhow::Result<()> {
        act(tx, &stamp.to_string(), "refuse").await
    }
    assert!(idem::effects::set_namespace("test"));
    let world = World::new().await;
    world.bury("m1").await;
    let worker = DeadLetters::worker(&world.pool).on("billing", async |letter| {
        let _ = bill(letter.source(), "m1", OK).await?;
        Box::pin(frank(letter.source(), "m1")).await
    });
    let settled = async || world.letters.count(&Filter::all().settled()).await.unwrap();
    assert_eq!(settled().await, 1);
    assert_eq!((world.mark().await, tally(worker.run_once().await)), (1, [0, 1, 0]));
    let effects = world.letters.effects(&Filter::all()).await.unwrap();
    assert_eq!(
        (effects.len(), &*effects[0].consumer, settled().await),
        (1, "postage", 0)
    );
    let of_effect = Filter::all().effect(&effects[0].key);
    assert_eq!(world.letters.count(&of_effect).await.unwrap(), 1);
}
