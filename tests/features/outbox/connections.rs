//! P16 when the network between a relay and its database fails.

use idem_tests::Proxy;

use super::world::*;

const HOUR: Duration = Duration::from_hours(1);
const SHORT: Duration = Duration::from_millis(300);

/// A relay whose pool has one connection, and no deadline of its own.
async fn relay_at(world: &World, url: &str) -> Relay<Db, Broker> {
    let pool = world
        .fixture
        .options(1)
        .acquire_timeout(HOUR)
        .connect(url)
        .await
        .unwrap();
    let relay = Outbox::new(&pool).relay(world.broker.clone()).without_notifications();
    relay.stall_after(SHORT).on_error(|error| println!("relay: {error}"))
}

#[tokio::test]
async fn p16_the_relay_replaces_a_database_connection_that_stops_responding() {
    let world = World::new().await;
    let network = Network::before(&world.fixture.url).await;
    let _relay = start(relay_at(&world, &network.url).await.database_timeout(SHORT));
    // In a read, in a delete, and in the ping of a connection that returns to its pool or leaves it.
    let ping = if WIRE == Some(idem_tests::Wire::MySql) {
        "\u{1}\0\0\0\u{e}"
    } else {
        "S\0\0\0\u{4}"
    };
    for (number, text) in ["o.position >", "AND id IN", ping].into_iter().enumerate() {
        network.with(|faults| faults.silent_at = Some(text));
        world.publish(&format!("a{number}")).await;
        until(text, async || network.with(|faults| faults.silenced > number)).await;
        world.empties().await;
    }
    world.publish("a3").await;
    world.empties().await;
    assert_eq!(world.broker.firsts(""), numbered("a", 4));
}

#[tokio::test]
async fn p16_the_relay_is_unhealthy_but_can_be_stopped_while_the_database_is_unreachable() {
    let world = World::new().await;
    for (is_silent, reason) in [(true, "the database is not responding"), (false, "")] {
        let network = Network::before(&world.fixture.url).await;
        let relay = start(relay_at(&world, &network.url).await.database_timeout(HOUR).grace(SHORT));
        relay.rounds.let_cursors_advance().await;
        relay.is_healthy().await;
        network.with(|faults| (faults.is_silent, faults.is_down) = (is_silent, !is_silent));
        relay.stalls(reason).await;
        relay.stop().await;
    }
}

#[tokio::test]
async fn p16_the_relay_still_sends_events_when_every_statement_exceeds_its_database_timeout() {
    let world = World::new().await;
    world.publish("a1").await;
    let proxy = Proxy::start(WIRE.unwrap(), &world.fixture.url, Duration::from_millis(110)).await;
    let relay = relay_at(&world, &proxy.url(&world.fixture.url)).await;
    let _relay = start(relay.database_timeout(Duration::from_millis(100)));
    world.broker.receives("a1").await;
}

#[tokio::test]
async fn p16_the_relay_retries_a_failed_read_with_a_smaller_batch() {
    let world = World::new().await;
    let events: Vec<String> = numbered("a", 32).iter().map(|text| format!("{text:.<5000}")).collect();
    world.publish(&events.join(" ")).await;
    let network = Network::before(&world.fixture.url).await;
    network.with(|faults| faults.longest_answer = Some(100_000));
    let _relay = start(relay_at(&world, &network.url).await);
    world.empties().await;
    assert_eq!(world.broker.firsts(""), events);
}

#[tokio::test]
async fn the_relays_health_reports_that_it_is_waiting_for_an_uncommitted_event() {
    let world = World::new().await;
    let relay = start(world.relay().stall_after(SHORT));
    let mut open = world.pool.begin().await.unwrap();
    idem::publish(&mut open, event("a1")).await.unwrap();
    world.broker.answer(|_| Answer::Delay);
    world.publish("b1").await;
    relay.waits("an open transaction").await;
    world.broker.confirm_all();
    world.broker.receives("b1").await;
    relay.is_healthy().await;
    open.commit().await.unwrap();
    until("no wait", async || relay.monitor.health().wait.is_none()).await;
}

/// The servers only object to statements with more than one key.
#[super::only_on(mysql)]
#[tokio::test]
async fn p16_bulk_outbox_operations_work_with_mysqls_sql_safe_updates() {
    let world = World::new().await;
    let options = world.fixture.options(2).after_connect(|conn, _| {
        Box::pin(async move {
            sqlx::Executor::execute(conn, "SET sql_safe_updates = 1")
                .await
                .map(drop)
        })
    });
    let outbox = Outbox::new(&options.connect(&world.fixture.url).await.unwrap());
    let all = Filter::all();
    // With more keys than ranges, a statement changes the blocks of several keys.
    world
        .publish_all((0..100).map(|number| event("a").key(number / 2)))
        .await;
    let relay = outbox.relay(world.broker.clone()).attempts(1).keep_sent(HOUR);
    let relay = relay.on_error(|error| assert!(error.is::<idem::outbox::PublishError>(), "{error:?}"));
    world.broker.answer(|_| Answer::Refuse);
    assert_eq!(relay.flush().await.unwrap(), 0);
    assert_eq!(outbox.discard(&all.clone().positions([1, 2, 3, 4])).await.unwrap(), 4);
    world.broker.confirm_all();
    assert_eq!(outbox.retry(&all).await.unwrap(), 48);
    assert_eq!(relay.flush().await.unwrap(), 96);
    assert_eq!(outbox.count(&all).await.unwrap(), 0);
    assert_eq!(outbox.discard(&all.state(State::Sent)).await.unwrap(), 96);
}
