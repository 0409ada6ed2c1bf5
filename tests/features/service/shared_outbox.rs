//! Two services with different handlers that share a database, and relay its outbox to the same destination.

use idem::internal::Member;
use idem::operator::Actions;
use idem::replicas::{Part, Presence, Report};
use idem::{Tx, idempotent};
use idem_consume::service::{MessageId, Router};
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Error, Id, Service};
use idem_tests::Fixture;
use idem_tests::consuming::database;
use sqlx::{PgPool, Postgres};

#[idempotent(key = "id", consumer = "orders", retain = "forever")]
async fn order(_: &mut Tx<'_, Postgres>, id: MessageId) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "id", consumer = "leads", retain = "forever")]
async fn lead(_: &mut Tx<'_, Postgres>, id: MessageId) -> sqlx::Result<()> {
    Ok(())
}

/// A database that both services used before it had records.
async fn used_database() -> (Fixture<Postgres>, PgPool) {
    idem::effects::set_namespace("tests");
    let (fixture, pool) = database().await;
    let claims = "INSERT INTO processed_messages (consumer, message_id) VALUES ('orders', '1'), ('leads', '1')";
    sqlx::raw_sql(claims).execute(&pool).await.unwrap();
    (fixture, pool)
}

/// Starts and stops a service, and returns its findings.
async fn start(pool: &PgPool, namespace: &str, route: fn(Consumer) -> Router<Postgres>) -> Result<String, Error> {
    let broker = InMemory::new();
    let routes = route(Consumer::new(namespace, broker.clone(), Id::Producer));
    let service = Service::new(pool, namespace)
        .consume(routes)
        .publish_to(InMemory::new());
    let service = service.waive("tenants");
    let monitor = service.monitor();
    service.run_until_settled(&broker).await?;
    Ok(monitor.health().findings.join("\n"))
}

fn of_shop(consumer: Consumer) -> Router<Postgres> {
    consumer.on("order", order)
}

fn of_crm(consumer: Consumer) -> Router<Postgres> {
    consumer.on("lead", lead)
}

/// Does what `idem adopt NAMESPACE` does, and returns what that shows before it asks.
async fn adopt(pool: &PgPool, namespace: &str) -> String {
    let actions = Actions::new(pool, "ops");
    let plan = actions.plan_adoption(namespace, None).await.unwrap();
    actions.apply_adoption(&plan).await.unwrap();
    plan.consequences().join(" ")
}

/// Reports a running process that has these loops.
async fn report_process(pool: &PgPool, service: &str, loops: &[&str]) {
    let mut report = Report::default();
    for name in loops {
        let mut part = Part::default();
        (*name).clone_into(&mut part.name);
        report.parts.push(part);
    }
    let member = Member::new(pool, service, Vec::new());
    member.report(Presence::Running, &report).await.unwrap();
}

#[tokio::test]
async fn two_services_that_share_an_outbox_both_start_after_each_was_adopted() {
    let (_fixture, pool) = used_database().await;
    start(&pool, "shop", of_shop).await.unwrap();
    start(&pool, "crm", of_crm).await.unwrap();
    let consequences = adopt(&pool, "shop").await;
    adopt(&pool, "crm").await;
    for findings in [start(&pool, "shop", of_shop).await, start(&pool, "crm", of_crm).await] {
        assert!(findings.unwrap().contains("share the outbox"));
    }
    assert!(
        consequences.contains("The outbox stays shared with `crm`"),
        "{consequences}"
    );

    // The handlers are confirmed all the same.
    start(&pool, "stranger", of_shop).await.unwrap_err();
}

#[tokio::test]
async fn adopting_one_service_does_not_lock_out_another_that_has_no_record() {
    let (_fixture, pool) = used_database().await;
    start(&pool, "shop", of_shop).await.unwrap();
    report_process(&pool, "crm", &["relay", "replayer"]).await;
    adopt(&pool, "shop").await;
    start(&pool, "crm", of_crm).await.unwrap();
}

#[tokio::test]
async fn adopting_takes_the_outbox_once_the_other_service_runs_without_a_relay() {
    let (_fixture, pool) = used_database().await;
    start(&pool, "shop", of_shop).await.unwrap();
    start(&pool, "crm", of_crm).await.unwrap();
    report_process(&pool, "crm", &["replayer"]).await;
    let consequences = adopt(&pool, "shop").await;
    assert!(
        consequences.contains("`orders`, the outbox.") && !consequences.contains("crm"),
        "{consequences}"
    );
    assert!(
        !start(&pool, "shop", of_shop)
            .await
            .unwrap()
            .contains("share the outbox")
    );
}

#[tokio::test]
async fn adopting_a_shared_handler_names_the_service_that_is_locked_out() {
    let (_fixture, pool) = used_database().await;
    start(&pool, "shop", of_shop).await.unwrap();
    start(&pool, "crm", of_shop).await.unwrap();
    let consequences = adopt(&pool, "shop").await;
    assert!(consequences.contains("This locks out `crm`"), "{consequences}");
    start(&pool, "crm", of_shop).await.unwrap_err();
}
