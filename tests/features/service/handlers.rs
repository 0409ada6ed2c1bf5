//! Several handlers for one message, and the replays of their letters.

use idem::Outcome;
use idem_consume::Order;

use super::*;

fn all_three(consumer: Consumer) -> Routes {
    consumer.on("#", audit).on("#", bill).on("#", ship)
}

#[tokio::test]
async fn p1_each_other_handler_of_a_message_runs_once_when_one_handler_fails_and_is_replayed() {
    for (failing, consumer) in [("audit", "audit"), ("bill", "billing")] {
        for (fault, calls) in [
            (Fault::Permanent, 1..=1),
            (Fault::Transient, 3..=3),
            (Fault::Panic, 3..=6),
        ] {
            let test = Test::with_panics().await;
            let call = format!("{failing} a");
            test.script.fail(&call, fault);
            test.send("paid", "a", "");
            test.settle(all_three(test.consumer())).await;
            let mut others = vec!["audit a", "bill a", "ship a"];
            others.retain(|other| *other != call);
            assert_eq!(test.effects().await, others);
            assert!(
                calls.contains(&test.script.count(&call)),
                "{call}: {}",
                test.script.count(&call)
            );
            let letters = test.letters().await;
            assert!(letters.len() == 1 && letters[0].starts_with(consumer), "{letters:?}");

            // The replay must not depend on the claims of the others, which may be pruned long before.
            let prune = sqlx::query("DELETE FROM processed_messages WHERE consumer <> $1");
            prune.bind(consumer).execute(&test.pool).await.unwrap();
            test.script.mend(&call);
            test.replay_all().await;
            test.settle(all_three(test.consumer())).await;
            assert_eq!(test.sorted_effects().await, ["audit a", "bill a", "ship a"]);
            assert_eq!(test.letters().await, [""; 0]);
        }
    }
}

#[tokio::test]
async fn only_the_handler_that_times_out_gets_a_dead_letter() {
    let test = Test::new().await;
    test.script.fail("bill a", Fault::Hang);
    test.send("paid", "a", "");
    let policy = Policy::new()
        .give_up_within(Duration::from_hours(1))
        .immediate(100)
        .without_breaker();
    let consumer = test.consumer().policy(&policy).timeout(Duration::from_secs(2));
    test.settle(consumer.on("#", bill).on("#", ship)).await;
    assert_eq!(test.effects().await, ["ship a"]);
    assert_eq!(
        test.letters().await,
        ["billing: the handler was cancelled after its timeout of 2s"]
    );
}

#[tokio::test]
async fn a_message_is_not_acknowledged_until_its_last_handler_has_finished() {
    let test = Test::new().await;
    test.script.fail("audit a", Fault::Permanent);
    test.script.fail("bill a", Fault::Outage);
    test.send("paid", "a", "");
    let running = Running::start(test.service(all_three(test.consumer())));
    until("a second try", async || test.script.count("bill a") > 1).await;
    running
        .until_health_says("consumer orders: a message is held: the provider is away")
        .await;
    assert_eq!(
        (test.effects().await, test.letters().await),
        (vec!["ship a".to_owned()], vec![])
    );
    assert_eq!(test.script.count("audit a"), 1);
    running.stop().await;

    test.script.mend("bill a");
    test.settle(all_three(test.consumer())).await;
    assert_eq!(test.effects().await, ["ship a", "bill a"]);
    assert_eq!(test.letters().await, ["audit: never"]);
}

#[tokio::test]
async fn one_handlers_outage_does_not_use_up_another_handlers_attempts() {
    let test = Test::new().await;
    test.script.fail("bill a", Fault::Outage);
    test.script.fail("ship a", Fault::Later);
    test.send("paid", "a", "");
    let consumer = test.consumer();
    let running = Running::start(test.service(consumer.on("#", bill).on("#", ship)));
    until("a third try", async || test.script.count("bill a") > 2).await;
    assert_eq!(test.script.count("ship a"), 1);
    running.stop().await;
}

#[tokio::test]
async fn dead_letters_with_the_same_key_are_replayed_in_order_across_handlers() {
    let test = Test::new().await;
    let routes = || {
        test.consumer()
            .order(Order::Field("/order"))
            .on("placed", ship)
            .on("paid", bill)
    };
    for (topic, id, order) in [
        ("placed", "1", 1),
        ("paid", "2", 1),
        ("placed", "3", 1),
        ("paid", "4", 2),
    ] {
        let handler = if topic == "placed" { "ship" } else { "bill" };
        test.script.fail(&format!("{handler} {id}"), Fault::Permanent);
        test.send(topic, id, &format!(r#"{{"order": {order}}}"#));
        test.settle(routes()).await;
        test.script.mend(&format!("{handler} {id}"));
    }
    test.script.fail("ship 1", Fault::Special);
    test.replay_all().await;
    let running = Running::start(test.service(routes()));
    until("a third replay", async || test.script.count("ship 1") > 3).await;
    assert_eq!(test.effects().await, ["bill 4"]);
    test.script.mend("ship 1");
    until("all replays", async || test.effects().await.len() == 4).await;
    assert_eq!(test.effects().await, ["bill 4", "ship 1", "bill 2", "ship 3"]);
    running.stop().await;
}

#[tokio::test]
async fn a_replay_keeps_the_dead_letter_if_its_handler_no_longer_has_a_route() {
    let test = Test::new().await;
    test.script.fail("audit a", Fault::Permanent);
    test.send("paid", "a", "");
    test.settle(test.consumer().on("paid", audit)).await;
    test.replay_all().await;
    test.forget_declarations().await;
    test.settle(test.consumer().on("placed", audit).on("paid", bill)).await;
    assert!(test.letters().await[0].contains("no route leads this letter to its handler"));
    assert_eq!(test.effects().await, [""; 0]);
}

#[tokio::test]
async fn a_replay_keeps_the_dead_letter_if_its_type_is_now_ignored() {
    let test = Test::new().await;
    test.send("mail", "a", "");
    test.settle(test.consumer().on("paid", bill)).await;
    test.replay_all().await;
    test.settle(test.consumer().on("paid", bill).ignore("#")).await;
    assert!(test.letters().await[0].contains("drop the letter"));
}

#[tokio::test]
async fn dead_letters_marked_for_replay_during_an_outage_keep_their_order() {
    let test = Test::new().await;
    let routes = || test.consumer().order(Order::Key).on("#", bill);
    for (key, id) in [("x", "1"), ("y", "2"), ("x", "3")] {
        test.script.fail(&format!("bill {id}"), Fault::Permanent);
        test.send(key, id, "");
        test.settle(routes()).await;
        test.script.mend(&format!("bill {id}"));
    }
    test.script.fail("bill 2", Fault::Outage);
    DeadLetters::new(&test.pool)
        .replay(&Filter::all().key("2"))
        .await
        .unwrap();
    let running = Running::start(test.service(routes()));
    until("the outage", async || test.script.count("bill 2") > 2).await;
    test.replay_all().await;
    until("both replays", async || test.effects().await.len() == 2).await;
    assert_eq!(test.effects().await, ["bill 1", "bill 3"]);
    running.stop().await;
}

#[tokio::test]
async fn p17_claims_and_dead_letters_stay_valid_after_moving_from_a_plain_consumer_to_a_service() {
    let test = Test::new().await;
    idem::migrate(&test.pool).await.unwrap();
    test.script.fail("bill b", Fault::Permanent);
    test.send("paid", "a", "");
    test.send("paid", "b", "");
    let script = test.script.clone();
    let closure = move |message: idem_consume::Message<Postgres>| {
        let script = script.clone();
        async move {
            let id = || MessageId(message.id().to_owned());
            let _: Outcome<()> = bill(message.source(), id(), State(script.clone())).await?;
            ship(message.source(), id(), State(script)).await
        }
    };
    test.consumer()
        .run(&test.pool, test.broker.settled(), closure)
        .await
        .unwrap();
    assert_eq!(test.effects().await, ["bill a", "ship a"]);

    // The closure had stopped at the first error, so the replay has to reach both handlers, the letter's own first.
    test.script.mend("bill b");
    test.replay_all().await;
    test.send("paid", "a", "");
    test.settle(test.consumer().on("paid", ship).on("paid", bill)).await;
    assert_eq!(test.effects().await, ["bill a", "ship a", "bill b", "ship b"]);
    assert_eq!(test.letters().await, [""; 0]);
}
