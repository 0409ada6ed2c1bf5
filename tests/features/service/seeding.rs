//! A program calls its handler once, to seed an account, and then starts a service that routes a sender's messages to it.

use idem::{Claimed, idempotent};
use idem_consume::service::MessageId;
use idem_consume::testing::InMemory;
use idem_consume::{Id, Service};
use idem_tests::consuming::{database, effects, service_on};
use sqlx::{PgConnection, PgPool, Postgres};

#[idempotent(key = "id", consumer = "seeded", retain = "forever")]
async fn seeded(tx: &mut PgConnection, MessageId(id): MessageId) -> sqlx::Result<()> {
    insert(tx, &id).await
}

#[idempotent(key = "id", consumer = "only-routed", retain = "forever")]
async fn only_routed(tx: &mut PgConnection, MessageId(id): MessageId) -> sqlx::Result<()> {
    insert(tx, &id).await
}

async fn insert(tx: &mut PgConnection, id: &str) -> sqlx::Result<()> {
    let insert = sqlx::query("INSERT INTO effects (id) VALUES ($1)");
    insert.bind(id).execute(tx).await.map(drop)
}

#[tokio::test]
async fn a_service_starts_with_a_warning_after_its_own_process_has_seeded_the_handler() {
    for kind in ["stripe:invoice.paid", "github:sync"] {
        let (fixture, pool) = database().await;
        let seed = seeded(&pool, MessageId("seed".to_owned())).await;
        assert!(seed.unwrap().is_processed());

        let service = service_on(&pool, fixture.name()).on(kind, seeded);
        let monitor = service.monitor();
        service.run_until_settled(&InMemory::new()).await.unwrap();
        let findings = monitor.health().findings.join("\n");
        assert!(findings.contains("none of them begins with"), "{findings}");
    }
}

#[tokio::test]
async fn p21_the_calls_of_another_tenants_service_do_not_excuse_claims_without_the_senders_name() {
    fn service(pool: &PgPool, store: &str) -> Service<Postgres> {
        service_on(pool, store).on("stripe:invoice.paid", only_routed)
    }

    let (fixture, pool) = database().await;
    let broker = InMemory::new();
    broker.publish_to("stripe:invoice.paid", "stripe:evt_1", &[], "{}");
    let first = service(&pool, fixture.name()).broker(broker.clone(), Id::Producer);
    first.run_until_settled(&broker).await.unwrap();
    assert_eq!(effects(&pool).await, ["stripe:evt_1"]);

    let (fixture, pool) = database().await;
    let Claimed::Fresh(claim) = idem::claim(&pool, "only-routed", "evt_1").await.unwrap() else {
        panic!("the database is new");
    };
    claim.commit().await.unwrap();
    let refusal = service(&pool, fixture.name())
        .run_until_settled(&broker)
        .await
        .unwrap_err();
    assert!(refusal.to_string().contains("none of them begins with"), "{refusal}");
}
