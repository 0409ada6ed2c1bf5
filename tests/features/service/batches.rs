//! Routed handlers with `each`.

use idem_consume::Inbox;
use idem_consume::service::Json;

use super::backlog::{BATCHED, GROUPED, Payload, batched};
use super::*;

#[tokio::test]
async fn p2_a_backlog_is_processed_in_batches_that_exclude_duplicates() {
    let test = Test::new().await;
    test.send_all("a", 5);
    test.settle(BATCHED(test.consumer())).await;
    let ids = test.send_all("a", 60);
    test.send_all("a", 60);
    test.settle_together(BATCHED(test.consumer()), 120).await;
    assert_eq!(test.sorted_effects().await, ids);
    assert!(ids.iter().all(|id| test.script.count(id) == 1));
    assert!(test.transactions().await < 25);
}

#[tokio::test]
async fn a_single_message_is_handled_without_waiting_for_a_batch_to_fill() {
    let test = Test::new().await;
    let ids = test.send_all("a", 1);
    test.settle_together(BATCHED(test.consumer()), 1).await;
    assert_eq!(test.effects().await, ids);
}

/// It can then be replayed by itself.
#[tokio::test]
async fn p15_a_poison_message_in_a_batch_is_dead_lettered_without_affecting_the_others() {
    for (fault, attempts) in [(Fault::Transient, 3), (Fault::Permanent, 1)] {
        let test = Test::new().await;
        test.script.fail("a10", fault);
        let ids = test.send_all("a", 30);
        test.settle_together(BATCHED(test.consumer()), 30).await;
        assert_eq!(test.sorted_effects().await, [&ids[..10], &ids[11..]].concat());
        let all = letters(&test.pool).await;
        let found: Vec<_> = all
            .iter()
            .map(|stored| (stored.letter.key.as_deref(), stored.letter.attempts))
            .collect();
        assert_eq!(found, [(Some("a10"), attempts)]);

        // A late copy finds the dead letter, and does not take effect.
        test.script.mend("a10");
        test.send_all("a", 30);
        test.settle(BATCHED(test.consumer())).await;
        assert_eq!((test.effects().await.len(), test.letters().await.len()), (29, 1));

        test.replay_all().await;
        test.settle(BATCHED(test.consumer())).await;
        assert_eq!((test.sorted_effects().await, test.letters().await), (ids, vec![]));
    }
}

#[tokio::test]
async fn batching_continues_after_a_slow_batch_fails_on_a_poison_message() {
    #[idempotent(each = "MessageId(id) in ids", key = "id", consumer = "slow", retain = "forever")]
    async fn slow(tx: &mut PgConnection, ids: Vec<MessageId>, State(script): State<Script>) -> anyhow::Result<()> {
        if ids.len() > 1 && ids.iter().any(|id| id.0 == "a05") {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        for MessageId(id) in ids {
            script.perform(tx, id).await?;
        }
        Ok(())
    }
    let test = Test::new().await;
    test.script.fail("a05", Fault::Permanent);
    let ids = test.send_all("a", 400);
    // With one key, all other messages come after the batch that fails.
    let consumer = test.consumer().order(idem_consume::Order::Field("/key"));
    test.settle_together(consumer.on("#", slow), 40).await;
    assert_eq!(test.effects().await, [&ids[..5], &ids[6..]].concat());
    let transactions = test.transactions().await;
    assert!(transactions < 200, "{transactions}");
}

#[tokio::test]
async fn p16_only_the_message_that_hangs_or_panics_in_a_batch_is_dead_lettered() {
    for (fault, error) in [
        (
            Fault::Hang,
            "batched: the handler was cancelled after its timeout of 3s",
        ),
        (Fault::Panic, "batched: the handler panicked: a10 panics"),
    ] {
        let test = Test::with_panics().await;
        test.script.fail("a10", fault);
        let ids = test.send_all("a", 30);
        let consumer = test.consumer().timeout(Duration::from_secs(3));
        test.settle_together(BATCHED(consumer), 30).await;
        assert_eq!(test.sorted_effects().await, [&ids[..10], &ids[11..]].concat());
        assert_eq!(test.letters().await, [error]);
    }
}

#[tokio::test]
async fn a_message_that_does_not_decode_is_taken_out_of_its_batch() {
    let test = Test::new().await;
    let mut ids = test.send_all("a", 10);
    test.send("paid", "broken", "{");
    ids.extend(test.send_all("b", 10));
    test.settle_together(BATCHED(test.consumer()), 21).await;
    assert_eq!(test.sorted_effects().await, ids);
    assert_eq!(test.letters().await.len(), 1);
    assert!(test.transactions().await < 9);
}

/// It leaves no rows in `idem_attempts`.
#[tokio::test]
async fn p15_a_redelivered_backlog_is_still_processed_in_shared_transactions() {
    for way in [BATCHED, GROUPED] {
        let test = Test::new().await;
        let ids = test.send_all("a", 60);
        // A first process receives the messages, and stops before any has taken effect.
        for id in &ids {
            test.script.fail(id, Fault::Hang);
        }
        let consumer = test.consumer().grace(Duration::ZERO);
        test.start_together(way(consumer), 60).await.stop().await;
        test.script.faults.lock().unwrap().clear();

        test.settle_together(way(test.consumer()), 60).await;
        assert_eq!(test.sorted_effects().await, ids);
        assert!(test.transactions().await < 20);
        assert_eq!(test.count("SELECT count(*) FROM idem_attempts").await, 0);
    }
}

#[tokio::test]
async fn p14_an_event_published_in_a_batch_inherits_the_key_of_the_message_that_caused_it() {
    #[idempotent(
        each = "MessageId(id) in ids",
        key = "id",
        consumer = "announcing",
        retain = "forever"
    )]
    async fn announce_all(tx: &mut Tx<'_, Postgres>, ids: Vec<MessageId>) -> anyhow::Result<()> {
        for MessageId(id) in ids {
            write(tx, &id).await?;
            tx.publish(Event::new("Announced", &id).caused_by(&id))?;
        }
        Ok(())
    }
    let test = Test::new().await;
    idem::Outbox::new(&test.pool).migrate().await.unwrap();
    for id in (0..20).map(|number| number.to_string()) {
        let headers = [("correlation-id", id.as_bytes()), ("event-key", id.as_bytes())];
        test.broker.publish_to("paid", &format!("m{id}"), &headers, "");
    }
    test.settle_together(test.consumer().on("#", announce_all), 20).await;
    assert!(test.transactions().await < 9);
    let inherited =
        "SELECT count(*) FROM outbox WHERE convert_from(payload, 'UTF8') = concat('\"m', aggregateid, '\"')";
    assert_eq!(test.count(inherited).await, 20);
}

#[tokio::test]
async fn p19_messages_from_the_inbox_are_delivered_in_batches() {
    let test = Test::new().await;
    let inbox = Inbox::new(&test.pool, "orders");
    inbox.migrate().await.unwrap();
    let ids: Vec<_> = (0..30).map(|number| format!("a{number:02}")).collect();
    let mut tx = test.pool.begin().await.unwrap();
    for id in &ids {
        let event = Event::new("paid", &serde_json::json!({ "key": id })).key(id);
        inbox.send(&mut tx, id, event).await.unwrap();
    }
    tx.commit().await.unwrap();
    let running = test.start_together(inbox.consumer().on("#", batched), 30).await;
    until("all effects", async || test.effects().await.len() >= 30).await;
    running.stop().await;
    assert_eq!(test.sorted_effects().await, ids);
    assert!(test.transactions().await < 10);
}

#[tokio::test]
async fn p17_a_batch_handler_can_iterate_over_the_items_inside_one_message() {
    #[idempotent(each = "part in parts", key = "part", consumer = "parts", retain = "forever")]
    async fn parts(tx: &mut PgConnection, Json(parts): Json<Vec<String>>) -> anyhow::Result<()> {
        write(tx, &parts.join(" ")).await
    }
    let test = Test::new().await;
    for (id, payload) in [("1", r#"["a", "b"]"#), ("2", r#"["b", "c", "d"]"#), ("3", r#"["e"]"#)] {
        test.send("paid", id, payload);
    }
    let consumer = test.consumer().order(idem_consume::Order::Key);
    test.settle(consumer.on("#", parts)).await;
    assert_eq!(test.effects().await, ["a b", "c d", "e"]);
}

#[tokio::test]
async fn p18_a_batch_handler_that_commits_manually_causes_a_warning() {
    #[idempotent(each = "id in ids", key = "id.0", consumer = "committing", retain = "forever")]
    async fn committing(tx: &mut PgConnection, ids: Vec<MessageId>) -> anyhow::Result<()> {
        write(tx, &ids.len().to_string()).await?;
        if ids.len() > 1 {
            sqlx::raw_sql("COMMIT").execute(tx).await?;
        }
        Ok(())
    }
    let test = Test::new().await;
    test.send_all("a", 20);
    let running = test.start_together(test.consumer().on("#", committing), 20).await;
    let has_warned = async || running.monitor.health().findings.concat().contains("`committing`");
    until("the warning", has_warned).await;
    running.stop().await;
}

#[tokio::test]
async fn startup_is_refused_for_a_batch_handler_with_invalid_parameters_or_attribute_arguments() {
    #[idempotent(each = "id in ids", key = "id.0", consumer = "mixed", retain = "forever")]
    async fn mixed(tx: &mut PgConnection, ids: Vec<MessageId>, _first: Json<Payload>) -> anyhow::Result<()> {
        write(tx, &ids.len().to_string()).await
    }
    #[idempotent(each = "id in ids", key = "id.0", consumer = "parallel", retain = "forever")]
    async fn parallel(tx: &mut PgConnection, ids: Vec<MessageId>, _all: Vec<Bytes>) -> anyhow::Result<()> {
        write(tx, &ids.len().to_string()).await
    }
    #[idempotent(key = "ids[0].0", consumer = "unclaimed", retain = "forever")]
    async fn unclaimed(tx: &mut PgConnection, ids: Vec<MessageId>) -> anyhow::Result<()> {
        write(tx, &ids.len().to_string()).await
    }
    #[idempotent(
        each = "part in parts",
        key = "part",
        consumer = "counted",
        attempts = 3,
        retain = "forever"
    )]
    async fn counted(tx: &mut PgConnection, Json(parts): Json<Vec<String>>) -> anyhow::Result<()> {
        write(tx, &parts.join(" ")).await
    }
    let test = Test::new().await;
    for (routes, advice) in [
        (test.consumer().on("#", counted), "leave `attempts` out"),
        (
            test.consumer().on("#", mixed),
            "`mixed` has `each`, so it takes one `Vec`",
        ),
        (
            test.consumer().on("#", parallel),
            "`parallel` has `each`, so it takes one `Vec`",
        ),
        (test.consumer().on("#", unclaimed), "add `each = "),
    ] {
        let refusal = refusal(test.service(routes)).await;
        assert!(refusal.contains(advice), "{refusal}");
    }
}
