//! P12: days are dropped when they are past the window, by the database's clock, without disturbing anyone.

use idem::Pruner;
use idem::retention::{Archive, PruneError, Retain, Windows};
use tokio::time::timeout;

use super::alone::Alone;
use super::*;
use crate::contract::by_hand::WAYS;

const SOON: Duration = Duration::from_secs(5);

#[tokio::test]
async fn p12_a_daily_partition_is_dropped_only_when_its_whole_day_is_past_retention() {
    let clocked = Clocked::with_days("2126-11-30", 3, 3, 1).await;
    let days = clocked.days(2);
    for (now, dropped, first) in [
        ("2126-11-29 23:59:59.999999+00", 0, "2126-11-27"),
        ("2126-11-30 00:00:00+00", 0, "2126-11-27"),
        ("2126-11-30 00:00:00.000001+00", 1, "2126-11-28"),
        ("2126-11-30 23:59:59+00", 0, "2126-11-28"),
        ("2126-12-03 12:00:00+00", 3, "2126-12-01"),
    ] {
        clocked.set_clock(now).await;
        assert_eq!(days.drop_expired().await.unwrap(), dropped, "{now}");
        assert_eq!(clocked.names().await[0], first, "{now}");
    }
}

#[tokio::test]
async fn p12_no_daily_partition_is_dropped_without_a_retention_window() {
    let clocked = Clocked::with_days("2126-11-30", 3, 3, 1).await;
    clocked.set_clock("2127-01-10 12:00:00+00").await;
    for days in [
        Days::new(clocked.pool()),
        Days::new(clocked.pool()).retain(Retain::Forever),
    ] {
        assert_eq!(days.drop_expired().await.unwrap(), 0);
    }
    for windows in [Windows::new(), Windows::new().default_window(Retain::Forever)] {
        let pruner = Pruner::new(clocked.pool()).windows(windows).days_ahead(0);
        assert_eq!(pruner.run_once().await.unwrap().days_dropped, 0);
    }
    assert_eq!(clocked.names().await[0], "2126-11-27");
}

/// Only the dropping session waits for a transaction that has used the table.
#[tokio::test]
async fn p12_dropping_a_daily_partition_does_not_block_consumers() {
    let clocked = Clocked::with_days("2126-11-30", 3, 1, 4).await;
    let of_the_day = clocked.event("of the day", -3);
    let of_today = clocked.event("of today", 0);
    for open in [&of_the_day, &of_today] {
        let Claimed::Fresh(mut claim) = open.delivery().claim(clocked.pool()).await.unwrap() else {
            panic!("it is new");
        };
        effect(&mut claim, &open.id).await.unwrap();
        clocked.next_day().await;
        let days = clocked.days(2).ahead(0);
        days.create().await.unwrap();
        let dropping = tokio::spawn(async move { days.drop_expired().await });
        clocked.until_waiting("DETACH PARTITION").await;
        let first = clocked.names().await[0].clone();
        for way in WAYS {
            let event = clocked.event(format!("{way:?} beside {}", open.id), 0);
            for expected in [Outcome::Processed(7), Outcome::Duplicate] {
                let delivery = event.deliver(way, clocked.pool(), Body::Succeeds);
                let outcome = timeout(SOON, delivery).await;
                assert_eq!(outcome.expect("no wait").unwrap(), expected, "{event:?}");
            }
            // Messages of that day are refused from now on, without waiting.
            let past = clocked.event("past", -3);
            let refused = timeout(SOON, past.deliver(way, clocked.pool(), Body::Panics)).await;
            let refused = refused.expect("no wait").unwrap_err();
            assert!(matches!(refused, Fail::Delivery(Error::Expired { .. })), "{refused:?}");
        }
        assert_eq!(clocked.names().await[0], first, "it still waits");
        claim.commit().await.unwrap();
        let dropped = if open.id == "of the day" { 2 } else { 1 };
        assert_eq!(dropping.await.unwrap().unwrap(), dropped);
        assert_eq!(clocked.test.effects_of(&open.id).await, 1, "it was committed");
    }
    let result = of_the_day.deliver(Way::Once, clocked.pool(), Body::Panics).await;
    assert!(matches!(result, Err(Fail::Delivery(Error::Expired { .. }))));
    let again = of_today.deliver(Way::Once, clocked.pool(), Body::Panics).await;
    assert_eq!(again.unwrap(), Outcome::Duplicate);
}

/// A delivery that still sees the day, but no longer finds it.
#[tokio::test]
async fn p4_a_delivery_racing_with_the_drop_of_its_partition_fails_with_a_transient_error() {
    let clocked = Clocked::with_days("2126-11-30", 3, 1, 2).await;
    clocked.set_clock("2126-12-01 12:00:00+00").await;
    for way in WAYS {
        let days = match way {
            Way::Attribute => -3,
            Way::Once => -2,
            Way::Claim => -1,
        };
        let retain = u32::try_from(-days).unwrap();
        let event = clocked.event("evt-1", days);
        let mut outer = clocked.pool().begin().await.unwrap();
        let snapshot = "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT 1";
        run(&mut outer, snapshot).await.unwrap();
        assert_eq!(clocked.days(retain).drop_expired().await.unwrap(), 1);
        let result = event.deliver(way, &mut outer, Body::Panics).await;
        let Err(Fail::Delivery(error)) = result else {
            panic!("{result:?}");
        };
        assert!(matches!(error, Error::NoDay { .. }), "{error:?}");
        assert!(error.is_transient(), "{error}");
        effect(&mut outer, "outer").await.unwrap();
        idem::commit(outer).await.unwrap();
        let result = event.deliver(way, clocked.pool(), Body::Panics).await;
        assert!(
            matches!(result, Err(Fail::Delivery(Error::Expired { .. }))),
            "{result:?}"
        );
    }
    assert_eq!(clocked.test.effects_of("outer").await, 3);
    clocked.test.assert_pool_is_clean("dropped").await;
}

/// It gives up after ten seconds, and the next one continues.
#[tokio::test]
async fn p12_a_blocked_partition_drop_times_out_instead_of_waiting_forever() {
    let alone = Alone::new().await;
    let clocked = alone.clocked("2126-11-30", 2).await.with(3, 1).await;
    let event = clocked.event("open", -3);
    let Claimed::Fresh(open) = event.delivery().claim(clocked.pool()).await.unwrap() else {
        panic!("it is new");
    };
    let refused = clocked.days(1).drop_expired().await.unwrap_err();
    assert!(matches!(refused, PruneError::Database(_)), "{refused:?}");
    assert!(refused.is_transient(), "{refused:?}");
    let days = clocked.list().await;
    assert_eq!(days.len(), 5, "{days:?}");
    let result = event.deliver(Way::Once, clocked.pool(), Body::Panics).await;
    assert_expired(result, "2126-11-27", "2126-11-28");
    open.commit().await.unwrap();
    assert_eq!(clocked.days(1).drop_expired().await.unwrap(), 2);
    assert_eq!(clocked.names().await[0], "2126-11-29");
    clocked.test.assert_pool_is_clean("given up").await;
}

/// Each day is dropped once. A session that finds another one at work leaves it the rest.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p12_eight_concurrent_pruners_drop_and_archive_each_daily_partition_once() {
    let clocked = Clocked::with_days("2126-11-30", 20, 1, 1).await;
    for days in -20..0 {
        let event = clocked.event(format!("{days}"), days);
        let outcome = event.deliver(Way::Once, clocked.pool(), Body::Succeeds);
        assert!(outcome.await.unwrap().is_processed());
    }
    let mut dropped = Vec::new();
    while dropped.iter().sum::<u32>() < 16 {
        let mut tasks = tokio::task::JoinSet::new();
        for _ in 0..8 {
            let pool = clocked.test.fixture.pool(1).await;
            tasks.spawn(async move {
                let windows = Windows::new().default_window(4 * A_DAY);
                let pruner = Pruner::new(&pool).windows(windows);
                let done = pruner.archive(Archive::table()).run_once().await;
                done.expect("none fails").days_dropped
            });
        }
        dropped.push(tasks.join_all().await.into_iter().sum());
        assert!(dropped.len() <= 16, "{dropped:?}");
    }
    assert_eq!(dropped.iter().sum::<u32>(), 16, "{dropped:?}");
    for ids in ["message_id", "DISTINCT message_id"] {
        let archived = format!("SELECT count({ids}) FROM processed_messages_archive");
        assert_eq!(clocked.test.number(archived).await, 16);
    }
    assert_eq!(clocked.names().await[0], "2126-11-26");
}

/// Waiting for that lock could deadlock with the pruner that holds it, which waits for older snapshots.
#[tokio::test]
async fn p12_a_pruner_lists_the_days_without_waiting_for_a_locked_partition() {
    let clocked = Clocked::with_days("2126-11-30", 3, 1, 1).await;
    let other = clocked.test.fixture.pool(1).await;
    let mut locking = other.begin().await.unwrap();
    run(&mut locking, "LOCK TABLE processed_messages_2126_11_29")
        .await
        .unwrap();
    clocked.run("SET lock_timeout = '1s'").await;
    assert_eq!(clocked.days(30).drop_expired().await.unwrap(), 0);
    locking.rollback().await.unwrap();
    assert!(clocked.list().await.iter().all(|day| day.bytes > 0));
}

/// The session's own limit on waiting is restored.
#[tokio::test]
async fn p9_dropping_daily_partitions_restores_the_sessions_lock_timeout() {
    let clocked = Clocked::with_days("2126-11-30", 3, 1, 1).await;
    // Just under the library's own bound, because creating days waits for a lock that other tests take too.
    clocked.run("SET lock_timeout = '9876ms'").await;
    for retain in [2, 1] {
        clocked.days(retain).ahead(9).create().await.unwrap();
        assert_eq!(clocked.days(retain).drop_expired().await.unwrap(), 1);
        let mut conn = clocked.pool().acquire().await.unwrap();
        assert_eq!(number(&mut conn, db::OWN_WAIT).await.unwrap(), 9876);
    }
}

/// Like the pruner: without any window, every redelivery would run again.
#[tokio::test]
async fn p12_a_retention_window_of_zero_is_refused_and_drops_no_partition() {
    let clocked = Clocked::with_days("2126-11-30", 3, 3, 1).await;
    clocked.set_clock("2127-01-10 12:00:00+00").await;
    let days = clocked.names().await;
    let error = clocked.days(0).drop_expired().await.unwrap_err();
    assert!(matches!(error, PruneError::Window(_)), "{error:?}");
    assert_eq!(clocked.names().await, days);
}
