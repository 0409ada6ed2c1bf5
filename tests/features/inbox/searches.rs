//! The inbox is searched when there is a reason to. Other tests' writes would be such reasons, so each of these runs in
//! a process of its own.

use std::time::{Duration, Instant};

use idem::Event;
use idem::inbox::Queue;
use idem::internal::{NewRow, Subscription};
use idem_consume::Inbox;
use idem_tests::consuming::until;
use idem_tests::{Proxy, Wire};
use tokio::time::sleep;

use super::world::{Running, World, book};
use crate::has_run_elsewhere;

#[tokio::test]
async fn p23_a_job_that_arrives_alone_costs_one_search_one_lease_and_one_deletion_beside_the_polls() {
    const JOBS: usize = 10;
    if has_run_elsewhere() {
        return;
    }
    let mut world = World::with_connections(10).await;
    let url = world.fixture.url.clone();
    let wire = if url.starts_with("postgres") {
        Wire::Postgres
    } else {
        Wire::MySql
    };
    let proxy = Proxy::start(wire, &url, Duration::ZERO).await;
    world.pool = world.fixture.options(10).connect(&proxy.url(&url)).await.unwrap();
    world.inbox = Inbox::new(&world.pool, "billing");
    let running = Running::start(world.short_form().on("book", book));
    let job = async |id: String| {
        let row = NewRow::message("billing", &id, Event::new("book", &())).unwrap();
        world.inbox.put(&[row]).await.unwrap();
        world.until_waiting(&[]).await;
        sleep(Duration::from_millis(100)).await;
    };
    until("the start", async || running.monitor.health().is_healthy()).await;
    job("first".to_owned()).await;
    sleep(Duration::from_secs(1)).await;

    let began = Instant::now();
    let _ = proxy.take();
    for number in 0..JOBS {
        job(number.to_string()).await;
    }
    let (_, packets) = proxy.take();
    // Messages are polled four times a second, and copies once. A slow machine only raises this bound.
    let polls = usize::try_from(began.elapsed().as_millis() / 200).unwrap() + 12;
    for (text, most_packets, most_statements) in [
        ("ORDER BY l.due_at, l.id", JOBS + polls, 9),
        ("is_started = 1", JOBS, 13),
        ("DELETE ", JOBS, 9),
    ] {
        let is_of_kind = |packet: &&String| packet.contains(text) && packet.contains("idem_inbox");
        let found: Vec<&String> = packets.iter().filter(is_of_kind).collect();
        assert!(
            (JOBS..=most_packets).contains(&found.len()),
            "{} of `{text}`",
            found.len()
        );
        assert!(
            found.iter().all(|packet| packet.split("; ").count() <= most_statements),
            "{}",
            found[0]
        );
    }
    running.stop().await;
}

#[tokio::test]
async fn p19_a_message_whose_transaction_commits_30_ms_later_is_awaited_until_it_is_leased() {
    if has_run_elsewhere() {
        return;
    }
    let world = World::new().await;
    let queue = Queue::new(&world.pool, "billing");
    let mut subscription = Subscription::new(queue.clone(), Duration::from_secs(15));
    let mut search = async || {
        let leased = subscription.take_by_type(&[], 8, true, usize::MAX).await.unwrap();
        (leased.rows.len(), subscription.until_announced())
    };
    assert_eq!(search().await, (0, None));

    let mut tx = world.pool.begin().await.unwrap();
    let began = Instant::now();
    queue.send(&mut tx, "late", Event::new("book", &())).await.unwrap();
    sleep(Duration::from_millis(30)).await;
    let (found, pause) = search().await;
    assert_eq!(found, 0);
    assert!(pause.unwrap() <= began.elapsed());
    tx.commit().await.unwrap();
    assert_eq!(search().await, (1, None));
}

#[tokio::test]
async fn p17_a_message_that_nobody_announced_starts_short_pauses_when_it_is_leased_and_when_it_is_settled() {
    if has_run_elsewhere() {
        return;
    }
    let world = World::new().await;
    // To this process, a row that has changed its queue looks like another process's.
    world.send("book", ["foreign"]).await;
    world.execute("UPDATE idem_inbox SET queue = 'jobs'").await;
    let mut subscription = Subscription::new(Queue::new(&world.pool, "jobs"), Duration::from_mins(5));
    let leased = subscription.take_by_type(&[], 8, true, usize::MAX).await.unwrap();
    assert!(subscription.until_announced().is_some());

    sleep(Duration::from_millis(250)).await;
    subscription.take_by_type(&[], 8, true, usize::MAX).await.unwrap();
    assert_eq!(subscription.until_announced(), None);
    subscription.settle(&[(leased.rows[0].position, None)]).await.unwrap();
    assert!(subscription.until_announced().is_some());
}
