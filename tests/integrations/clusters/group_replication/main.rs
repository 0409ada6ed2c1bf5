//! Two MySQL nodes in Group Replication. `src/clusters.md` refers to this test. It needs MySQL itself:
//! `./test.sh --servers=newest cargo test -p idem-tests --test group_replication`.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};

use idem::doctor::Finding;
use idem::effects::{Failed, Provider};
use idem::{Error, Outcome, Worker, idempotent};
use idem_tests::consuming::until;
use idem_tests::findings::{self, Suite, steps};
use idem_tests::own::MySqlGroup;
use sqlx::{AssertSqlSafe, Connection as _, MySqlConnection, MySqlPool};

#[idempotent(key = "message", consumer = "billing", allow_shared_consumer)]
async fn bill(tx: &mut MySqlConnection, message: i64) -> sqlx::Result<()> {
    let insert = sqlx::query("INSERT INTO effects (message) VALUES (?)");
    insert.bind(message).execute(tx).await.map(drop)
}

#[idempotent(
    key = "message",
    consumer = "batches",
    allow_shared_consumer,
    each = "message in messages"
)]
async fn bill_all(tx: &mut MySqlConnection, messages: Vec<i64>) -> sqlx::Result<()> {
    let insert = sqlx::query("INSERT INTO effects (message) VALUES (?)");
    insert.bind(messages[0]).execute(tx).await.map(drop)
}

const PROVIDER: Provider = Provider::once();

#[idempotent(key = "message", consumer = "charging")]
async fn charge(
    _: &mut MySqlConnection,
    message: i64,
    calls: &AtomicUsize,
    #[effect(
        via = "PROVIDER",
        call = "async { Ok::<_, Failed>(calls.fetch_add(1, Ordering::SeqCst)) }"
    )]
    _charge: usize,
) -> sqlx::Result<()> {
    Ok(())
}

#[track_caller]
fn refusal(error: &(dyn std::error::Error + 'static)) -> Finding {
    let Some(error @ Error::Unfit { report, .. }) = Error::find(error) else {
        panic!("another error: {error}");
    };
    assert!(error.is_transient());
    assert_eq!(report.findings[0].check, "primaries");
    report.findings[0].clone()
}

async fn finding(pool: &MySqlPool) -> Option<Finding> {
    let findings = idem::doctor(pool).await.unwrap().findings;
    findings.into_iter().find(|finding| finding.check == "primaries")
}

async fn is_processed(pool: &MySqlPool, message: i64) -> bool {
    bill(pool, message).await.unwrap() == Outcome::Processed(())
}

async fn every_source_is_refused(url: &str) {
    let pool = MySqlPool::connect(url).await.unwrap();
    let calls = AtomicUsize::new(0);
    idem::effects::set_namespace("test");
    refusal(&charge(&pool, -1, &calls).await.unwrap_err());
    assert_eq!(calls.into_inner(), 0);
    refusal(&bill(&pool, -1).await.unwrap_err());
    refusal(&bill(&mut Worker::new(&pool), -1).await.unwrap_err());
    refusal(&idem::migrate(&pool).await.unwrap_err());

    let mut conn = MySqlConnection::connect(url).await.unwrap();
    refusal(&idem::migrate(&mut conn).await.unwrap_err());
    refusal(&bill(&mut conn, -1).await.unwrap_err());
    refusal(&bill_all(&mut conn, vec![-1, -2, -3]).await.unwrap_err());
    let mut outer = idem::begin(&mut conn).await.unwrap();
    refusal(&bill(&mut outer, -1).await.unwrap_err());
    outer.rollback().await;
    let mut transaction = conn.begin().await.unwrap();
    refusal(&bill(&mut transaction, -1).await.unwrap_err());
    transaction.commit().await.unwrap();

    // No claim is left, and the session is as it was.
    let left =
        "SELECT count(*), @@autocommit, @@transaction_read_only FROM processed_messages WHERE message_id LIKE '-%'";
    let left: (i64, i64, i64) = sqlx::query_as(left).fetch_one(&mut conn).await.unwrap();
    assert_eq!(left, (0, 1, 0));
}

#[tokio::test]
async fn p2_deliveries_are_refused_in_multi_primary_mode_unless_the_check_is_waived() {
    const SEVERAL: &str = "SELECT group_replication_switch_to_multi_primary_mode()";
    let group = MySqlGroup::start().await;
    let tables =
        "CREATE DATABASE shop; CREATE TABLE shop.effects (id bigint AUTO_INCREMENT PRIMARY KEY, message bigint)";
    group.run(0, tables).await;
    group.run_caught_up(1, "SELECT 1 FROM shop.effects").await;
    let first = MySqlPool::connect(&group.url(0, "shop")).await.unwrap();
    let second = MySqlPool::connect(&group.url(1, "shop")).await.unwrap();
    idem::migrate(&first).await.unwrap();
    assert!(is_processed(&first, 0).await);
    assert_eq!(finding(&first).await, None);

    // The mode changes under a pool that is in use. Each message reaches both nodes at once.
    group.run(0, SEVERAL).await;
    group.run_caught_up(1, "SELECT 1 FROM shop.effects").await;
    for message in 1..=300 {
        let (one, other) = tokio::join!(bill(&first, message), bill(&second, message));
        let is_twice = matches!((one, other), (Ok(Outcome::Processed(())), Ok(Outcome::Processed(()))));
        assert!(!is_twice, "message {message} was applied twice");
    }
    refusal(&bill(&second, 0).await.unwrap_err());
    assert_eq!(group.online().await, [2, 2]);
    until("the first node's refusal", async || bill(&first, 0).await.is_err()).await;
    refusal(&bill(&first, 0).await.unwrap_err());
    every_source_is_refused(&group.url(1, "shop")).await;

    // The remedy's first way is one primary.
    let found = finding(&first).await.unwrap();
    findings::assert_all(Suite::Group, &BTreeSet::from([found.place()]));
    let uuid = sqlx::query_scalar("SELECT @@server_uuid").fetch_one(&first);
    let uuid: String = uuid.await.unwrap();
    group
        .run(0, &steps(&found)[0].replace("()", &format!("('{uuid}')")))
        .await;
    assert_eq!(finding(&first).await, None);
    assert!(is_processed(&first, 1000).await);

    // The remedy's second way is the waiver, which also lets a new database be migrated.
    group.run(0, SEVERAL).await;
    group
        .run(0, "CREATE DATABASE fresh; CREATE TABLE fresh.effects LIKE shop.effects")
        .await;
    let fresh = MySqlPool::connect(&group.url(0, "fresh")).await.unwrap();
    let refused = refusal(&idem::migrate(&fresh).await.unwrap_err());
    let waiver = AssertSqlSafe(refused.remedy.split('`').nth(3).unwrap());
    sqlx::raw_sql(waiver).execute(&fresh).await.unwrap();
    idem::migrate(&fresh).await.unwrap();
    assert_eq!(finding(&fresh).await, None);
    for message in 0..100 {
        let (one, other) = tokio::join!(is_processed(&fresh, message), is_processed(&fresh, message));
        assert_ne!(one, other);
    }
    assert_eq!(group.run_caught_up(1, "SELECT 1 FROM fresh.effects").await, 100);
    assert!(finding(&first).await.is_some(), "a waiver is for its own database only");
}
