//! A handler's own timeout, backoff, limit and rate, and a service's defaults, all in the short form.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use idem::inbox::State as Waits;
use idem::{DeadLetters, Policy, Tx, idempotent};
use idem_consume::service::{MessageId, State};
use idem_tests::consuming::until;

use super::Db;
use super::world::{Fault, Running, Script, World, book, mail, numbered, refusal};

#[idempotent(key = "id", consumer = "syncs", attempts = 2, timeout = "1s", backoff = "10ms..10ms")]
async fn sync(tx: &mut Tx<'_, Db>, MessageId(id): MessageId, State(script): State<Script>) -> anyhow::Result<()> {
    script.perform(tx, format!("sync {id}")).await
}

#[idempotent(key = "id", consumer = "reports", backoff = "10h..20h")]
async fn report(tx: &mut Tx<'_, Db>, MessageId(id): MessageId, State(script): State<Script>) -> anyhow::Result<()> {
    script.perform(tx, format!("report {id}")).await
}

async fn until_letters(world: &World, count: usize) -> Vec<String> {
    until("the letters", async || world.letters().await.len() == count).await;
    world.letters().await
}

#[tokio::test]
async fn p22_a_handlers_own_timeout_cancels_its_calls_on_every_route_and_in_replays() {
    for world in World::both().await {
        world.script.fail("sync", Fault::Hang);
        world.send("sync", ["a"]).await;
        let service = world.short_form().on("sync", sync).timeout(Duration::from_hours(1));
        let running = Running::start(service.replay_every(Duration::from_millis(50)));
        let letters = until_letters(&world, 1).await;
        assert_eq!(letters, ["syncs: the handler was cancelled after its timeout of 1s"]);

        let calls = world.script.count("sync");
        let table = DeadLetters::new(&world.pool);
        let all = idem::failures::Filter::all();
        table.replay(&all).await.unwrap();
        until("the end of the replay", async || {
            table.list(&all, 1).await.unwrap()[0].state == idem::failures::State::Dead
        })
        .await;
        assert_eq!(world.letters().await, letters);
        assert_eq!(world.script.count("sync"), calls + 1);
        running.stop().await;
    }
}

#[tokio::test]
async fn p22_a_handlers_own_backoff_replaces_the_services_policy_for_that_handler_only() {
    for world in World::both().await {
        world.script.fail("", Fault::Panic);
        world.send("paid", ["a"]).await;
        let quick = Policy::patient().backoff(Duration::from_millis(10), Duration::from_millis(10));
        let service = world.short_form().on("paid", report).on("paid", book).policy(&quick);
        let running = Running::start(service);
        assert!(until_letters(&world, 1).await[0].starts_with("books: "));
        world.until_waiting(&[("a", Waits::Failed)]).await;
        let due = world.entries().await[0].due.unwrap();
        let delay = due.duration_since(SystemTime::now()).unwrap();
        assert!(Duration::from_hours(8) < delay && delay <= Duration::from_hours(10));
        assert_eq!([world.script.count("report"), world.script.count("book")], [1, 5]);
        running.stop().await;
    }
}

#[tokio::test]
async fn a_services_default_timeout_applies_to_a_handler_without_its_own() {
    let world = World::new().await;
    world.script.fail("book", Fault::Hang);
    world.send("book", ["a"]).await;
    let service = world.short_form().timeout(Duration::from_secs(1)).on("book", book);
    let running = Running::start(service);
    until("the timeout", async || {
        let mut errors = world.entries().await.into_iter().filter_map(|entry| entry.error);
        errors.any(|error| error.contains("after its timeout of 1s"))
    })
    .await;
    world.script.fix();
    world.finish([running]).await;
}

#[super::only_on(postgres, mysql)]
#[tokio::test]
async fn p22_a_handlers_own_limit_holds_across_its_routes_and_leaves_the_other_places_free() {
    let [_, world] = World::both().await;
    world.script.fail("mail", Fault::Hang);
    world.send("mail", numbered("broker-", 10)).await;
    let mut tx = world.pool.begin().await.unwrap();
    for id in numbered("inbox-", 10) {
        let event = idem::Event::new("mail", &());
        world.inbox.send(&mut tx, &id, event).await.unwrap();
    }
    tx.commit().await.unwrap();

    let running = Running::start(world.short_form().limit_of(mail, 2).on("mail", mail).on("book", book));
    until("two calls", async || world.script.count("mail") >= 2).await;
    world.send("book", numbered("", 20)).await;
    world.until_applied("book", 20).await;
    assert_eq!(world.script.count("mail"), 2);

    world.script.fix();
    world.finish([running]).await;
    assert_eq!(world.applied("mail").await.len(), 20);
}

#[super::only_on(postgres, mysql)]
#[tokio::test]
async fn a_services_limit_bounds_all_its_handlers_together() {
    let world = World::with_connections(10).await;
    world.script.fail("", Fault::Hang);
    world.send("paid", numbered("", 10)).await;
    let running = Running::start(world.short_form().on("paid", mail).on("paid", book).limit(3));
    until("three calls", async || world.script.count("") >= 3).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(world.script.count(""), 3);

    world.script.fix();
    world.finish([running]).await;
}

#[tokio::test]
async fn p22_a_handlers_own_rate_holds_up_no_other_handler_and_is_no_stall() {
    for world in World::both().await {
        world.send("mail", numbered("", 100)).await;
        world.send("book", numbered("", 20)).await;
        let service = world.short_form().on("mail", mail).on("book", book);
        let running = Running::start(service.rate_of(mail, 1, Duration::from_hours(1)));
        world.until_applied("book", 20).await;
        world.until_applied("mail", 1).await;
        assert_eq!(world.script.count("mail"), 1);
        assert!(running.monitor.health().is_healthy());
        running.stop().await;
    }
}

#[tokio::test]
async fn p22_a_handlers_own_rate_spaces_its_replays_too() {
    let world = World::new().await;
    let table = DeadLetters::new(&world.pool);
    world.send("mail", numbered("", 3)).await;
    let running = Running::start(world.short_form().on("book", book));
    until_letters(&world, 3).await;
    running.stop().await;

    let starts = Arc::new(Mutex::new(Vec::new()));
    let noted = Arc::clone(&starts);
    let service = world
        .short_form()
        .on("book", book)
        .on("mail", mail)
        .around(move |call| {
            noted.lock().unwrap().push(Instant::now());
            call.run()
        });
    let began = Instant::now();
    table.replay(&idem::failures::Filter::all()).await.unwrap();
    let running = Running::start(service.rate_of(mail, 1, Duration::from_secs(2)));
    until_letters(&world, 0).await;
    running.stop().await;
    assert!(starts.lock().unwrap()[2] - began >= Duration::from_millis(3990));
}

#[tokio::test]
async fn a_limit_or_a_rate_that_cannot_work_stops_the_start() {
    let world = World::new().await;
    let service = || world.short_form().on("book", book);
    let second = Duration::from_secs(1);
    assert!(
        refusal(service().limit_of(mail, 1))
            .await
            .contains("`mail` has a limit or a rate, but no route")
    );
    assert!(
        refusal(service().limit_of(book, 0))
            .await
            .contains("a limit of zero calls")
    );
    assert!(refusal(service().limit(0)).await.contains("a limit of zero calls"));
    assert!(
        refusal(service().rate_of(book, 0, second))
            .await
            .contains("would never start one")
    );
    assert!(
        refusal(service().timeout(Duration::ZERO))
            .await
            .contains("would cancel every delivery")
    );
}

#[tokio::test]
async fn p22_duplicates_do_not_use_up_a_handlers_rate_and_save_no_turns_for_later() {
    let world = World::new().await;
    world.send("mail", ["ann/0"]).await;
    world
        .finish([Running::start(world.short_form().on("mail", mail))])
        .await;

    world
        .send("mail", ["ann/0"; 10].into_iter().chain(["ann/1", "ann/2"]))
        .await;
    let service = world.short_form().on("mail", mail);
    let running = Running::start(service.rate_of(mail, 1, Duration::from_hours(1)));
    world.until_applied("mail ann/1", 1).await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    running.stop().await;
    assert_eq!(world.applied("").await, ["mail ann/0", "mail ann/1"]);
}
