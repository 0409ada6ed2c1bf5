//! What users' databases and code hold: a record as its first release has written it, and the names of changes.
//!
//! If a test here fails, an upgrade of idem or of rustc would make unchanged handlers look changed. Fix the code.

use std::time::Duration;

use idem::declarations::{DeclareError, Records};
use idem::effects::{EffectKey, Failed, Provider};
use idem::{DeadLetters, idempotent};
use idem_consume::service::{Envelope, Json, MessageId};
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id, Service};
use idem_tests::Fixture;
use sqlx::{Sqlite, SqliteConnection, SqlitePool};

use crate::sketch::{days, handler, service};

const STRIPE: Provider = Provider::keyed(Duration::from_hours(24));

#[derive(serde::Deserialize)]
struct Order {
    shop: String,
    invoice: u64,
    cents: i64,
}

async fn charge(key: &EffectKey) -> Result<String, Failed> {
    std::future::ready(Ok(key.to_string())).await
}

#[idempotent(
    key = "(order.shop.as_str(), &id)",
    business_key = format!("{}/{}", order.shop, order.invoice),
    fingerprint = "order.cents",
    consumer = "golden",
    retain = "forever"
)]
async fn bill(
    tx: &mut SqliteConnection,
    MessageId(id): MessageId,
    Json(order): Json<Order>,
    #[effect(via = "STRIPE", call = "charge(key)")] charge: String,
) -> sqlx::Result<()> {
    let values = [0x10_u8, b'a'].map(|byte| -> i64 { i64::from(byte) << 1 });
    let query = sqlx::query(r#"SELECT $1, $2, "é\n""#)
        .bind(&charge)
        .bind(values[0] + order.cents);
    query.execute(&mut *tx).await?;
    Ok(())
}

#[idempotent(key = "id", consumer = "newcomer", retain = "forever")]
async fn newcomer(tx: &mut SqliteConnection, MessageId(id): MessageId) -> sqlx::Result<()> {
    sqlx::query("SELECT $1").bind(&id).execute(tx).await?;
    Ok(())
}

async fn store() -> (Fixture<Sqlite>, SqlitePool) {
    let fixture = Fixture::<Sqlite>::new().await;
    let pool = fixture.pool(2).await;
    DeadLetters::new(&pool).migrate().await.unwrap();
    (fixture, pool)
}

#[tokio::test]
async fn p17_an_unchanged_handler_still_matches_its_declaration_stored_in_format_version_1() {
    let (_fixture, pool) = store().await;
    let insert = "INSERT INTO idem_declarations (consumer, version, revision, retain, record) \
        VALUES ('golden', 1, 1, 9223372036854775807, $1)";
    let record = include_str!("golden_record_1.json");
    sqlx::query(insert).bind(record).execute(&pool).await.unwrap();
    let claim = "INSERT INTO processed_messages (consumer, message_id) VALUES ('golden', '1')";
    sqlx::query(claim).execute(&pool).await.unwrap();

    // A new handler beside it is only accepted as an addition if the body has the recorded hash.
    let routes = Consumer::new("orders", InMemory::new(), Id::inside(Id::Field("/id")))
        .on("paid", bill)
        .on("paid", newcomer)
        .envelope(Envelope::CloudEvents);
    let service = Service::new(&pool, "production").consume(routes);
    let findings = service.check_declarations().await.unwrap();
    assert_eq!(findings.len(), 1, "{findings:?}");
    assert!(
        findings[0]
            .what
            .contains("`newcomer` gets the same messages as `golden`")
    );
}

#[tokio::test]
async fn p17_the_ids_by_which_operators_accept_unsafe_changes_are_stable_across_releases() {
    let (_fixture, pool) = store().await;
    let book = || handler("book").window("retain", days(90));
    service(&[book(), handler("mail")]).start(&pool).await.unwrap();
    let setup = "INSERT INTO processed_messages (consumer, message_id) VALUES ('book', '1'), ('mail', '1'); \
        INSERT INTO idem_pauses VALUES ('production', 'orders', 'nats orders', '', 1, 0, '', '')";
    sqlx::raw_sql(setup).execute(&pool).await.unwrap();
    for changed in [
        vec![book().with("key", "Json.id").effect("charge", "STRIPE")],
        vec![book().switch(0)],
        vec![book(), handler("no tify/é")],
        vec![book().with("body", "merged")],
        vec![book().from("purchases")],
        vec![handler("book").window("retain", days(9))],
    ] {
        let started = service(&changed).start(&pool).await;
        assert!(!matches!(started, Err(DeclareError::Database(_))), "{started:?}");
    }
    let changes = Records::read(&pool).await.unwrap().changes;
    let mut names: Vec<&str> = changes.iter().map(|change| change.name.as_str()).collect();
    names.sort_unstable();
    let golden = [
        "book:13832b6a7b32",
        "book:26e90dbc255f",
        "book:284387d09122",
        "book:a17060e30489",
        "no_tify__:08ee8e95f8ca",
        "orders:62eede39ed58",
        "purchases:7ce761ba0395",
    ];
    assert_eq!(names, golden);
}
