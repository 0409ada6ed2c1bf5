//! Messages that have to wait for one handler. Most cases run with the inbox as the only broker, and behind another.

use std::time::{Duration, SystemTime};

use idem::inbox::{Filter, State as Waits};
use idem::operator::{Actions, Disposition, InboxAction};
use idem::{Policy, Tx, idempotent};
use idem_consume::inbox::Waiting;
use idem_consume::service::{MessageId, State};
use idem_tests::consuming::until;

use super::Db;
use super::world::{Fault, Running, Script, World, assert_in_order, book, mail};

async fn act(world: &World, action: InboxAction, filter: Filter) -> u64 {
    let actions = Actions::new(&world.pool, "tests");
    let plan = actions.plan_inbox(action, &filter, usize::MAX).await.unwrap();
    actions.apply_inbox(&plan).await.unwrap().count(Disposition::Done)
}

#[tokio::test]
async fn p19_an_outage_of_a_handler_registered_with_on_lagging_does_not_delay_other_handlers() {
    for world in World::both().await {
        world.script.fail("mail", Fault::Outage);
        world
            .send(
                "mail",
                (0..200).map(|number| format!("{}/{}", number % 50, number / 50)),
            )
            .await;
        world.send("paid", (0..10).map(|number| format!("{number}/4"))).await;
        let routes = world.consumer(Waiting::new()).on_lagging("*", mail).on("paid", book);
        let running = Running::start(world.service(routes));
        world.until_applied("book", 10).await;
        running
            .until_health_says("`mails` waits for an outage to end: the provider is down")
            .await;
        let is_stored = async || {
            let copies = Filter::all().handler("mails").list(&world.pool, 1000).await;
            copies.unwrap().len() == 210
        };
        until("a copy of each mail", is_stored).await;
        assert!(world.entries().await.iter().all(|entry| entry.attempt == 1));

        world.script.fix();
        world.finish([running]).await;
        let mails = world.applied("mail").await;
        assert_eq!((mails.len(), world.script.count("book")), (210, 10));
        assert_in_order(&mails);
    }
}

/// SQLite has one writer, so a handler that hangs in its transaction stops all others.
#[super::only_on(postgres, mysql)]
#[tokio::test]
async fn p19_a_handler_that_hangs_after_an_outage_does_not_block_other_handlers() {
    let world = World::new().await;
    world.script.fail("mail first", Fault::Outage);
    world.script.fail("mail", Fault::Hang);
    world.send("mail", ["first", "first-too"]).await;
    let running = world.start();
    running.until_health_says("`mails` waits for an outage").await;
    world.send("mail", (0..20).map(|number| format!("more-{number}"))).await;
    until("a call that hangs", async || world.script.count("mail more") > 0).await;
    world.send("paid", (0..20).map(|number| format!("paid-{number}"))).await;
    world.until_applied("book", 20).await;
    world.script.fix();
    world.finish([running]).await;
    assert_eq!(world.applied("mail").await.len(), 42);
}

#[tokio::test]
async fn p19_many_messages_failing_with_row_not_found_do_not_block_the_message_that_inserts_the_row() {
    let world = World::new().await;
    world.script.fail(
        "book paid",
        Fault::Needs("SELECT 1 FROM applied WHERE name = 'book placed'"),
    );
    world
        .send("book", (0..100).map(|number| format!("paid-{number}")))
        .await;
    let running = world.start();
    until("ten failures", async || world.script.count("book paid") >= 10).await;
    world.send("book", ["placed"]).await;
    world.finish([running]).await;
    assert_eq!(world.applied("book").await.len(), 101);
}

#[tokio::test]
async fn p19_failures_caused_by_a_pending_schema_migration_do_not_use_up_attempts() {
    for world in World::both().await {
        world.script.fail("book", Fault::Needs("SELECT count(cents) FROM late"));
        world.send("book", ["a"]).await;
        let quick = Policy::patient().backoff(Duration::from_millis(10), Duration::from_millis(50));
        let running = Running::start(world.service(world.consumer(Waiting::new()).policy(&quick).on("#", book)));
        until("six calls", async || world.script.count("book") > 5).await;
        world.execute("CREATE TABLE late (id int)").await;
        let calls = world.script.count("book");
        until("six more calls", async || world.script.count("book") > calls + 5).await;
        world.execute("ALTER TABLE late ADD COLUMN cents int").await;
        world.finish([running]).await;
        assert_eq!(world.applied("").await, ["book a"]);
    }
}

#[tokio::test]
async fn p19_a_message_that_fails_because_it_arrived_before_its_predecessor_is_retried() {
    const NEEDS: Fault = Fault::Needs("SELECT 1 FROM applied WHERE name LIKE 'book %placed'");
    for world in World::both().await {
        world.script.fail("book paid", NEEDS);
        world.send("book", ["paid"]).await;
        let running = world.start();
        world.until_waiting(&[("paid", Waits::Failed)]).await;
        world.send("book", ["placed"]).await;
        world.finish([running]).await;
        assert_eq!(world.applied("").await, ["book placed", "book paid"]);
    }
    for world in World::both().await {
        world.script.fail("book k/paid", NEEDS);
        world.send("book", ["k/paid", "k/placed"]).await;
        let running = world.start();
        world
            .until_waiting(&[("k/paid", Waits::Failed), ("k/placed", Waits::Behind)])
            .await;
        running.stop().await;
        act(&world, InboxAction::Run, Filter::all()).await;
        let overtaking = world.routes(Waiting::new().overtake_missing_rows());
        world.finish([Running::start(world.service(overtaking))]).await;
        assert_eq!(world.applied("").await, ["book k/placed", "book k/paid"]);
    }
}

/// Its attempts are spread over about ten minutes.
#[tokio::test]
async fn p19_a_handler_that_keeps_failing_is_dead_lettered_without_rerunning_other_handlers() {
    let world = World::new().await;
    world
        .script
        .fail("mail", Fault::Needs("SELECT 1 FROM applied WHERE 1 = 0"));
    world.send("paid", ["k/0"]).await;
    let running = Running::start(
        world
            .service(world.routes(Waiting::new()))
            .replay_every(Duration::from_millis(50)),
    );
    let has_failed = |entry: &idem::inbox::Entry| entry.state == Waits::Failed && entry.attempt == 5;
    until("the fourth failure", async || {
        let entries = world.entries().await;
        for entry in entries
            .iter()
            .filter(|entry| entry.state == Waits::Failed && entry.attempt < 5)
        {
            let plan = idem::operator::InboxPlan::restore(InboxAction::Run, vec![(entry.position, entry.attempt)]);
            Actions::new(&world.pool, "tests").apply_inbox(&plan).await.unwrap();
        }
        entries.iter().any(has_failed)
    })
    .await;
    assert!(world.entries().await[0].due > Some(SystemTime::now() + Duration::from_mins(6)));
    assert_eq!(act(&world, InboxAction::Run, Filter::all()).await, 1);
    world.until_waiting(&[]).await;
    let letters = world.letters().await;
    assert!(
        letters.len() == 1 && letters[0].starts_with("mails: no rows"),
        "{letters:?}"
    );
    assert_eq!([world.script.count("mail"), world.script.count("book")], [5, 1]);

    world.script.fix();
    idem::DeadLetters::new(&world.pool)
        .replay(&idem::failures::Filter::all())
        .await
        .unwrap();
    world.until_applied("mail", 1).await;
    world.finish([running]).await;
}

#[idempotent(
    key = "&id[..1]",
    version = "id[2..].parse::<i64>().unwrap()",
    gapless,
    consumer = "versions",
    allow_shared_consumer
)]
async fn project(tx: &mut Tx<'_, Db>, MessageId(id): MessageId, State(script): State<Script>) -> anyhow::Result<()> {
    script.perform(tx, format!("project {id}")).await
}

#[tokio::test]
async fn p19_a_version_that_arrives_too_early_does_not_block_later_messages_of_its_key() {
    for world in World::both().await {
        world.send("changed", ["k/3", "k/2", "k/1"]).await;
        let routes = world.consumer(Waiting::new()).on("#", project);
        world.finish([Running::start(world.service(routes))]).await;
        assert_eq!(world.applied("").await, ["project k/1", "project k/2", "project k/3"]);
    }
}

#[tokio::test]
async fn p19_a_waiting_message_blocks_its_key_across_restarts_until_an_operator_discards_it() {
    for world in World::both().await {
        let start = || Running::start(world.service(world.routes(Waiting::new().lease(Duration::from_secs(3)))));
        world.script.fail("mail k/first", Fault::Later);
        world.send("paid", ["k/first"]).await;
        let former = start();
        world.until_waiting(&[("k/first", Waits::Failed)]).await;
        former.stop().await;

        world
            .send(
                "paid",
                (0..30).map(|number| format!("k/{number}")).chain(["other/0".into()]),
            )
            .await;
        let running = start();
        world.until_applied("book", 32).await;
        world.until_applied("mail", 1).await;
        assert_eq!(world.applied("mail").await, ["mail other/0"]);
        let first = &world.entries().await[0];
        assert_eq!(
            (first.handler.as_deref(), first.error.as_deref()),
            (Some("mails"), Some("not yet"))
        );
        let actions = Actions::new(&world.pool, "tests");
        let erasure = actions.plan_erasure(&["k/first".to_owned()], None).await.unwrap_err();
        assert!(erasure.to_string().contains("of the inbox"), "{erasure}");

        assert_eq!(act(&world, InboxAction::Drop, Filter::all().id("k/first")).await, 1);
        world.finish([running]).await;
        let mails = world.applied("mail k/").await;
        assert_eq!(mails.len(), 30);
        assert_in_order(&mails);
    }
}

/// A message that succeeds at once writes no row to the inbox.
#[tokio::test]
async fn p19_failing_messages_stay_at_the_broker_when_the_inbox_is_full() {
    let [_, world] = World::both().await;
    world.send("paid", ["k/0"]).await;
    let running = Running::start(world.service(world.routes(Waiting::new().max_messages(2))));
    world.broker.as_ref().unwrap().settled().await;
    world.script.fail("mail", Fault::Outage);
    world.send("mail", (1..6).map(|number| format!("k/{number}"))).await;
    until("a full inbox", async || {
        format!("{:?}", running.monitor.health()).contains("the inbox is full")
    })
    .await;
    let positions: Vec<i64> = world.entries().await.iter().map(|entry| entry.position).collect();
    assert_eq!(positions, [1, 2]);
    world.script.fix();
    world.finish([running]).await;
    let mails = world.applied("mail").await;
    assert_eq!(mails.len(), 6);
    assert_in_order(&mails);
}

#[tokio::test]
async fn p19_waiting_messages_for_a_removed_handler_are_kept_and_reported() {
    let world = World::new().await;
    world.script.fail("mail", Fault::Later);
    world.send("paid", ["a"]).await;
    let running = world.start();
    world.until_waiting(&[("a", Waits::Failed)]).await;
    running.stop().await;
    act(&world, InboxAction::Run, Filter::all()).await;
    world.script.fix();

    let running = Running::start(world.service(world.inbox.consumer().on("paid", book)));
    let is_shown = async || {
        running
            .monitor
            .health()
            .findings
            .concat()
            .contains("for the handler `mails`, which this process does not have")
    };
    until("the finding", is_shown).await;
    running.stop().await;
    world.until_waiting(&[("a", Waits::Ready)]).await;

    // Without its route, the copy becomes a letter that only its own handler gets.
    let running = Running::start(world.service(world.inbox.consumer().on("paid", book).on("other", mail)));
    world.until_waiting(&[]).await;
    running.stop().await;
    assert!(world.letters().await[0].starts_with("mails: the message has waited"));
    world.execute("DELETE FROM processed_messages").await;
    idem::DeadLetters::new(&world.pool)
        .replay(&idem::failures::Filter::all())
        .await
        .unwrap();
    let running = world.start();
    until("the replay", async || world.letters().await.is_empty()).await;
    running.stop().await;
    assert_eq!(world.applied("").await, ["book a", "mail a"]);
}
