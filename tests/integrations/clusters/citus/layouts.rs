//! Walks the findings about Citus, and shows what each of them prevents.

use std::collections::BTreeSet;

use idem::doctor::{Finding, Severity};
use idem::{Error, Outbox, idempotent};
use idem_tests::findings::{self, Place, Suite, steps};
use sqlx::{PgConnection, PgPool};

use crate::{Cluster, run};

#[tokio::test]
async fn each_doctor_finding_on_citus_disappears_after_its_remedy_is_applied() {
    let mut walked = BTreeSet::from([one_phase().await, distributed_claims().await]);
    walked.extend(on_a_worker().await);
    findings::assert_all(Suite::Citus, &walked);
}

async fn pay(tx: &mut PgConnection, message: i64) -> sqlx::Result<()> {
    let insert = sqlx::query("INSERT INTO payments VALUES ($1)");
    insert.bind(message).execute(tx).await.map(drop)
}

#[idempotent(key = "message", consumer = "layouts")]
async fn bill(tx: &mut PgConnection, message: i64) -> sqlx::Result<()> {
    pay(tx, message).await
}

#[idempotent(
    key = "message",
    consumer = "batches",
    allow_shared_consumer,
    each = "message in messages"
)]
async fn bill_all(tx: &mut PgConnection, messages: Vec<i64>) -> sqlx::Result<()> {
    pay(tx, messages[0]).await
}

/// Writes to one shard, and then loses a conflict on the coordinator. PostgreSQL reports that conflict at the last
/// moment of COMMIT, after Citus has dealt with the workers, so it stands for a crash at that moment.
#[idempotent(key = "message", consumer = "conflicts", isolation = "serializable", allow_pool)]
async fn fail_at_commit(tx: &mut PgConnection, message: i64, pool: &PgPool) -> sqlx::Result<()> {
    const SKEW: &str = "INSERT INTO skew SELECT count(*) FROM skew";
    pay(tx, message).await?;
    sqlx::raw_sql(SKEW).execute(tx).await?;
    run(pool, &format!("BEGIN ISOLATION LEVEL SERIALIZABLE; {SKEW}; COMMIT")).await;
    Ok(())
}

async fn found(pool: &PgPool) -> Vec<Finding> {
    let mut findings = idem::doctor(pool).await.unwrap().findings;
    findings.retain(|finding| ["citus", "two-phase", "triggers"].contains(&finding.check));
    findings
}

#[track_caller]
fn refusal(error: &(dyn std::error::Error + 'static)) -> Finding {
    let Some(error @ Error::Unfit { report, .. }) = Error::find(error) else {
        panic!("another error: {error}");
    };
    assert!(error.is_transient());
    assert_eq!(report.findings[0].check, "citus", "{report}");
    report.findings[0].clone()
}

async fn one_phase() -> Place {
    let cluster = Cluster::new().await;
    let pool = &cluster.pool;
    assert_eq!(found(pool).await, []);
    run(pool, "CREATE TABLE skew (n bigint)").await;
    run(pool, "DROP TRIGGER idem_two_phase ON processed_messages").await;
    fail_at_commit(pool, 1, pool).await.unwrap_err();
    assert_eq!(cluster.numbers("SELECT message FROM payments").await, [1]);
    assert_eq!(cluster.numbers("SELECT count(*) FROM processed_messages").await, [0]);

    let finding = found(pool).await.remove(0);
    assert_eq!((finding.check, finding.severity), ("two-phase", Severity::Error));
    assert_eq!(steps(&finding)[0], "idem::migrate(&pool).await?");
    idem::migrate(pool).await.unwrap();
    assert_eq!(found(pool).await, []);
    fail_at_commit(pool, 2, pool).await.unwrap_err();
    assert_eq!(cluster.numbers("SELECT message FROM payments").await, [1]);

    // The outbox has a trigger of its own, for events that are published without a claim.
    run(pool, "ALTER TABLE outbox DISABLE TRIGGER idem_two_phase").await;
    assert!(found(pool).await[0].what.starts_with("`outbox` lacks"));
    Outbox::new(pool).migrate().await.unwrap();
    assert_eq!(found(pool).await, []);
    finding.place()
}

async fn distributed_claims() -> Place {
    let cluster = Cluster::new().await;
    let pool = &cluster.pool;
    assert!(bill(pool, 1).await.unwrap().is_processed());
    let distribute = "DROP TRIGGER idem_two_phase ON processed_messages; \
        SELECT create_distributed_table('processed_messages', 'message_id', shard_count := 4, colocate_with := 'none')";
    run(pool, distribute).await;
    let finding = refusal(&idem::migrate(pool).await.unwrap_err());
    assert_eq!(found(pool).await, std::slice::from_ref(&finding));
    assert_eq!(refusal(&bill(pool, 2).await.unwrap_err()).what, finding.what);
    assert_eq!(
        refusal(&bill_all(pool, vec![2, 3]).await.unwrap_err()).what,
        finding.what
    );

    run(pool, steps(&finding)[0]).await;
    idem::migrate(pool).await.unwrap();
    assert_eq!(found(pool).await, []);
    assert!(bill(pool, 1).await.unwrap().is_duplicate());
    assert!(bill(pool, 2).await.unwrap().is_processed());
    assert_eq!(cluster.numbers("SELECT message FROM payments ORDER BY 1").await, [1, 2]);
    finding.place()
}

async fn on_a_worker() -> [Place; 2] {
    let cluster = Cluster::new().await;
    let worker = PgPool::connect_with(cluster.workers().await.remove(0)).await.unwrap();
    let refused = refusal(&idem::migrate(&worker).await.unwrap_err());
    assert_eq!(refused.remedy, "connect to the coordinator");

    // A store that an earlier release has created there goes on working.
    run(&worker, idem::sql::POSTGRES).await;
    idem::migrate(&worker).await.unwrap();
    assert!(bill(&worker, 1).await.unwrap().is_processed());
    let warning = found(&worker).await.remove(0);
    assert_eq!(warning.severity, Severity::Warning);

    let claim = sqlx::query_as("SELECT consumer, message_id FROM processed_messages").fetch_one(&worker);
    let (consumer, key): (String, String) = claim.await.unwrap();
    let moved = format!("INSERT INTO processed_messages VALUES ('{consumer}', '{key}')");
    run(&cluster.pool, &moved).await;
    assert!(bill(&cluster.pool, 1).await.unwrap().is_duplicate());
    assert_eq!(found(&cluster.pool).await, []);
    [refused.place(), warning.place()]
}
