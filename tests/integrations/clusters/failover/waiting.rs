//! The standby does not answer, so COMMIT waits for it.

use std::time::Duration;

use idem::{Error, Outcome};
use sqlx::PgPool;
use sqlx::postgres::PgPoolOptions;
use tokio::task::JoinHandle;

use crate::cluster::{Cluster, applied, pool, until};
use crate::{Failed, bill};

type Delivery = JoinHandle<Result<Outcome<()>, Failed>>;

const WAITING: &str = "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep')";
pub(crate) const CAUGHT_UP: &str =
    "SELECT EXISTS (SELECT FROM pg_stat_replication WHERE replay_lsn = pg_current_wal_lsn())";

/// Starts a delivery, and returns when its COMMIT waits for the standby.
pub(crate) async fn stuck(pool: &PgPool, monitor: &PgPool, message: i64) -> Delivery {
    let pool = pool.clone();
    let delivery = tokio::spawn(async move { bill(&pool, message).await });
    until("a COMMIT waits for the standby", monitor, WAITING).await;
    assert!(!delivery.is_finished());
    delivery
}

/// What an operator may do to the waiting backend.
async fn signal(monitor: &PgPool, function: &'static str) {
    let sql = format!("SELECT {function}(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'");
    let is_signalled: bool = sqlx::query_scalar(sqlx::AssertSqlSafe(sql))
        .fetch_one(monitor)
        .await
        .unwrap();
    assert!(is_signalled);
}

/// If it is terminated, it is unknown whether the message was processed, and the redelivery finds out.
#[tokio::test]
async fn p4_a_commit_terminated_while_waiting_for_the_standby_fails_as_commit_unknown() {
    let cluster = Cluster::synchronous().await;
    let workers = pool(&cluster.primary.url("postgres"), 4).await;
    let monitor = pool(&cluster.primary.url("postgres"), 1).await;
    cluster.standby.freeze();
    let delivery = stuck(&workers, &monitor, 1).await;
    assert_eq!(applied(&monitor, 1).await, (0, false), "not visible yet");
    // P9: in flight is not a duplicate.
    let second = bill(&workers, 1).await.unwrap_err();
    assert!(matches!(second, Failed::Delivery(Error::InFlight(_))), "{second:?}");

    signal(&monitor, "pg_terminate_backend").await;
    let error = delivery.await.unwrap().unwrap_err();
    assert!(matches!(error, Failed::Delivery(Error::CommitUnknown(_))), "{error:?}");
    assert!(idem::is_transient(&error));
    assert_eq!(bill(&workers, 1).await.unwrap(), Outcome::Duplicate);

    cluster.standby.thaw();
    until("the standby has caught up", &monitor, CAUGHT_UP).await;
    let primary = cluster.fail_over();
    let workers = pool(&primary.url("postgres"), 1).await;
    // Its own COMMITs would wait for a standby if it had inherited the setting.
    assert_eq!(bill(&workers, 1).await.unwrap(), Outcome::Duplicate);
    assert_eq!(applied(&workers, 1).await, (1, true));
}

/// A delivery whose worker has given up stays in flight until the standby answers.
#[tokio::test]
async fn p5_p9_a_delivery_dropped_while_waiting_for_the_standby_stays_in_flight() {
    let cluster = Cluster::synchronous().await;
    let workers = pool(&cluster.primary.url("postgres"), 4).await;
    let monitor = pool(&cluster.primary.url("postgres"), 1).await;
    cluster.standby.freeze();
    let delivery = stuck(&workers, &monitor, 1).await;
    delivery.abort();
    assert!(delivery.await.unwrap_err().is_cancelled());
    let error = bill(&workers, 1).await.unwrap_err();
    assert!(matches!(error, Failed::Delivery(Error::InFlight(_))), "{error:?}");

    cluster.standby.thaw();
    // Until the first one's COMMIT completes, this one finds it in flight.
    let outcome = loop {
        match tokio::time::timeout(Duration::from_mins(3), bill(&workers, 1))
            .await
            .unwrap()
        {
            Ok(outcome) => break outcome,
            Err(error) => assert!(matches!(error, Failed::Delivery(Error::InFlight(_))), "{error:?}"),
        }
    };
    assert_eq!(outcome, Outcome::Duplicate);
    assert_eq!(applied(&monitor, 1).await, (1, true));
}

/// The limit: a cancelled COMMIT reports success, with a warning that no client sees, and the message is lost with the
/// primary.
#[tokio::test]
async fn limit_a_cancelled_commit_reports_success_before_the_standby_has_it() {
    let cluster = Cluster::synchronous().await;
    let workers = pool(&cluster.primary.url("postgres"), 4).await;
    let monitor = pool(&cluster.primary.url("postgres"), 1).await;
    cluster.cut_off().await;
    let delivery = stuck(&workers, &monitor, 1).await;
    signal(&monitor, "pg_cancel_backend").await;
    assert_eq!(delivery.await.unwrap().unwrap(), Outcome::Processed(()));
    assert_eq!(applied(&monitor, 1).await, (1, true));

    let primary = cluster.fail_over();
    let workers = pool(&primary.url("postgres"), 1).await;
    assert_eq!(applied(&workers, 1).await, (0, false), "acknowledged, and lost");
}

const STUCK: &str = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";

/// Returns a pool of two connections, after it has given up four deliveries whose COMMIT waits for the frozen standby.
async fn pool_after_four_timeouts(cluster: &Cluster, monitor: &PgPool) -> PgPool {
    let options = PgPoolOptions::new().max_connections(2);
    let options = options.acquire_timeout(Duration::from_secs(5));
    let workers = options.connect(&cluster.primary.url("postgres")).await.unwrap();
    cluster.standby.freeze();
    for first in [1, 3] {
        let deliveries = [first, first + 1].map(|message| {
            let workers = workers.clone();
            tokio::spawn(async move { bill(&workers, message).await })
        });
        idem_tests::consuming::until("two more COMMITs to wait", async || {
            sqlx::query_scalar::<_, i64>(STUCK).fetch_one(monitor).await.unwrap() == first + 1
        })
        .await;
        // A delivery that is dropped within a second counts as cancelled, and not as unanswered.
        tokio::time::sleep(Duration::from_secs(1)).await;
        for delivery in deliveries {
            delivery.abort();
            assert!(delivery.await.unwrap_err().is_cancelled());
        }
    }
    workers
}

async fn until_connected(workers: &PgPool) {
    idem_tests::consuming::until("a connection", async || workers.acquire().await.is_ok()).await;
}

#[tokio::test]
async fn p16_a_pool_abandons_only_its_own_size_in_sessions_that_wait_for_the_standby() {
    let cluster = Cluster::synchronous().await;
    let monitor = pool(&cluster.primary.url("postgres"), 1).await;
    let workers = pool_after_four_timeouts(&cluster, &monitor).await;
    let refused = workers.acquire().await.map(drop);
    assert!(matches!(refused, Err(sqlx::Error::PoolTimedOut)), "{refused:?}");

    // No COMMIT was cancelled, so no claim is visible that the standby lacks.
    let stuck: i64 = sqlx::query_scalar(STUCK).fetch_one(&monitor).await.unwrap();
    assert_eq!(stuck, 4);

    cluster.standby.thaw();
    until("the standby has caught up", &monitor, CAUGHT_UP).await;
    until_connected(&workers).await;
    for message in 1..=4 {
        assert_eq!(bill(&workers, message).await.unwrap(), Outcome::Duplicate);
    }
    assert_eq!(bill(&workers, 5).await.unwrap(), Outcome::Processed(()));
}

/// The old primary is frozen, so the connections that the pool has kept are never answered and never closed.
#[tokio::test]
async fn p16_a_pool_that_waits_for_stuck_sessions_recovers_after_a_failover() {
    let cluster = Cluster::synchronous().await;
    let monitor = pool(&cluster.primary.url("postgres"), 1).await;
    let workers = pool_after_four_timeouts(&cluster, &monitor).await;
    cluster.primary.freeze();
    cluster.standby.thaw();
    cluster.standby.promote();
    workers.set_connect_options(cluster.standby.url("postgres").parse().unwrap());
    until_connected(&workers).await;
    assert_eq!(bill(&workers, 5).await.unwrap(), Outcome::Processed(()));
    cluster.primary.thaw();
}
