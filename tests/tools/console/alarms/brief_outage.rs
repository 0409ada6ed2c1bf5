//! An outage that delays one message for a moment needs no person, and ends in every replica.

use std::time::Duration;

use idem::Policy;
use idem::error::Marked;
use idem::inbox::Filter;
use idem::operator::Actions;
use idem::prelude::*;
use idem::replicas::Replicas;
use idem_tests::Fixture;
use idem_tests::consuming::until;
use sqlx::Pool;

use super::Db;

/// Whether this replica reaches the provider.
#[derive(Clone)]
struct IsReachable(bool);

#[idempotent(key = "id", consumer = "brief-mails", retain = "forever")]
async fn mail(tx: &mut Tx<Db>, id: MessageId, State(is_reachable): State<IsReachable>) -> anyhow::Result<()> {
    if !is_reachable.0 {
        return Err(Marked::outage("no answer").retry_after(Duration::from_secs(3)).into());
    }
    sqlx::query("SELECT 1").execute(tx).await?;
    Ok(())
}

async fn attention(pool: &Pool<Db>) -> Vec<&'static str> {
    let concerns = idem_console::concerns(pool).await;
    concerns.into_iter().map(|concern| concern.kind).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_an_outage_of_one_message_needs_attention_only_if_it_lasts_and_ends_when_another_replica_succeeds() {
    let fixture = Fixture::<Db>::new().await;
    let pool = fixture.pool(6).await;
    let replica = |is_reachable, policy: &Policy| {
        Service::new(&pool, "test")
            .tenant(&idem::Tenant::new(fixture.name()).unwrap())
            .state(IsReachable(is_reachable))
            .policy(policy)
            .on("signed-up", mail)
            .waive("durability")
    };
    let policy = Policy::new();
    let first = replica(false, &policy);
    let monitor = first.monitor();

    let story = async {
        until("the start", async || monitor.health().is_healthy()).await;
        let mut tx = idem::begin(&pool).await.unwrap();
        let inbox = Inbox::new(&pool, "test");
        inbox.send(&mut tx, "m-1", Event::new("signed-up", &())).await.unwrap();
        tx.commit().await.unwrap();
        until("the stall's report", async || {
            let replicas = Replicas::read(&pool).await.unwrap();
            let mut parts = replicas.live().flat_map(|process| &process.report.parts);
            parts.any(|part| part.stall.is_some())
        })
        .await;
        assert_eq!(policy.outages().len(), 1);
        assert_eq!(attention(&pool).await, [""; 0]);

        // Two minutes pass.
        let backdate = sqlx::raw_sql("UPDATE idem_inbox SET waits_from = waits_from - 120000");
        backdate.execute(&pool).await.unwrap();
        until("the attention item", async || {
            attention(&pool).await.contains(&"inbox_outage")
        })
        .await;

        // The first replica never sees a success, since every call of its own fails.
        let delivery = until("the delivery", async || {
            Filter::all().list(&pool, 1).await.unwrap().is_empty()
        });
        Box::pin(replica(true, &Policy::new()).run_until(delivery))
            .await
            .unwrap();
        until("the end of the outage", async || {
            policy.outages().is_empty() && monitor.health().is_healthy()
        })
        .await;
    };
    Box::pin(first.run_until(story)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_an_outage_from_before_a_pause_is_not_reported_when_the_handler_is_resumed() {
    let fixture = Fixture::<Db>::new().await;
    let pool = fixture.pool(6).await;
    let actions = Actions::new(&pool, "tests");
    let policy = Policy::new();
    let service = Service::new(&pool, "test")
        .tenant(&idem::Tenant::new(fixture.name()).unwrap())
        .state(IsReachable(false))
        .policy(&policy)
        .on("signed-up", mail)
        .waive("durability");
    let monitor = service.monitor();
    let mut name = String::new();
    let story = async {
        until("the start", async || monitor.health().is_healthy()).await;
        let mut tx = idem::begin(&pool).await.unwrap();
        let inbox = Inbox::new(&pool, "test");
        inbox.send(&mut tx, "m-1", Event::new("signed-up", &())).await.unwrap();
        tx.commit().await.unwrap();
        until("the outage", async || policy.outages().len() == 1).await;

        name = Replicas::read(&pool).await.unwrap().processes.remove(0).service;
        actions.pause_handler(&name, "brief-mails", "").await.unwrap();
        until("the process to forget the outage", async || policy.outages().is_empty()).await;
    };
    Box::pin(service.run_until(story)).await.unwrap();

    // The message still has the state of its last failure, two minutes ago.
    let backdate = sqlx::raw_sql("UPDATE idem_inbox SET state = 'outage', waits_from = waits_from - 120000");
    backdate.execute(&pool).await.unwrap();
    actions.resume_handler(&name, "brief-mails").await.unwrap();
    assert!(!attention(&pool).await.contains(&"inbox_outage"));

    let backdate = sqlx::raw_sql("UPDATE idem_history SET acted_at = acted_at - 120000");
    backdate.execute(&pool).await.unwrap();
    assert!(attention(&pool).await.contains(&"inbox_outage"));
}
