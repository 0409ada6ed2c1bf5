//! P12, P2: days are created and dropped while consumers work at full speed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use idem_tests::consuming::until;
use tokio::task::JoinSet;

use super::*;
use crate::contract::by_hand::WAYS;

/// Days before the first one.
const BEHIND: i64 = 8;

/// What a worker delivers: new messages of all days, mixed with earlier ones.
fn event(clocked: &Clocked, worker: u64, round: u64) -> Event {
    // Three of ten were delivered before, by this or another worker.
    let number = if round % 10 < 3 { round / 2 } else { round };
    let days = -i64::try_from((worker + number) % 9).unwrap();
    clocked.event(format!("{days} {number}"), days)
}

/// Delivers until told to stop. Returns the refused messages' times, with the errors.
async fn work(
    clocked: Arc<Clocked>,
    worker: u64,
    stop: Arc<AtomicBool>,
    delivered: Arc<AtomicU64>,
) -> Vec<(SystemTime, Fail)> {
    // Two of them see a snapshot of the existing days.
    let level = ["READ COMMITTED", "REPEATABLE READ"][usize::from(worker % 2 == 1)];
    let options = clocked.test.fixture.options(1).after_connect(move |conn, _| {
        let set = format!("{} {level}", db::SET_ISOLATION);
        Box::pin(async move { run(conn, set).await })
    });
    let pool = options.connect(&clocked.test.fixture.url).await.unwrap();
    let mut refused = Vec::new();
    let mut round = 0;
    while !stop.load(Ordering::SeqCst) {
        round += 1;
        let event = event(&clocked, worker, round);
        let way = WAYS[usize::try_from(round % 3).unwrap()];
        match event.deliver(way, &pool, Body::Succeeds).await {
            Ok(_) => _ = delivered.fetch_add(1, Ordering::SeqCst),
            Err(error) => refused.push((event.time, error)),
        }
    }
    refused
}

/// Creates a day and drops the oldest, beside an open transaction that has claims in that day. The transaction ends only
/// after the consumers have made progress while the drop waits for it, so a drop that blocks them cannot pass.
async fn rotate(clocked: &Clocked, keep: u32, ahead: u16, delivered: &AtomicU64) {
    const DROP_WAITS: &str = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock' \
        AND query LIKE 'ALTER TABLE%' AND application_name = current_setting('application_name')";
    let pool = clocked.test.fixture.pool(1).await;
    let mut outer = pool.begin().await.unwrap();
    let [oldest, newest] = [-i64::from(keep) - 1, 0].map(|days| clocked.event(format!("held {keep} {days}"), days));
    assert!(
        oldest
            .deliver(Way::Once, &mut outer, Body::Succeeds)
            .await
            .unwrap()
            .is_processed()
    );
    assert_eq!(clocked.days(keep).ahead(ahead).create().await.unwrap(), 1);
    let dropping = async { assert_eq!(clocked.days(keep).drop_expired().await.unwrap(), 1, "{keep}") };
    let holding = async {
        until("the drop to wait", async || clocked.test.number(DROP_WAITS).await > 0).await;
        let before = delivered.load(Ordering::SeqCst);
        until("further deliveries", async || {
            delivered.load(Ordering::SeqCst) >= before + 20
        })
        .await;
        assert!(
            newest
                .deliver(Way::Once, &mut outer, Body::Succeeds)
                .await
                .unwrap()
                .is_processed()
        );
        idem::commit(outer).await.unwrap();
    };
    tokio::join!(dropping, holding);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p12_no_message_is_applied_twice_while_partitions_are_created_and_dropped_under_load() {
    let behind = u32::try_from(BEHIND).unwrap();
    let clocked = Arc::new(Clocked::with_days("2126-11-30", behind, 0, 2).await);
    let stop = Arc::new(AtomicBool::new(false));
    let delivered = Arc::new(AtomicU64::new(0));
    let mut consumers = JoinSet::new();
    for worker in 0..4 {
        let clocked = Arc::clone(&clocked);
        let stop = Arc::clone(&stop);
        let delivered = Arc::clone(&delivered);
        consumers.spawn(work(clocked, worker, stop, delivered));
    }
    for keep in (2..behind).rev() {
        let ahead = u16::try_from(behind - keep).unwrap();
        Box::pin(rotate(&clocked, keep, ahead, &delivered)).await;
    }
    stop.store(true, Ordering::SeqCst);
    let refused: Vec<_> = consumers.join_all().await.into_iter().flatten().collect();
    let first = clocked.list().await[0].day;
    assert_eq!(first.to_string(), "2126-11-28");
    for (time, error) in &refused {
        let is_refused = matches!(error, Fail::Delivery(Error::Expired { .. } | Error::NoDay { .. }));
        assert!(is_refused, "{error:?}");
        let day = idem::message::Time::day(time).unwrap();
        assert!(day < first, "{day} was not dropped: {error:?}");
    }
    assert!(refused.len() > 20, "{}", refused.len());
    let twice = "SELECT count(*) FROM (SELECT message FROM effects GROUP BY message HAVING count(*) > 1) AS twice";
    assert_eq!(clocked.test.number(twice).await, 0);
    let without_claim = "SELECT count(*) FROM effects LEFT JOIN processed_messages_by_day ON message_id = message \
        WHERE message_id IS NULL AND (message LIKE '0 %' OR message LIKE '-1 %')";
    assert_eq!(clocked.test.number(without_claim).await, 0);
}
