//! The rules of operators' actions on one database. Each test runs through the console, and through the command line.

use std::sync::Mutex;
use std::time::Duration;

use idem::effects::{Effect, Provider, Settled, Status};
use idem::error::Marked;
use idem::failures::{Filter, Put, Reason};
use idem::operator::{Actions, Operator, Settlement, Table};
use idem::{DeadLetters, Delivery, Outcome, Pruner, Received, Verdict, outbox};
use idem_console::Console;
use serde_json::Value;

use super::Db;
use crate::fronts::{Change, Front, has};
use crate::http::Site;
use crate::store::{Store, event};

macro_rules! through_both {
    ($($name:ident)*) => {
        mod console {
            $(#[tokio::test] async fn $name() {
                let store = super::Store::<super::Db>::new().await;
                let site = super::Site::of(super::Console::new(&store.pool)).await;
                super::$name(&store, &super::Front::Console(site)).await;
            })*
        }
        mod command_line {
            $(#[tokio::test] async fn $name() {
                let store = super::Store::<super::Db>::new().await;
                super::$name(&store, &super::Front::CommandLine(store.url())).await;
            })*
        }
    };
}

through_both! {
    p18_a_replay_warns_of_later_messages_only_if_its_dead_letter_has_an_ordering_key
    a_drop_skips_dead_letters_that_change_during_its_confirmation
    p13_an_external_call_cannot_be_marked_undone_while_its_dead_letter_awaits_replay
    p13_a_bulk_replay_skips_and_lists_dead_letters_whose_charge_was_refunded
    resolving_an_external_call_is_refused_if_another_operator_resolved_it_meanwhile
    repeating_a_resend_does_not_queue_an_event_twice
    a_dead_letter_is_kept_if_its_corrected_payload_duplicates_another_message
    a_dead_letter_also_shows_different_payloads_that_were_later_sent_with_its_key
    a_drop_warns_when_the_producer_has_resent_a_dead_letter_with_another_payload
    a_payload_correction_is_validated_and_recorded_in_the_history
    erasing_a_messages_data_still_prevents_it_from_running_again
    erasing_is_refused_with_a_list_of_the_messages_unfinished_work
    inbox_messages_can_be_run_or_dropped_unless_a_worker_has_taken_them
    p19_the_inbox_shows_which_handler_blocks_a_waiting_message
    operator_changes_succeed_unrecorded_when_the_history_table_is_missing
}

async fn inbox_messages_can_be_run_or_dropped_unless_a_worker_has_taken_them(store: &Store<Db>, front: &Front) {
    let inbox = idem::inbox::Queue::new(&store.pool, "billing");
    inbox.migrate().await.unwrap();
    let send = async |id| {
        let tomorrow = std::time::SystemTime::now() + Duration::from_hours(24);
        let mut tx = store.pool.begin().await.unwrap();
        let event = idem::Event::new("remind", &1).not_before(tomorrow);
        inbox.send(&mut tx, id, event).await.unwrap();
        tx.commit().await.unwrap();
    };
    send("early").await;
    front.make(Change::Inbox("run")).await.done(&["1 message"]);
    send("unwanted").await;
    send("<b>busy").await;
    let shown = front.inbox().await;
    has(&shown, &["early", "ready", "unwanted", "delayed", "busy"]);
    assert_eq!(shown.contains("<b>"), matches!(front, Front::CommandLine(_)));

    let question = front.ask(Change::Inbox("drop")).await;
    execute(store, "UPDATE idem_inbox SET leased_by = 7 WHERE id = 3").await;
    send("late").await;
    question.confirm().await.done(&["permanently", "changed"]);
    let left = idem::inbox::Filter::all().list(&store.pool, 10).await.unwrap();
    let left: Vec<String> = left
        .iter()
        .map(|entry| format!("{} {}", entry.id, entry.state.name()))
        .collect();
    assert_eq!(left, ["early ready", "<b>busy taken", "late delayed"]);
    has(
        &front.history("unwanted").await,
        &["dropped the message from the inbox"],
    );
}

async fn p19_the_inbox_shows_which_handler_blocks_a_waiting_message(store: &Store<Db>, front: &Front) {
    use idem::inbox::{Queue, State};
    use idem::internal::{NewRow, Wait};
    let inbox = Queue::new(&store.pool, "billing");
    inbox.migrate().await.unwrap();
    let wait = Wait {
        state: State::Behind,
        is_row_missing: false,
        after: Duration::from_hours(1),
        attempt: 1,
        error: None,
        held_up_by: None,
        holds_key: true,
    };
    let content = (&b"{}"[..], &[][..], std::time::SystemTime::now());
    let copy = NewRow::copy("books", ["evt-2", "ended"], content, Some(7), wait);
    inbox.put(&[copy]).await.unwrap();
    execute(store, "UPDATE idem_inbox SET held_up_by = 'mails'").await;
    if let Front::Console(site) = front {
        for page in ["/inbox", "/message?id=evt-2"] {
            site.get(page).await.has(200, &["Held up by", "handler=mails"]);
        }
    } else {
        has(&front.inbox().await, &["behind", "held up by `mails`"]);
        let message = &store.idem("inbox list --json").json()["messages"][0];
        assert_eq!(
            (&message["held_up_by"], &message["error"]),
            (&"mails".into(), &Value::Null)
        );
    }
}

async fn execute(store: &Store<Db>, statement: &'static str) {
    sqlx::raw_sql(statement).execute(&store.pool).await.unwrap();
}

async fn a_drop_skips_dead_letters_that_change_during_its_confirmation(store: &Store<Db>, front: &Front) {
    for key in ["a", "b", "c"] {
        store.give_up(key, b"{}", "no account").await;
    }
    let question = front.ask(Change::Drop("dead")).await;
    store.letters.replay(&Filter::all().ids([1])).await.unwrap();
    store.letters.replay_corrected(2, b"[1]").await.unwrap();
    question.confirm().await.done(&["never takes effect"]);
    assert_eq!(store.states().await, ["1 replay", "2 replay"]);

    let question = front.ask(Change::Drop("replay")).await;
    store.letters.replay_corrected(2, b"[2]").await.unwrap();
    question.confirm().await.done(&[]);
    assert_eq!(store.states().await, ["2 replay"]);
    has(&front.history("c").await, &["dropped dead letter 3"]);
}

async fn p13_an_external_call_cannot_be_marked_undone_while_its_dead_letter_awaits_replay(
    store: &Store<Db>,
    front: &Front,
) {
    let key = store.charge("charge", "a", Some("ch_1")).await;
    store.give_up("a", b"{}", "the body failed").await;
    let question = front.ask(Change::Settle(key, "undone")).await;
    store.letters.replay(&Filter::all()).await.unwrap();
    question.confirm().await.refused(&["dead letter 1 is marked"]);
    front
        .make(Change::Settle(key, "undone"))
        .await
        .refused(&["dead letter 1 is marked"]);
    assert_eq!(store.ledger.show(&key).await.unwrap().unwrap().status, Status::Stranded);

    // A program's webhook reports a refund that has happened, so that is recorded, and the replay is called off.
    assert_eq!(store.ledger.settle_undone(&key).await.unwrap(), Settled::Now);
    assert_eq!(store.states().await, ["1 dead"]);
}

async fn p13_a_bulk_replay_skips_and_lists_dead_letters_whose_charge_was_refunded(store: &Store<Db>, front: &Front) {
    let refunded = store.charge("charge", "a", Some("ch_1")).await;
    let mail = store.charge("mail", "a", None).await;
    let refunded_without_key = store.charge("charge", "c", Some("ch_3")).await;
    for key in ["a", "b"] {
        store.give_up(key, b"{}", "the body failed").await;
    }
    let received = Received::new("{}").header("idem-id", "c");
    store.letters.put_without_key("orders", &received, "no").await.unwrap();
    execute(store, "UPDATE idem_effects SET ends_at = 0").await;
    for key in [refunded, refunded_without_key] {
        front.make(Change::Settle(key, "undone")).await.done(&[]);
    }

    front
        .make(Change::ReplayAll)
        .await
        .done(&["skips 2 dead letters", "refunded charge: 1, 3."]);
    assert_eq!(store.letters.replay(&Filter::all()).await.unwrap(), 1);
    front.make(Change::Settle(mail, "done")).await.done(&[]);
    assert_eq!(store.states().await, ["1 dead", "2 replay", "3 dead"]);

    front.make(Change::Replay(1)).await.done(&["is charged again"]);
    assert_eq!(store.states().await, ["1 replay", "2 replay", "3 dead"]);
}

async fn resolving_an_external_call_is_refused_if_another_operator_resolved_it_meanwhile(
    store: &Store<Db>,
    front: &Front,
) {
    for (message, answers, status) in [
        ("a", ["not done", "done"], None),
        ("b", ["done", "not done"], Some("1")),
    ] {
        let key = store.charge("charge", message, None).await;
        let first = front.ask(Change::Settle(key, answers[0])).await;
        let second = front.ask(Change::Settle(key, answers[1])).await;
        first.confirm().await.done(&[]);
        second.confirm().await.refused(&["has changed in the meantime"]);
        // The console shows the first answer before it asks, and the command line needs `--replace`.
        if let Front::CommandLine(_) = front {
            front
                .make(Change::Settle(key, answers[1]))
                .await
                .refused(&["cannot be settled"]);
        }
        assert_eq!(
            store.ledger.show(&key).await.unwrap().unwrap().result.as_deref(),
            status
        );
    }
}

#[tokio::test]
async fn only_one_of_two_concurrent_resolutions_of_an_external_call_succeeds() {
    let store = Store::<Db>::new().await;
    let actions = Actions::new(&store.pool, "test");
    for round in 0..10 {
        let key = store.charge("charge", &format!("m-{round}"), None).await;
        let settle = async |answer| {
            actions
                .apply_settlement(&actions.plan_settlement(key).await?, &answer)
                .await
        };
        let (one, other) = tokio::join!(settle(Settlement::NotDone), settle(Settlement::Done(Value::Null)));
        assert_ne!(one.is_ok(), other.is_ok(), "{one:?} {other:?}");
    }
}

async fn repeating_a_resend_does_not_queue_an_event_twice(store: &Store<Db>, front: &Front) {
    store
        .publish([event("orders", "7", "a"), event("orders", "7", "b")])
        .await;
    assert_eq!(store.relay("").await, ["a", "b"]);
    for _ in 0..3 {
        let stale = front.ask(Change::ResendAll).await;
        front.make(Change::ResendAll).await.done(&["2 events"]);
        front.make(Change::ResendAll).await.done(&["skipped 2 events"]);
        assert_eq!(store.outbox.resend(&outbox::Filter::all()).await.unwrap(), 0);
        assert_eq!(store.relay("").await, ["a", "b"]);
        stale.confirm().await.done(&["skipped 2 events"]);
        assert_eq!(store.relay("").await, [""; 0]);
    }
    assert_eq!(store.outbox.resend(&outbox::Filter::all()).await.unwrap(), 2);
}

/// Replays letters whose payload names an order, and returns the orders that were placed.
async fn place_orders(store: &Store<Db>) -> Vec<String> {
    let placed = &Mutex::new(Vec::new());
    let worker = DeadLetters::worker(&store.pool).on("orders", move |letter| async move {
        let order = letter.json::<Value>()?["order"].to_string();
        let delivery = Delivery::of("orders", &order);
        let outcome = delivery
            .once(letter.source(), async |_| Ok::<_, idem::Error>(()))
            .await?;
        if outcome.is_processed() {
            placed.lock().unwrap().push(order);
        }
        Ok::<_, idem::Error>(())
    });
    worker.run_once().await.unwrap();
    placed.lock().unwrap().clone()
}

async fn a_dead_letter_is_kept_if_its_corrected_payload_duplicates_another_message(store: &Store<Db>, front: &Front) {
    const FIRST: &str = r#"{"order":1}"#;
    for payload in [r#"{"order":1"#, r#"{"order":2"#] {
        store
            .letters
            .put_without_key("orders", &Received::new(payload), "no")
            .await
            .unwrap();
    }
    front.make(Change::Correct(1, FIRST)).await.done(&[]);
    front
        .make(Change::Correct(2, FIRST))
        .await
        .refused(&["dead letter 1 had another payload"]);
    assert_eq!(place_orders(store).await, ["1"]);
    front
        .make(Change::Correct(2, FIRST))
        .await
        .refused(&["dead letter 1 had another payload"]);

    // Only the replay can tell that these other bytes are the same message.
    front.make(Change::Correct(2, r#"{"order":1,"a":0}"#)).await.done(&[]);
    assert_eq!(place_orders(store).await, [""; 0]);
    let kept = store.letters.show(2).await.unwrap().unwrap();
    assert_eq!(kept.original.unwrap(), br#"{"order":2"#);
    has(&kept.letter.error, &["is a duplicate"]);
    front.make(Change::Correct(2, r#"{"order":2}"#)).await.done(&[]);
    assert_eq!(place_orders(store).await, ["2"]);
    assert_eq!(store.states().await, [""; 0]);
}

/// Delivers the message `a` to a handler that always fails for good.
async fn deliver(store: &Store<Db>, payload: &str) {
    let received = Received::new(payload);
    let fail =
        async |_: &mut <Db as sqlx::Database>::Connection| Err::<(), anyhow::Error>(Marked::permanent("no").into());
    let result = Delivery::of("billing", "a")
        .attempt(1, received.on(&store.pool), fail)
        .await;
    let reason = Reason::GivenUp;
    assert_eq!(received.verdict(&result), Verdict::Acknowledge { reason });
}

async fn a_dead_letter_also_shows_different_payloads_that_were_later_sent_with_its_key(
    store: &Store<Db>,
    front: &Front,
) {
    for payload in ["[-100]", "[-100]", "[4711]", "[4711]"] {
        deliver(store, payload).await;
    }
    let put = store
        .letters
        .put(Delivery::of("billing", "a"), &Received::new("[4712]"), "no")
        .await;
    assert_eq!(put.unwrap(), Put::AlreadyGivenUp);
    assert_eq!(store.states().await, ["1 dead"]);
    has(&front.letter(1).await, &["-100", "4711", "4712"]);

    // The copies stay for as long as their letter does.
    execute(store, "UPDATE idem_history SET acted_at = 0").await;
    let pruner = Pruner::new(&store.pool);
    assert_eq!(pruner.run_once().await.unwrap().records, 0);
    front.make(Change::Drop("dead")).await.done(&[]);
    assert_eq!(pruner.run_once().await.unwrap().records, 2);
    let records = Actions::new(&store.pool, "test")
        .history(&[], 10)
        .await
        .unwrap()
        .unwrap();
    assert_eq!(records.len(), 1, "{records:?}");
}

/// A dead letter that gets such a payload during the confirmation is skipped.
async fn a_drop_warns_when_the_producer_has_resent_a_dead_letter_with_another_payload(
    store: &Store<Db>,
    front: &Front,
) {
    let resend = async |key: &str| {
        let corrected = Received::new("[2]");
        let put = store.letters.put(Delivery::of("billing", key), &corrected, "no").await;
        assert_eq!(put.unwrap(), Put::AlreadyGivenUp);
    };
    for key in ["a", "b", "c"] {
        store.give_up(key, b"[1]", "no").await;
    }
    resend("b").await;
    let question = front.ask(Change::Drop("dead")).await;
    resend("c").await;
    let warning = "another payload for 1 dead letter, which may be a correction: 2.";
    question.confirm().await.done(&[warning]);
    assert_eq!(store.states().await, ["3 dead"]);
}

async fn a_payload_correction_is_validated_and_recorded_in_the_history(store: &Store<Db>, front: &Front) {
    store.give_up("a", br#"{"cents":-100}"#, "negative").await;
    front
        .make(Change::Correct(1, r#"{"cents":99900"#))
        .await
        .refused(&["not valid JSON"]);
    assert_eq!(store.states().await, ["1 dead"]);
    front.make(Change::Correct(1, r#"{"cents":99900}"#)).await.done(&[]);
    let worker = DeadLetters::worker(&store.pool).on("billing", |letter| async move {
        let delivery = Delivery::of("billing", "a");
        delivery.once(letter.source(), async |_| Ok::<_, idem::Error>(())).await
    });
    assert_eq!(worker.run_once().await.unwrap().done, 1);
    let who = match front {
        Front::Console(_) => "token (console)",
        Front::CommandLine(_) => "on-call (command line)",
    };
    let parts = [
        who,
        "corrected the payload of dead letter 1",
        r#"{"cents":-100}"#,
        r#"{"cents":99900}"#,
    ];
    has(&front.history("a").await, &parts);
}

async fn erasing_a_messages_data_still_prevents_it_from_running_again(store: &Store<Db>, front: &Front) {
    const SECRET: &str = "jo@example.org";
    let process = async |key: &str| {
        let delivery = Delivery::of("billing", key);
        delivery
            .replay(&store.pool, async |_| Ok::<_, idem::Error>(SECRET.to_owned()))
            .await
            .unwrap()
    };
    let charge = store.charge("charge", "a", Some(SECRET)).await;
    let others = store.charge("charge", "b", Some(SECRET)).await;
    for key in ["a", "b"] {
        assert!(process(key).await.is_processed());
    }
    let received = Received::new(SECRET).header("idem-id", "a");
    store
        .letters
        .put_without_key("orders", &received, SECRET)
        .await
        .unwrap();
    front.make(Change::Correct(1, "jo@example.com")).await.done(&[]);
    store.letters.archive(&Filter::all()).await.unwrap();
    store
        .publish([event("orders", "a", SECRET), event("orders", "b", "other")])
        .await;
    store.relay("").await;

    let kinds = [
        "1 stored result",
        "1 archived letter",
        "1 effect",
        "1 sent event",
        "1 history record",
    ];
    front.make(Change::Erase("a")).await.done(&kinds);
    let history = front.history("a").await;
    assert!(history.contains("erased") && !history.contains("jo@"), "{history}");
    assert!(store.letters.show(1).await.unwrap().is_none());
    assert_eq!(
        store
            .outbox
            .count(&outbox::Filter::all().state(outbox::State::Sent))
            .await
            .unwrap(),
        1
    );
    assert_eq!(
        store.ledger.settle(&charge, &SECRET.to_owned()).await.unwrap(),
        Settled::AlreadyDone
    );
    let entry = store.ledger.show(&charge).await.unwrap().unwrap();
    assert_eq!(
        (&*entry.request, entry.result, entry.status),
        ("", None, Status::Applied)
    );
    assert!(store.ledger.show(&others).await.unwrap().unwrap().result.is_some());
    assert_eq!(
        [process("a").await, process("b").await],
        [Outcome::Duplicate, Outcome::Replayed(SECRET.to_owned())]
    );
    front
        .make(Change::Erase("a"))
        .await
        .done(&["no payload, request or result is stored"]);

    // Even without the claim, the provider is not called again.
    let operator = Operator::new(&store.pool);
    let claims = operator.find(Table::Plain, "billing", "a").await.unwrap();
    assert_eq!(operator.forget(&claims[0]).await.unwrap(), 1);
    let provider = Provider::keyed(Duration::from_hours(24));
    let effect = Effect::new(
        "charge",
        provider,
        &"a".to_owned(),
        async |_| -> Result<String, idem::effects::Failed> { panic!("a second charge") },
    );
    let error = Delivery::of("billing", "a")
        .effect(&store.pool, effect)
        .await
        .unwrap_err();
    has(&error.to_string(), &["but its result was erased"]);
}

async fn erasing_is_refused_with_a_list_of_the_messages_unfinished_work(store: &Store<Db>, front: &Front) {
    let uncertain = store.charge("charge", "a", None).await;
    store.give_up("a", b"{}", "uncertain").await;
    store.publish([event("orders", "a", "payload")]).await;
    let names = [
        "dead letter 1 of",
        &format!("the uncertain effect {uncertain}"),
        "the unsent event at position 1",
    ];
    front.make(Change::Erase("a")).await.refused(&names);

    let key = store.charge("charge", "b", Some("ch_2")).await;
    let processed = Delivery::of("billing", "b")
        .once(&store.pool, async |_| Ok::<_, idem::Error>(()))
        .await;
    assert!(processed.unwrap().is_processed());
    let question = front.ask(Change::Erase("b")).await;
    let put = store
        .letters
        .put(Delivery::of("mail", "b"), &Received::new("{}"), "no")
        .await;
    assert_eq!(put.unwrap(), Put::Stored(2));
    question.confirm().await.refused(&["dead letter 2 of"]);
    assert!(store.ledger.show(&key).await.unwrap().unwrap().result.is_some());
}

async fn operator_changes_succeed_unrecorded_when_the_history_table_is_missing(store: &Store<Db>, front: &Front) {
    execute(store, "DROP TABLE idem_history").await;
    let key = store.charge("charge", "z", None).await;
    front
        .make(Change::Settle(key, "not done"))
        .await
        .done(&["nothing was recorded"]);

    // A producer's copy gets a letter of its own.
    for payload in ["[1]", "[2]", "[2]"] {
        deliver(store, payload).await;
    }
    assert_eq!(store.states().await, ["1 dead", "2 dead"]);
    front.make(Change::Drop("dead")).await.done(&["nothing was recorded"]);
    assert_eq!(store.states().await, [""; 0]);
    assert_eq!(Pruner::new(&store.pool).run_once().await.unwrap().records, 0);
}

async fn p18_a_replay_warns_of_later_messages_only_if_its_dead_letter_has_an_ordering_key(
    store: &Store<Db>,
    front: &Front,
) {
    for (id, key) in [("pro", "customer-7"), ("team", "customer-8"), ("keyless", "")] {
        let received = Received::new("{}").header("event-key", key);
        let put = store
            .letters
            .put(Delivery::of("billing", id), &received, "no such plan");
        assert!(matches!(put.await.unwrap(), Put::Stored(_)));
    }
    assert!(store.idem("dead show 1").done().contains("its ordering key"));
    assert!(!store.idem("dead show 3").done().contains("its ordering key"));

    let warning = "Later messages with the same ordering key may already have been applied";
    has(
        &store.idem("dead replay --all --dry-run").done(),
        &["ordering key (their ids are 1, 2).", warning],
    );
    let unasked = store.idem("dead replay --all");
    has(&unasked.stderr, &["overwrite newer data", "`--yes`"]);
    assert_eq!(store.states().await, ["1 dead", "2 dead", "3 dead"]);
    front.make(Change::Replay(1)).await.done(&[warning]);
    front.make(Change::Correct(2, "[]")).await.done(&[warning]);
    let keyless = front.make(Change::Replay(3)).await;
    assert!(!keyless.text.contains("ordering"), "{keyless:?}");
    assert_eq!(store.states().await, ["1 replay", "2 replay", "3 replay"]);
}
