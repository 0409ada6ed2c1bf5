//! Transactions that overlap, and what publishing and reading cost.

use idem::{Isolation, Worker};
use idem_tests::{Proxy, Wire};
use sqlx::AssertSqlSafe;

use super::world::*;

#[tokio::test]
async fn p14_an_event_whose_transaction_commits_late_is_still_sent_in_order() {
    let world = World::new().await;
    let relay = start(world.relay());
    let mut late = world.pool.begin().await.unwrap();
    idem::publish(&mut late, event("a1")).await.unwrap();
    world.broker.answer(|_| Answer::Delay);
    world.publish_all((0..3000).map(|key| event("b").key(key))).await;
    // So that many are deleted at once, which must not wait for the open transaction.
    relay.rounds.let_cursors_advance().await;
    world.broker.confirm_all();
    until("the others deleted", async || {
        world.broker.count() == 3000 && world.rows("outbox").await == 0
    })
    .await;
    relay.rounds.let_cursors_advance().await;
    late.commit().await.unwrap();
    world.publish("a2").await;
    world.empties().await;
    assert_eq!(world.broker.got("a"), ["a1", "a2"]);
}

#[tokio::test]
async fn p14_events_of_transactions_that_lock_the_same_row_are_sent_in_commit_order() {
    let world = World::new().await;
    world
        .run("CREATE TABLE stock (item int PRIMARY KEY, amount int); INSERT INTO stock VALUES (1, 0)")
        .await;
    let lock = "UPDATE stock SET amount = amount + 1";
    let claimed = async |id| match idem::claim(&world.pool, "shipping", id).await.unwrap() {
        idem::Claimed::Fresh(claim) => claim,
        _ => panic!("a duplicate"),
    };
    let mut first = claimed("m1").await;
    let mut second = claimed("m2").await;
    second.publish(event("a2")).unwrap();
    sqlx::raw_sql(lock).execute(&mut *first).await.unwrap();
    first.publish(event("a1")).unwrap();
    first.commit().await.unwrap();
    sqlx::raw_sql(lock).execute(&mut *second).await.unwrap();
    second.commit().await.unwrap();
    assert_eq!(world.flush().await, ["a1", "a2"]);
}

/// A delivery without events pays nothing.
#[tokio::test]
async fn a_delivery_writes_all_its_events_with_one_insert() {
    let world = World::new().await;
    let proxy = Proxy::start(WIRE.unwrap(), &world.fixture.url, Duration::ZERO).await;
    let pool = world
        .fixture
        .options(1)
        .connect(&proxy.url(&world.fixture.url))
        .await
        .unwrap();
    let mut worker = Worker::new(&pool);
    let mut cost = async |id, words| {
        let _ = proxy.take();
        ship(&mut worker, id, words, "").await.map(drop).unwrap();
        let (trips, texts) = proxy.take();
        let texts = texts.join(";");
        (trips, texts.split(';').count(), texts.matches("outbox (").count())
    };
    // The first delivery that publishes also asks which store it is in.
    cost("m0", "a0").await;
    let (trips, statements, inserts) = cost("m1", "").await;
    assert_eq!((trips, inserts), (2, 0));
    // MySQL stages the events' data first. This connection has no prepared statements, so on PostgreSQL the seal and the
    // INSERT take two trips each.
    let (more_trips, more_statements) = if WIRE == Some(Wire::Postgres) { (4, 1) } else { (1, 2) };
    let expected = (trips + more_trips, statements + more_statements, 1);
    assert_eq!(cost("m2", "a1").await, expected);
    assert_eq!(cost("m3", "a1 b1 c1").await, expected);
}

/// The deleted rows stay for as long as the transaction is open, but no read starts before them.
#[tokio::test]
async fn p14_an_unrelated_open_transaction_does_not_make_the_relay_scan_deleted_rows() {
    const EVENTS: i64 = 3000;
    let world = World::new().await;
    let mut old = idem::delivery::begin_with(&world.pool, Isolation::RepeatableRead)
        .await
        .unwrap();
    let work =
        "SELECT count(*) FROM outbox; INSERT INTO processed_messages (consumer, message_id) VALUES ('other', '1')";
    sqlx::raw_sql(work).execute(&mut *old).await.unwrap();
    let proxy = Proxy::start(WIRE.unwrap(), &world.fixture.url, Duration::ZERO).await;
    let pool = world
        .fixture
        .options(2)
        .connect(&proxy.url(&world.fixture.url))
        .await
        .unwrap();
    let _relay = start(Outbox::new(&pool).relay(world.broker.clone()));
    world.publish_all((0..EVENTS).map(|key| event("a").key(key))).await;
    world.empties().await;

    let mut read = None;
    let beyond = format!("o.position > {EVENTS} ");
    until("a read beyond the deleted rows", async || {
        read = proxy.take().1.into_iter().find(|text| text.contains(&beyond));
        read.is_some()
    })
    .await;
    if matches!(WIRE, Some(Wire::Postgres)) {
        let pages = async |read: String| -> u64 {
            let explain = read.replace(
                "SELECT o.position",
                "EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) SELECT o.position",
            );
            let row = sqlx::raw_sql(AssertSqlSafe(explain))
                .fetch_one(&world.pool)
                .await
                .unwrap();
            let plan: serde_json::Value = serde_json::from_str(sqlx::Row::get_unchecked(&row, 0)).unwrap();
            let pages = |kind: &str| plan[0]["Plan"][format!("Shared {kind} Blocks")].as_u64().unwrap();
            pages("Hit") + pages("Read")
        };
        let read = read.unwrap();
        let without_cursor = pages(read.replace(&beyond, "o.position > 0 ")).await;
        let with_cursor = pages(read).await;
        assert!(
            with_cursor < 10 && without_cursor > 80,
            "{with_cursor} against {without_cursor}"
        );
    }
}

/// On MySQL, a missing function has the same error code as a missing savepoint, by which the seal fails.
#[tokio::test]
async fn a_broken_trigger_on_the_outbox_counts_as_an_outage() {
    let world = World::new().await;
    let trigger = match WIRE {
        Some(Wire::MySql) => "CREATE TRIGGER broken BEFORE INSERT ON outbox FOR EACH ROW SET @seen = nowhere()",
        _ => {
            "CREATE FUNCTION broken() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN nowhere(); END'; \
             CREATE TRIGGER broken BEFORE INSERT ON outbox FOR EACH ROW EXECUTE FUNCTION broken()"
        }
    };
    world.run(trigger).await;
    let result = ship(&world.pool, "m1", "a1", "").await;
    let verdict = idem::Received::new("").policy(&idem::Policy::new()).verdict(&result);
    assert_eq!(verdict.reason(), idem::failures::Reason::Outage, "{result:?}");
    assert_eq!(world.rows("processed_messages").await, 0);
}
