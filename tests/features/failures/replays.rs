use super::world::*;

#[tokio::test]
async fn p2_a_replayed_dead_letter_takes_effect_once_however_old_it_is() {
    let world = World::new().await;
    world.bury("m1").await;
    assert_eq!(
        (world.prune().await, world.replay("succeed").await),
        (0, [0, 0, 0]),
        "it is not marked"
    );
    assert_eq!((world.mark().await, world.replay("succeed").await), (1, [1, 0, 0]));
    assert_eq!(
        world
            .rows("processed_messages WHERE processed_at > '2021-01-01 00:00:00'")
            .await,
        1
    );
    assert_eq!(world.redeliver("m1", "panic").await, Reason::Done);
    assert_eq!(
        (world.mark().await, world.rows("effects").await, world.prune().await),
        (0, 1, 1)
    );
}

#[tokio::test]
async fn a_failed_replay_keeps_the_dead_letter_and_its_claim() {
    let world = World::new().await;
    world.bury("m1").await;
    for (then, replays, state, attempts, error) in [
        ("fail", [0, 1, 0], State::Dead, 2, "no answer for m1"),
        ("outage", [0, 0, 1], State::Replay, 2, "no answer for m1"),
        ("panic", [0, 1, 0], State::Dead, 3, "the handler panicked: at m1"),
    ] {
        world.mark().await;
        assert_eq!(world.replay(then).await, replays);
        let letter = world.only_letter().await;
        assert_eq!(
            (letter.state, letter.attempts, &*letter.error),
            (state, attempts, error)
        );
        assert_eq!(world.deliver("m1", "succeed").await, Reason::GivenUp);
    }
    assert_eq!(world.effects().await, NONE);
}

#[tokio::test]
async fn a_dead_letters_payload_can_be_corrected_as_long_as_its_key_stays_the_same() {
    let world = World::new().await;
    world.bury("m1").await;
    let id = world.only_letter().await.id;
    let worker = DeadLetters::worker(&world.pool).on("billing", async |letter| {
        bill(letter.source(), letter.json()?, "succeed").await
    });
    for (payload, error) in [
        ("{", "cannot be decoded"),
        ("\"m2\"", "another consumer, key or version"),
    ] {
        assert!(world.letters.replay_corrected(id, payload.as_bytes()).await.unwrap());
        assert_eq!(tally(worker.run_once().await), [0, 1, 0]);
        let shown = world.letters.show(id).await.unwrap().unwrap();
        assert!(shown.letter.error.contains(error), "{shown:?}");
        assert_eq!(shown.original.unwrap(), b"m1");
    }
    assert!(world.letters.replay_corrected(id, b"\"m1\"").await.unwrap());
    assert_eq!(tally(worker.run_once().await), [1, 0, 0]);
    assert!(!world.letters.replay_corrected(id, b"").await.unwrap());
    assert_eq!(world.effects().await, ["m1"]);
}

#[tokio::test]
async fn a_dead_letter_is_kept_if_its_replay_has_no_handler_or_bypasses_letter_source() {
    let world = World::new().await;
    world.bury("m1").await;
    world.mark().await;
    let gone = DeadLetters::worker(&world.pool).on("shipping", async |_| anyhow::Ok(()));
    assert_eq!(
        (tally(gone.run_once().await), world.only_letter().await.state),
        ([0, 0, 0], State::Replay)
    );
    let careless = gone.on("billing", async |_| {
        idem::claim(&world.pool, "billing", "m1").await.map(drop)
    });
    assert_eq!(tally(careless.run_once().await), [0, 1, 0]);
    assert!(world.only_letter().await.error.contains("letter.source()"));
}

#[tokio::test]
async fn p2_a_dead_letter_whose_claim_was_deleted_is_not_replayed() {
    let world = World::new().await;
    world.bury("m1").await;
    world.run("DELETE FROM processed_messages").await;
    world.deliver("m1", "succeed").await;
    for pruned in [1, 0] {
        assert_eq!((world.mark().await, world.replay("succeed").await), (1, [0, 1, 0]));
        assert_eq!(world.prune().await, pruned);
    }
    assert_eq!(world.effects().await, ["m1"]);
}

/// Both stop when their pool is closed.
#[tokio::test]
async fn two_replay_workers_share_one_rate_limit() {
    let world = World::new().await;
    for id in 0..6 {
        world.bury(&format!("m{id}")).await;
    }
    world.letters.replay_at(&Filter::all(), 5).await.unwrap();
    let pool = world.fixture.pool(2).await;
    let started = std::time::Instant::now();
    let workers = [(); 2].map(|()| {
        let worker = DeadLetters::worker(&pool).every(Duration::from_hours(1));
        let worker = worker.on("billing", async |letter| {
            bill(letter.source(), text(&letter), "succeed").await
        });
        tokio::spawn(async move { worker.run().await })
    });
    while world.rows("effects").await < 6 {
        assert!(started.elapsed() < Duration::from_mins(2), "{:?}", world.list().await);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(
        started.elapsed() >= Duration::from_secs(1),
        "a slow machine only takes longer"
    );
    pool.close().await;
    futures_util::future::try_join_all(workers).await.unwrap();
}

#[tokio::test]
async fn a_dead_letter_containing_several_messages_is_kept_until_all_of_them_are_processed() {
    let world = World::new().await;
    world
        .letters
        .put_without_key("billing", &Received::new(""), "no JSON")
        .await
        .unwrap();
    for (then, expected) in [("fail", [0, 1, 0]), ("succeed", [1, 0, 0])] {
        let worker = DeadLetters::worker(&world.pool).on("billing", async |letter| {
            let _ = bill(letter.source(), "m1", "succeed").await?;
            bill(letter.source(), "m2", then).await
        });
        assert_eq!((world.mark().await, tally(worker.run_once().await)), (1, expected));
    }
    assert_eq!(world.effects().await, ["m1", "m2"]);
}

#[tokio::test]
async fn a_replay_that_hits_an_outage_does_not_block_other_replays() {
    let world = World::new().await;
    world.bury("outage").await;
    world.bury("succeed").await;
    world.mark().await;
    let worker = DeadLetters::worker(&world.pool).on("billing", async |letter| {
        bill(letter.source(), text(&letter), text(&letter)).await
    });
    assert_eq!(tally(worker.run_once().await), [0, 0, 1]);
    assert_eq!(tally(worker.run_once().await), [1, 0, 1]);
}

#[super::only_on(postgres, mysql)]
#[tokio::test]
async fn a_replay_whose_commit_is_not_answered_is_repeated_and_takes_effect_once() {
    let world = World::new().await;
    world.bury("m1").await;
    world.mark().await;
    let proxy = idem_tests::Proxy::start(WIRE.unwrap(), &world.fixture.url, Duration::ZERO).await;
    let url = proxy.url(&world.fixture.url);
    let pool = world.fixture.options(2).connect(&url).await.unwrap();
    let worker = DeadLetters::worker(&pool).on("billing", async |letter| {
        proxy.cut_answer_to("COMMIT");
        bill(letter.source(), "m1", "succeed").await
    });
    assert_eq!(tally(worker.run_once().await), [0, 0, 1]);
    assert!(proxy.has_cut());
    assert_eq!(world.only_letter().await.state, State::Replay);

    assert_eq!(world.replay("succeed").await, [1, 0, 0]);
    assert_eq!(world.effects().await, ["m1"]);
    assert_eq!(world.list().await, []);
}

#[super::only_on(postgres, mysql)]
#[tokio::test]
async fn a_replay_that_loses_its_connection_is_repeated_until_that_has_happened_three_times() {
    let world = World::new().await;
    let (disconnect, error) = if WIRE == Some(idem_tests::Wire::Postgres) {
        ("SELECT pg_terminate_backend(pg_backend_pid())", "terminating connection")
    } else {
        ("kill", "error communicating with database")
    };
    world.bury("m1").await;
    world.mark().await;
    for expected in [[0, 0, 1], [0, 0, 1], [0, 1, 0]] {
        assert_eq!(world.replay(disconnect).await, expected);
    }
    let letter = world.only_letter().await;
    assert_eq!(letter.state, State::Dead);
    assert!(letter.error.contains(error), "{letter:?}");

    world.mark().await;
    assert_eq!(world.replay(disconnect).await, [0, 0, 1]);
    assert_eq!(world.replay("succeed").await, [1, 0, 0]);
    assert_eq!(world.effects().await, ["m1"]);
}
