//! Counting failures, and giving up.

use idem_tests::{Proxy, cancelled_after};

use super::world::*;

#[tokio::test]
async fn p15_a_message_that_keeps_failing_becomes_exactly_one_dead_letter() {
    let world = World::new().await;
    assert_eq!(world.deliver("m1", "fail").await, Reason::Failed);
    assert_eq!(world.redeliver("m1", "fail").await, Reason::Failed);
    assert_eq!(world.counts().await, [(2, 0)], "a flagged failure counts once");
    assert_eq!(world.redeliver("m1", "fail").await, Reason::GivenUp);
    let letter = world.only_letter().await;
    assert_eq!(
        (letter.key.as_deref(), letter.attempts, letter.state),
        (Some("m1"), 3, State::Dead)
    );
    assert_eq!(letter.error, "no answer for m1");
    assert!(letter.first_at <= letter.last_at && letter.first_at.elapsed().unwrap() < Duration::from_mins(30));
    assert_eq!((world.effects().await.len(), world.counts().await.len()), (0, 0));
}

#[tokio::test]
async fn a_successful_redelivery_clears_the_failure_count_left_by_a_process_that_stopped() {
    let world = World::new().await;
    bill(world.received("").on(&world.pool), "m1", "fail")
        .await
        .unwrap_err();
    assert_eq!(world.counts().await, [(1, 0)]);
    assert_eq!(world.redeliver("m1", "succeed").await, Reason::Done);
    assert_eq!(world.effects().await, ["m1"]);
    assert_eq!(world.counts().await, [], "a flagged success deletes its count");
}

#[tokio::test]
async fn a_failure_while_storing_a_dead_letter_rolls_back_the_dead_letter_and_its_claim() {
    let world = World::new().await;
    // The payload is written after the claim and the letter's row.
    world
        .run("ALTER TABLE idem_dead_letters RENAME COLUMN payload TO gone")
        .await;
    let received = world.received("m1");
    let result = bill(received.on(&world.pool), "m1", "refuse").await;
    assert!(matches!(received.verdict(&result), Verdict::Redeliver { .. }));
    let error = result.unwrap_err();
    assert!(
        idem::is_transient(&*error) && error.to_string().contains("idem migrate --letters"),
        "{error}"
    );
    assert_eq!(
        (
            world.rows("idem_dead_letters").await,
            world.rows("processed_messages").await
        ),
        (0, 0)
    );
    world
        .run("ALTER TABLE idem_dead_letters RENAME COLUMN gone TO payload")
        .await;
    assert_eq!(world.redeliver("m1", "refuse").await, Reason::GivenUp);
}

#[tokio::test]
async fn p5_a_dead_letter_and_its_claim_are_written_atomically_even_when_cancelled() {
    let world = World::by_itself().await;
    let mut messages = 0;
    for polls in 1.. {
        let id = format!("m{polls}");
        let ended = cancelled_after(polls, world.redeliver(&id, "refuse")).await;
        // A COMMIT that was under way may overtake one delivery.
        world.deliver(&id, "refuse").await;
        world.bury(&id).await;
        messages += 1;
        assert_eq!(
            (
                world.rows("idem_dead_letters").await,
                world.rows("processed_messages").await
            ),
            (messages, messages)
        );
        if ended.is_some() && polls > 20 {
            break;
        }
    }
    assert_eq!(world.effects().await, NONE);
}

#[tokio::test]
async fn a_redelivery_of_a_dead_lettered_message_does_not_run_the_handler() {
    let world = World::new().await;
    world.bury("m1").await;
    assert_eq!(world.prune().await, 0);
    assert_eq!(world.redeliver("m1", "panic").await, Reason::GivenUp);
    let error = bill(world.received("").on(&world.pool), "m1", "panic")
        .await
        .unwrap_err();
    let letter = world.only_letter().await;
    assert!(
        matches!(Error::find(&*error), Some(Error::GivenUp { attempts: 1, first_at, is_discarded: false, .. }) if *first_at == letter.first_at)
    );
    assert!(!idem::is_transient(&*error));
    assert_eq!(world.counts().await, []);
    let unaware = idem::claim(&world.pool, "billing", "m1").await.unwrap();
    assert!(
        matches!(unaware, idem::Claimed::Duplicate),
        "a handler without `attempts` does not overrun it"
    );
}

#[tokio::test]
async fn a_processed_message_is_never_dead_lettered_however_often_it_is_redelivered() {
    let world = World::new().await;
    world.deliver("m1", "succeed").await;
    world.run("DROP TABLE idem_dead_letters").await;
    for _ in 0..10 {
        let outcome = bill(world.received("").redelivered(true).on(&world.pool), "m1", "panic").await;
        assert_eq!((outcome.unwrap(), world.counts().await), (Outcome::Duplicate, vec![]));
    }
}

#[tokio::test]
async fn duplicates_that_fail_concurrently_create_one_dead_letter() {
    let world = World::new().await;
    let reasons = futures_util::future::join_all((0..8).map(|_| world.deliver("m1", "refuse"))).await;
    assert!(
        reasons
            .iter()
            .all(|reason| matches!(reason, Reason::GivenUp | Reason::InFlight)),
        "{reasons:?}"
    );
    world.bury("m1").await;
    world.only_letter().await;
}

#[tokio::test]
async fn a_message_older_than_max_age_is_dead_lettered_even_with_attempts_left() {
    let mut world = World::new().await;
    world.policy = Policy::new().max_age(Duration::from_hours(1));
    assert_eq!(world.deliver("m1", "fail").await, Reason::Failed);
    world
        .run("UPDATE idem_attempts SET first_at = first_at - 3700000")
        .await;
    assert_eq!(world.redeliver("m1", "fail").await, Reason::GivenUp);
}

#[tokio::test]
async fn counting_attempts_adds_no_statement_to_a_successful_first_delivery() {
    #[idempotent(key = "id", consumer = "plain")]
    async fn plain(#[tx] tx: &mut Conn, id: &str) -> anyhow::Result<()> {
        act(tx, id, "succeed").await
    }
    let world = World::new().await;
    if let Some(wire) = WIRE {
        let proxy = Proxy::start(wire, &world.fixture.url, Duration::ZERO).await;
        let options = world.fixture.options(1).test_before_acquire(false);
        let mut worker = idem::Worker::new(&options.connect(&proxy.url(&world.fixture.url)).await.unwrap());
        let cost = || {
            let (trips, packets) = proxy.take();
            (trips, packets.join(";").split(';').count())
        };
        let _ = plain(&mut worker, "warm").await.unwrap();
        cost();
        let _ = plain(&mut worker, "m1").await.unwrap();
        let without = cost();
        let _ = bill(world.received("").on(&mut worker), "m1", "succeed").await.unwrap();
        assert_eq!(cost(), without);
        let _ = bill(world.received("").redelivered(true).on(&mut worker), "m2", "succeed")
            .await
            .unwrap();
        assert_eq!(
            cost().0,
            without.0 + 2,
            "a flagged one records its start, and deletes that"
        );
    }
    world
        .run("DROP TABLE idem_attempts; DROP TABLE idem_dead_letters; DROP TABLE idem_leases")
        .await;
    assert_eq!(world.deliver("m3", "succeed").await, Reason::Done);
    assert_eq!(
        world.deliver("m4", "refuse").await,
        Reason::Outage,
        "nothing is lost without the tables"
    );
}

/// MariaDB 11.6 and later have this setting by default. MySQL lacks it.
#[super::only_on(mysql)]
#[tokio::test(flavor = "multi_thread")]
async fn p2_under_snapshot_isolation_redeliveries_that_arrive_twice_at_once_all_succeed() {
    let world = World::by_itself().await;
    let options = world.fixture.options(8).after_connect(|conn, _| {
        let set = sqlx::Executor::execute(conn, "SET @unused = 0 /*M!100618 , innodb_snapshot_isolation = ON */");
        Box::pin(async { set.await.map(drop) })
    });
    let pool = options.connect(&world.fixture.url).await.unwrap();
    let deliver = async |id: &str| {
        let received = world.received(id).redelivered(true);
        Box::pin(bill(received.on(&pool), id, "succeed")).await.map(drop)
    };
    let in_pairs = async |task: u32| {
        for number in 0..200 {
            let id = format!("{task}-{number}");
            let (first, second) = tokio::join!(deliver(&id), deliver(&id));
            first.and(second).unwrap();
        }
    };
    tokio::join!(in_pairs(0), in_pairs(1), in_pairs(2), in_pairs(3));
    assert_eq!(world.effects().await.len(), 800);
}

/// A trigger gives the error that a race gives under that setting.
#[super::only_on(mysql)]
#[tokio::test]
async fn p2_the_count_of_an_attempt_is_repeated_up_to_32_times_after_error_1020() {
    let world = World::new().await;
    let trigger = "CREATE TRIGGER conflicts BEFORE INSERT ON idem_attempts FOR EACH ROW BEGIN \
        SET @tries = @tries + 1; \
        IF @tries <= @conflicts THEN SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1020; END IF; END";
    world.run(trigger).await;
    let pool = world.fixture.pool(1).await;
    let deliver = async |id: &str, conflicts: i32| {
        let set = sqlx::query("SET @tries = 0, @conflicts = ?").bind(conflicts);
        set.execute(&pool).await.unwrap();
        let received = world.received(id).redelivered(true);
        Box::pin(bill(received.on(&pool), id, "succeed")).await
    };

    assert_eq!(deliver("m1", 32).await.unwrap(), Outcome::Processed(()));
    let error = deliver("m2", 33).await.unwrap_err();
    assert!(
        idem::is_transient(&*error) && format!("{error:#}").contains("1020"),
        "{error:#}"
    );
    assert_eq!(world.effects().await, ["m1"]);
}
