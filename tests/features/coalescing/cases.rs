// The tests that every database has to pass.

/// Their events get the same ids as in separate transactions.
#[tokio::test]
async fn p1_queued_messages_are_committed_in_one_shared_transaction() {
    let world = World::new(1).await;
    let limits = async || -> String { sqlx::query_scalar(LIMITS).fetch_one(&world.pool).await.unwrap() };
    let before = limits().await;
    let results = world.together(&[Act::Pay; 3]).await;
    let outcomes: Vec<_> = results.into_iter().map(Result::unwrap).collect();
    assert_eq!(outcomes, [Outcome::Processed(3); 3]);
    world.assert_done(&["0", "1", "2"], "a group").await;
    assert_eq!(limits().await, before);

    let grouped = world.texts("SELECT CAST(id AS char(36)) FROM outbox ORDER BY 1").await;
    world.clear().await;
    for (id, claims) in [("0", 1), ("1", 2), ("2", 3)] {
        assert_eq!(world.deliver(id, Act::Pay).await.unwrap(), Outcome::Processed(claims));
    }
    assert_eq!(
        world.texts("SELECT CAST(id AS char(36)) FROM outbox ORDER BY 1").await,
        grouped
    );
}

#[tokio::test]
async fn p2_a_repeated_message_in_a_shared_transaction_is_skipped_only_if_the_original_commits() {
    let world = World::new(1).await;
    assert!(is_processed(&world.deliver("old", Act::Pay).await));
    let calls = [("old", Act::Panic), ("new", Act::Pay), ("new", Act::Panic)];
    let results = world.at_once(calls.map(|(id, act)| world.deliver(id, act))).await;
    let outcomes: Vec<_> = results.into_iter().map(Result::unwrap).collect();
    assert_eq!(
        outcomes,
        [Outcome::Duplicate, Outcome::Processed(2), Outcome::Duplicate]
    );

    let results = world
        .at_once(["old", "new"].map(|id| world.deliver(id, Act::Panic)))
        .await;
    assert!(results.iter().all(|result| matches!(result, Ok(Outcome::Duplicate))));

    let results = world
        .at_once([Act::Fail, Act::Pay].map(|act| world.deliver("twin", act)))
        .await;
    assert!(results[0].is_err() && is_processed(&results[1]), "{results:?}");
    world.assert_done(&["new", "old", "twin"], "duplicates").await;
}

#[tokio::test]
async fn p1_a_handler_that_corrupts_a_shared_transaction_neither_loses_nor_repeats_any_message() {
    let world = World::new(1).await;
    let misdeeds = MISDEEDS.iter().chain(OWN_MISDEEDS).map(|sql| Act::Sql(sql));
    for act in misdeeds.chain([Act::PanicOnce]) {
        for (size, place) in [(3, 1), (3, 2), (9, 1), (9, 8)] {
            world.clear().await;
            let mut acts = vec![Act::Pay; size];
            acts[place] = act;
            let results = world.together(&acts).await;
            assert!(results.iter().all(is_processed), "{acts:?}: {results:?}");
            world.assert_done(&NINE[..size], acts).await;
        }
    }
}

#[tokio::test]
async fn p6_a_failure_or_panic_in_a_shared_transaction_does_not_fail_the_other_messages() {
    let world = World::new(1).await;
    for (act, error) in [(Act::Fail, "refused"), (Act::Panic, "panicked")] {
        world.clear().await;
        let results = world.together(&[Act::Pay, act, Act::Pay]).await;
        let results: Vec<_> = results
            .into_iter()
            .map(|result| result.map_err(|error| error.to_string()))
            .collect();
        // The counts of claims show that they ran alone, in their order.
        assert_eq!(
            results,
            [
                Ok(Outcome::Processed(1)),
                Err(error.to_owned()),
                Ok(Outcome::Processed(2))
            ]
        );
        assert_eq!(["0", "1", "2"].map(|id| world.runs(id)), [2, 2, 1]);
        world.assert_done(&["0", "2"], act).await;
    }
}

#[tokio::test]
async fn p5_cancelling_one_call_in_a_shared_transaction_does_not_fail_the_other_calls() {
    let world = World::new(1).await;
    let has_dropped = std::cell::Cell::new(false);
    let calls = [("0", Act::Pay), ("1", Act::HangOnce), ("2", Act::Pay), ("3", Act::Pay)].map(async |(id, act)| {
        // One is dropped before its turn, and then one in its body.
        let dropped = poll_until(|| id == "3" && world.runs("1") > 0 || id == "1" && has_dropped.get());
        tokio::select! {
            biased;
            delivered = world.deliver(id, act) => is_processed(&delivered),
            () = dropped => {
                has_dropped.set(true);
                false
            }
        }
    });
    assert_eq!(world.at_once(calls).await, [true, false, true, false]);
    world.assert_done(&["0", "2"], "drops").await;
}

#[tokio::test]
async fn p16_a_slow_handler_in_a_shared_transaction_is_interrupted_and_rerun_separately() {
    let world = World::new(1).await;
    set_turn_limit(&world.pool, Duration::from_secs(1));
    let calls = [("0", Act::HangOnce), ("1", Act::Pay)].map(|(id, act)| world.deliver(id, act));
    let results = tokio::time::timeout(Duration::from_mins(1), world.at_once(calls))
        .await
        .unwrap();
    assert!(results.iter().all(is_processed), "{results:?}");
    world.assert_done(&["0", "1"], "a hang").await;
}

#[tokio::test]
async fn p16_a_queued_call_that_is_no_longer_polled_does_not_block_the_shared_transaction() {
    let world = World::new(1).await;
    set_turn_limit(&world.pool, Duration::from_millis(500));
    let held = world.pool.acquire().await.unwrap();
    let [mut first, mut forgotten] = ["0", "1"].map(|id| Box::pin(world.deliver(id, Act::Pay)));
    assert!((&mut first).now_or_never().is_none() && (&mut forgotten).now_or_never().is_none());
    drop(held);
    assert!(is_processed(&first.await));
    world.assert_done(&["0"], "a forgotten member").await;
    assert!(is_processed(&forgotten.await));
    world.assert_done(&["0", "1"], "its return").await;
}

/// SQLite has no server to end the session. There a body that is no longer polled keeps the lock, as it would alone.
#[only_on(postgres, mysql)]
#[tokio::test]
async fn p16_the_server_ends_a_shared_transaction_whose_running_handler_is_no_longer_polled() {
    let world = World::new(1).await;
    set_turn_limit(&world.pool, Duration::from_millis(500));
    let held = world.pool.acquire().await.unwrap();
    let [mut frozen, mut other] =
        [("0", Act::HangOnce), ("1", Act::Pay)].map(|(id, act)| Box::pin(world.deliver(id, act)));
    assert!((&mut frozen).now_or_never().is_none() && (&mut other).now_or_never().is_none());
    drop(held);
    tokio::select! {
        biased;
        () = poll_until(|| world.runs("0") > 0) => {}
        _ = &mut frozen => panic!("the body has returned at once"),
    }
    assert!(is_processed(&pay(&world.observer, &world, "1", Act::Pay).await));
    let (frozen, other) = tokio::join!(frozen, other);
    assert!(
        is_processed(&frozen) && matches!(other, Ok(Outcome::Duplicate)),
        "{frozen:?} {other:?}"
    );
    world.assert_done(&["0", "1"], "a freeze").await;
}

async fn poll_until(holds: impl Fn() -> bool) {
    while !holds() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Also checks that each call adds at most one round trip to the transaction.
#[tokio::test]
async fn p4_a_lost_commit_response_gives_commit_unknown_to_every_call_in_the_shared_transaction() {
    #[idempotent(key = "id", consumer = "billing", allow_shared_consumer, coalesce = "lane")]
    async fn plain(#[tx] tx: &mut Conn, id: usize, lane: u8) -> Result<(), idem::Error> {
        run(tx, format!("INSERT INTO effects VALUES ('{id}')")).await.unwrap();
        Ok(())
    }
    let Some(wire) = WIRE else { return };
    let mut world = World::new(1).await;
    let proxy = Proxy::start(wire, &world.fixture.url, Duration::ZERO).await;
    world.pool = options(&world.fixture, 1, LEVELS[0])
        .connect(&proxy.url(&world.fixture.url))
        .await
        .unwrap();
    set_turn_limit(&world.pool, Duration::from_mins(1));
    let mut trips = Vec::new();
    for ids in [0..8, 8..16, 16..30] {
        assert!(
            world
                .at_once(ids.map(|id| plain(&world.pool, id, world.lane)))
                .await
                .iter()
                .all(Result::is_ok)
        );
        let held = world.pool.acquire().await.unwrap();
        trips.push(proxy.take().0);
        drop(held);
    }
    let checks = usize::from(!world.texts("SELECT version()").await[0].contains("MariaDB"));
    assert_eq!(trips[2] - trips[1], 6 * (1 + checks), "{trips:?}");

    proxy.cut_answer_to(COMMIT);
    let results = world
        .at_once((30..33).map(|id| plain(&world.pool, id, world.lane)))
        .await;
    assert!(
        results
            .iter()
            .all(|result| matches!(result, Err(idem::Error::CommitUnknown(_)))),
        "{results:?}"
    );
    assert!(
        results
            .iter()
            .filter_map(|result| result.as_ref().err())
            .all(idem::Error::is_transient)
    );
    assert!(
        world
            .at_once((30..33).map(|id| plain(&world.pool, id, world.lane)))
            .await
            .iter()
            .all(Result::is_ok)
    );
    assert_eq!(world.effects().await.len(), 33);
}

#[tokio::test]
async fn stored_results_and_fingerprints_work_in_a_shared_transaction() {
    #[idempotent(
        key = "id",
        consumer = "billing", allow_shared_consumer,
        coalesce = "world.lane",
        replay,
        fingerprint = "cents",
        retries = 2,
        isolation = "read committed"
    )]
    async fn book(tx: &mut Transaction<'_, Db>, world: &World, id: &str, cents: i64) -> anyhow::Result<i64> {
        Ok(cents + world.body(tx, id, Act::Pay).await?)
    }
    let world = World::new(1).await;
    let deliver = async |calls: [(&str, i64); 3]| {
        let results = world
            .at_once(calls.map(|(id, cents)| book(&world.pool, &world, id, cents)))
            .await;
        results.into_iter().map(Result::ok).collect::<Vec<_>>()
    };
    let expected = [Outcome::Processed(102), Outcome::Processed(202), Outcome::Replayed(102)];
    assert_eq!(deliver([("a", 100), ("b", 200), ("a", 100)]).await, expected.map(Some));
    let expected = [Some(Outcome::Replayed(202)), None, Some(Outcome::Processed(303))];
    assert_eq!(deliver([("b", 200), ("a", 999), ("c", 300)]).await, expected);
    assert_eq!(world.effects().await, ["a", "b", "c"]);
}

/// A redelivered message shares a transaction too, unless it has failed before.
#[tokio::test]
async fn p15_a_failed_shared_transaction_does_not_count_as_an_attempt_for_its_messages() {
    #[idempotent(key = "id", consumer = "billing", allow_shared_consumer, coalesce = "world.lane", attempts = 1)]
    async fn once(#[tx] tx: &mut Conn, world: &World, id: &str, act: Act) -> anyhow::Result<i64> {
        world.body(tx, id, act).await
    }
    let world = World::new(1).await;
    DeadLetters::new(&world.pool).migrate().await.unwrap();
    let deliver = async |(id, act, is_redelivered): (&str, Act, bool)| {
        let received = Received::new(id).redelivered(is_redelivered);
        once(received.on(&world.pool), &world, id, act).await.ok()
    };
    let calls = [("a", Act::Pay, false), ("b", Act::Pay, false), ("c", Act::Pay, true)];
    assert_eq!(
        world.at_once(calls.map(&deliver)).await,
        [Some(Outcome::Processed(3)); 3]
    );
    assert_eq!(world.texts("SELECT message_id FROM idem_attempts").await, [""; 0]);
    let calls = [("d", Act::PanicOnce, false), ("e", Act::Fail, false)];
    assert_eq!(
        world.at_once(calls.map(&deliver)).await,
        [Some(Outcome::Processed(4)), None]
    );
    assert_eq!(world.texts("SELECT message_id FROM idem_dead_letters").await, ["e"]);
    assert_eq!(world.effects().await, ["a", "b", "c", "d"]);

    // The message that has failed before takes the later ones of its lane along, so that they do not overtake it.
    world.clear().await;
    world
        .execute("INSERT INTO idem_attempts VALUES ('billing', 'h', '-', 0, 0, NULL, 0, 0)")
        .await;
    let calls = ["f", "g", "h", "i"].map(|id| (id, Act::Pay, true));
    assert_eq!(
        world.at_once(calls.map(&deliver)).await,
        [2, 2, 3, 4].map(|count| Some(Outcome::Processed(count)))
    );
    assert_eq!(world.texts("SELECT message_id FROM idem_attempts").await, [""; 0]);
}

#[tokio::test]
async fn tenants_never_share_a_transaction() {
    let world = World::new(1).await;
    let calls = [("a", "0"), ("b", "1"), ("a", "2"), ("b", "3")].map(async |(tenant, id)| {
        pay(Tenant::new(tenant).unwrap().on(&world.pool), &world, id, Act::Pay)
            .await
            .unwrap()
    });
    assert_eq!(world.at_once(calls).await, [2, 4, 2, 4].map(Outcome::Processed));
}

/// SQLite would make the inner call wait for the outer one's lock, with or without `coalesce`.
#[tokio::test]
async fn p16_a_handler_can_call_another_coalescing_handler_without_deadlocking() {
    #[idempotent(key = "id", consumer = "billing", allow_shared_consumer, coalesce = "account")]
    async fn outer(#[tx] tx: &mut Conn, world: &World, id: &str, account: u8) -> anyhow::Result<bool> {
        run(tx, "SELECT 1").await?;
        call_inner(world, &format!("{id}!"), account).await
    }
    /// Hides the pool from the attribute. With `allow_pool`, the handler would join no group.
    async fn call_inner(world: &World, id: &str, account: u8) -> anyhow::Result<bool> {
        Ok(inner(&world.pool, id, account).await?.is_processed())
    }
    #[idempotent(key = "id", consumer = "billing", allow_shared_consumer, coalesce = "account")]
    async fn inner(#[tx] tx: &mut Conn, id: &str, account: u8) -> anyhow::Result<()> {
        Ok(run(tx, "SELECT 1").await?)
    }
    if WIRE.is_some() {
        let world = World::new(2).await;
        let delivered = tokio::time::timeout(Duration::from_mins(1), outer(&world.pool, &world, "0", 1)).await;
        assert_eq!(delivered.unwrap().unwrap(), Outcome::Processed(true));
    }
}

/// Random acts and repeated ids on several connections. Each lane's messages have to take effect in their order.
#[tokio::test]
async fn p1_random_calls_take_effect_once_and_in_order_for_each_coalesce_key() {
    #[idempotent(key = "id", consumer = "billing", allow_shared_consumer, coalesce = "lane")]
    async fn in_lane(#[tx] tx: &mut Conn, world: &World, id: &str, lane: u8, act: Act) -> anyhow::Result<i64> {
        world.body(tx, id, act).await
    }
    let world = World::new(3).await;
    let mut random = fastrand::Rng::with_seed(idem_tests::consuming::setting("IDEM_SEED", 1));
    // Errors that are swallowed, and ends of the transaction, would fail a run alone.
    let acts = [[Act::Pay; 12].as_slice(), &[Act::Tolerant, Act::Tolerant, Act::Fail]].concat();
    for _ in 0..8 {
        world.clear().await;
        let calls: Vec<_> = (11..35)
            .map(|id| (id - random.u8(..4) / 3, acts[random.usize(..acts.len())]))
            .collect();
        let committed = Mutex::new(Vec::new());
        let deliver = async |(number, act): &(u8, Act)| {
            let delivered = in_lane(&world.pool, &world, &number.to_string(), number % 4, *act).await;
            assert!(delivered.is_ok() || *act == Act::Fail, "{delivered:?}");
            if is_processed(&delivered) {
                committed.lock().unwrap().push(*number);
            }
        };
        join_all(calls.iter().map(|call| tokio::task::unconstrained(deliver(call)))).await;
        let good = calls.iter().filter(|(_, act)| *act != Act::Fail);
        let mut expected: Vec<u8> = good.map(|(number, _)| *number).collect();
        expected.dedup();
        let mut committed = committed.into_inner().unwrap();
        let mut effects = world.effects().await;
        for numbers in [&mut expected, &mut committed] {
            numbers.sort_by_key(|number| number % 4);
        }
        assert_eq!(committed, expected, "{calls:?}");
        effects.sort_by_key(|id| id.parse::<u8>().unwrap() % 4);
        assert_eq!(effects, expected.iter().map(u8::to_string).collect::<Vec<_>>());
    }
}

/// A worker's connection is pipelined, so its groups begin and end differently from a pool's.
#[tokio::test]
async fn p1_shared_transactions_work_on_the_pipelined_connections_of_workers() {
    // With one lane, no second transaction takes the pool's other connection, or conflicts with the group.
    #[idempotent(key = "id", consumer = "billing", allow_shared_consumer, coalesce = "lane")]
    async fn in_lane(tx: &mut Tx<'_, Db>, world: &World, id: &str, lane: u8, act: Act) -> anyhow::Result<i64> {
        // On loopback a delivery may end within one poll, before the next has started to wait.
        tokio::task::yield_now().await;
        tx.publish(Event::new("paid", &id).key(id))?;
        world.body(tx, id, act).await
    }
    let world = World::new(2).await;
    let workers = idem::delivery::Workers::new(&world.pool, 1);
    for (last, done) in [(Act::Fail, 4), (Act::Sql("ROLLBACK"), 5), (Act::Pay, 5)] {
        world.clear().await;
        let ids = ["0", "1", "2", "3", "4"];
        let deliver = async |id| {
            let act = if id == "4" { last } else { Act::Pay };
            Box::pin(in_lane(workers.clone(), &world, id, 0, act)).await
        };
        let results = join_all(ids.map(|id| Box::pin(tokio::task::unconstrained(deliver(id))))).await;
        assert!(results[..done].iter().all(is_processed), "{last:?}: {results:?}");
        match last {
            Act::Fail => assert_eq!(world.runs("4"), 2),
            Act::Pay => assert!(matches!(results[1], Ok(Outcome::Processed(5))), "{results:?}"),
            _ => {}
        }
        world.assert_done(&ids[..done], last).await;
    }
}

#[tokio::test]
async fn p18_deliveries_rerun_after_their_shared_transaction_times_out_are_not_blocked_by_their_old_claims() {
    #[idempotent(key = "id", consumer = "billing", allow_shared_consumer, coalesce = "id % 3", in_flight = "fail")]
    async fn impatient(#[tx] tx: &mut Conn, world: &World, id: usize) -> anyhow::Result<i64> {
        let act = if id == 0 { Act::Sql(SLOW_QUERY) } else { Act::Pay };
        world.body(tx, &id.to_string(), act).await
    }
    // SQLite has one writer, so with or without `coalesce`, calls on several connections find each other in flight.
    let world = World::new(if WIRE.is_some() { 3 } else { 1 }).await;
    // The slow query outlasts its turn, and the server goes on with it after the group has given up its connection.
    set_turn_limit(&world.pool, idem::coalescing::DEFAULT_TURN_LIMIT);
    let results = world
        .at_once((0..40).map(|id| impatient(&world.pool, &world, id)))
        .await;
    let failed: Vec<_> = results.iter().filter(|result| !is_processed(result)).collect();
    assert!(failed.is_empty(), "{} failed: {:?}", failed.len(), failed[0]);
    assert_eq!(world.effects().await.len(), 40);
}

#[tokio::test]
async fn p18_calls_with_one_coalesce_key_stay_in_order_when_the_password_is_rotated() {
    #[idempotent(key = "id", consumer = "billing", allow_shared_consumer, coalesce = "id / 1000")]
    async fn append(#[tx] tx: &mut Conn, id: usize, order: &Mutex<Vec<usize>>) -> anyhow::Result<()> {
        {
            // Only a body's last run takes effect.
            let mut order = order.lock().unwrap();
            order.retain(|earlier| *earlier != id);
            order.push(id);
        }
        Ok(run(tx, "SELECT 1").await?)
    }
    let world = World::new(3).await;
    let order = Mutex::default();
    let call = async |id| {
        if id == 100 {
            world.pool.set_connect_options((*world.pool.connect_options()).clone());
        }
        append(&world.pool, id, &order).await
    };
    for result in world.at_once((0..200).map(call)).await {
        assert!(result.unwrap().is_processed());
    }
    assert_eq!(*order.lock().unwrap(), (0..200).collect::<Vec<_>>());
}
