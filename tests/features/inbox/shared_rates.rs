//! A rate that replicas share through the database. `idem-consume` simulates its timing.

use std::time::{Duration, Instant};

use idem::internal::{RateAnswer, RateRequest, ask_for_rate};
use idem_tests::consuming::until;

use super::world::{Running, World, book, numbered};

const HOUR: Duration = Duration::from_hours(1);

impl World {
    fn start_with_rate(&self, calls: u32, period: Duration) -> Running {
        Running::start(self.service(self.three_handlers()).shared_rate_of(book, calls, period))
    }

    async fn rows_of_rates(&self) -> i64 {
        let count = sqlx::query_scalar("SELECT count(*) FROM idem_leases WHERE name = 'rate books'");
        count.fetch_one(&self.pool).await.unwrap()
    }
}

#[tokio::test]
async fn p20_replicas_and_restarts_get_no_more_starts_than_one_process_and_other_handlers_go_on() {
    let world = World::new().await;
    world.send("book", numbered("b", 100)).await;
    for round in 1..=2 {
        let replicas = [(); 2].map(|()| world.start_with_rate(1, HOUR));
        world.until_applied("book", 1).await;
        world.send("mail", numbered(&format!("m{round}-"), 20)).await;
        world.until_applied("mail", round * 20).await;
        for running in replicas {
            until("health", async || running.monitor.health().is_healthy()).await;
            running.stop().await;
        }
    }
    assert_eq!(world.script.count("book"), 1);
}

#[tokio::test]
async fn p20_replicas_work_off_a_backlog_no_faster_than_their_shared_rate() {
    let world = World::new().await;
    let replicas = [(); 3].map(|()| world.start_with_rate(20, Duration::from_secs(1)));
    world.send("mail", ["first"]).await;
    world.until_applied("mail", 1).await;
    assert_eq!(world.rows_of_rates().await, 0, "an idle handler has asked");

    let began = Instant::now();
    world.send("book", numbered("b", 81)).await;
    world.finish(replicas).await;
    assert!(began.elapsed() >= Duration::from_secs(4), "{:?}", began.elapsed());
    assert_eq!(world.script.count("book"), 81);
}

#[tokio::test]
async fn p16_while_the_database_cannot_be_asked_for_the_rate_calls_wait_and_the_service_is_unhealthy() {
    let world = World::new().await;
    let running = world.start_with_rate(100, Duration::from_secs(1));
    until("the start", async || running.monitor.health().is_healthy()).await;
    world
        .execute("ALTER TABLE idem_leases RENAME COLUMN token TO renamed")
        .await;
    world.send("book", ["a"]).await;
    running.until_health_says("`book` cannot ask for its shared rate").await;
    assert!(!running.monitor.health().is_healthy());
    assert_eq!(world.script.count("book"), 0);

    world
        .execute("ALTER TABLE idem_leases RENAME COLUMN renamed TO token")
        .await;
    world.finish([running]).await;
    assert_eq!(world.applied("").await, ["book a"]);
}

#[tokio::test]
async fn a_turn_can_be_renewed_once_and_only_until_another_process_asks() {
    let world = World::new().await;
    let ask = async |previous, longest| {
        let request = RateRequest {
            previous,
            length: HOUR,
            longest,
        };
        ask_for_rate(&world.pool, "books", request).await.unwrap()
    };
    let granted = |answer| match answer {
        RateAnswer::Granted { turn } => Some(turn),
        RateAnswer::Refused { .. } => None,
    };
    let first = granted(ask(None, HOUR).await).unwrap();
    let second = granted(ask(Some(first), HOUR).await).unwrap();
    for previous in [first, second] {
        let answer = ask(Some(previous), HOUR).await;
        let is_refused = matches!(answer, RateAnswer::Refused { holder, left } if holder == second && left > HOUR / 2);
        assert!(is_refused, "{answer:?}");
    }

    // A process with a higher rate cuts the turn short.
    assert_eq!(granted(ask(None, Duration::ZERO).await), None);
    assert!(granted(ask(None, HOUR).await).is_some());
}
