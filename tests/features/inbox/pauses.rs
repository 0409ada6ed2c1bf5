//! A key's order while a handler is paused.

use idem_consume::inbox::Waiting;

use super::world::{Running, World, book, end, mail};

#[tokio::test]
async fn p19_a_paused_handler_holds_up_the_later_messages_of_its_keys_and_no_others() {
    for world in World::both().await {
        let running = world
            .start_paused(|| world.service(world.three_handlers()), "books")
            .await;
        world.send("book", ["k/0"]).await;
        world.send("end", ["k/1", "other/1"]).await;
        world.until_applied("end other", 1).await;
        world.until_held_up("k/1", "books").await;
        assert!(running.monitor.health().is_healthy());

        world.resume("books").await;
        world.finish([running]).await;
        assert_eq!(world.applied("").await, ["end other/1", "book k/0", "end k/1"]);
    }
}

#[tokio::test]
async fn p22_pausing_a_handler_that_gets_every_message_or_lags_stops_no_other() {
    let world = World::new().await;
    let audit = || world.service(world.consumer(Waiting::new()).on("#", mail).on("book", book));
    let running = world.start_paused(audit, "mails").await;
    world.send("only for the audit", ["k/0"]).await;
    world.send("book", ["k/1", "k/2"]).await;
    world.until_applied("book", 2).await;
    running.stop().await;

    let world = World::new().await;
    let lagging = || world.service(world.consumer(Waiting::new()).on_lagging("mail", mail).on("end", end));
    let running = world.start_paused(lagging, "mails").await;
    world.send("mail", ["k/0"]).await;
    world.send("end", ["k/1"]).await;
    world.until_applied("end", 1).await;
    running.stop().await;
}

#[tokio::test]
async fn p17_a_pause_that_an_earlier_release_has_stored_lets_other_handlers_overtake() {
    let world = World::new().await;
    world
        .start_paused(|| world.service(world.three_handlers()), "books")
        .await
        .stop()
        .await;
    world.execute("UPDATE idem_pauses SET version = 1").await;
    let running = Running::start(world.service(world.three_handlers()));
    world.send("book", ["k/0"]).await;
    world.send("end", ["k/1"]).await;
    world.until_applied("end", 1).await;
    running.stop().await;
    assert_eq!(world.applied("").await, ["end k/1"]);
}
