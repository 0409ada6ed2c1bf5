//! Where a failover loses acknowledged messages, whatever a client does. The effect and its claim are lost together, so
//! nothing is applied twice.

use idem::{Error, Outcome};

use crate::cluster::{Cluster, applied, pool};
use crate::waiting::stuck;
use crate::{Failed, bill};

/// The limit: an asynchronous standby lacks the last commits.
#[tokio::test]
async fn limit_failover_to_an_asynchronous_standby_loses_acknowledged_messages() {
    let cluster = Cluster::start().await;
    cluster.cut_off().await;
    let workers = pool(&cluster.primary.url("postgres"), 1).await;
    assert_eq!(bill(&workers, 1).await.unwrap(), Outcome::Processed(()));

    let primary = cluster.fail_over();
    let workers = pool(&primary.url("postgres"), 1).await;
    assert_eq!(applied(&workers, 1).await, (0, false), "acknowledged, and lost");
    // P1: the claim was lost with it, so a redelivery applies it again.
    assert_eq!(bill(&workers, 1).await.unwrap(), Outcome::Processed(()));
    assert_eq!(bill(&workers, 1).await.unwrap(), Outcome::Duplicate);
    assert_eq!(applied(&workers, 1).await, (1, true));
}

/// The limit: a primary that restarts shows commits that its standby lacks, and a duplicate writes nothing that would
/// wait for the standby.
#[tokio::test]
async fn limit_a_message_acknowledged_as_a_duplicate_is_lost_if_failover_precedes_its_replication() {
    let mut cluster = Cluster::synchronous().await;
    let workers = pool(&cluster.primary.url("postgres"), 2).await;
    let monitor = pool(&cluster.primary.url("postgres"), 1).await;
    cluster.cut_off().await;
    let delivery = stuck(&workers, &monitor, 1).await;
    cluster.primary.restart_immediate();
    let error = delivery.await.unwrap().unwrap_err();
    assert!(matches!(error, Failed::Delivery(Error::CommitUnknown(_))), "{error:?}");

    let workers = pool(&cluster.primary.url("postgres"), 1).await;
    assert_eq!(bill(&workers, 1).await.unwrap(), Outcome::Duplicate);
    let primary = cluster.fail_over();
    let workers = pool(&primary.url("postgres"), 1).await;
    assert_eq!(applied(&workers, 1).await, (0, false), "acknowledged, and lost");
}

/// A standby refuses deliveries with a transient error, so a worker that is connected to the wrong server does no harm.
#[tokio::test]
async fn p4_a_delivery_to_a_standby_fails_with_a_transient_error() {
    let cluster = Cluster::start().await;
    let workers = pool(&cluster.standby.url("postgres"), 1).await;
    let error = bill(&workers, 1).await.unwrap_err();
    assert!(idem::is_transient(&error), "{error:?}");
    assert!(matches!(error, Failed::Delivery(Error::Database { .. })), "{error:?}");
    cluster.standby.promote();
    assert_eq!(bill(&workers, 1).await.unwrap(), Outcome::Processed(()));
}
