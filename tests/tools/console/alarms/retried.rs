//! An effect needs no attention while the inbox is going to deliver its message again.

use std::time::Duration;

use idem::effects::{EffectKey, Failed, Ledger, Provider, Status};
use idem::error::Marked;
use idem::prelude::*;
use idem_tests::Fixture;
use idem_tests::consuming::until;
use sqlx::AssertSqlSafe;

use super::Db;

const PAYMENTS: Provider = Provider::keyed(Duration::from_hours(24));

#[allow(clippy::unused_async, reason = "it stands in for a client that waits")]
async fn call(key: &EffectKey, is_answered: bool) -> Result<(), Failed> {
    let request = axum::http::Request::builder().header("Idempotency-Key", key);
    assert_eq!(request.headers_ref().unwrap()["idempotency-key"], key.to_string());
    if is_answered {
        Ok(())
    } else {
        Err(Failed::unknown("no answer"))
    }
}

#[idempotent(key = "id", consumer = "unanswered", backoff = "1h..2h", retain = "forever")]
async fn unanswered(
    tx: &mut Tx<Db>,
    id: MessageId,
    #[effect(via = "PAYMENTS", call = "call(key, false)")] _charge: (),
) -> anyhow::Result<()> {
    sqlx::query("SELECT 1").execute(tx).await?;
    Ok(())
}

/// Its key is not the message's id.
#[idempotent(key = "order", consumer = "stranded", backoff = "1h..2h", retain = "forever")]
async fn stranded(
    tx: &mut Tx<Db>,
    Json(order): Json<String>,
    #[effect(via = "PAYMENTS", call = "call(key, true)")] _charge: (),
) -> anyhow::Result<()> {
    sqlx::query("SELECT 1").execute(tx).await?;
    Err(Marked::transient("the stock is being counted").into())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_effect_only_needs_attention_once_the_inbox_no_longer_retries_its_message() {
    let fixture = Fixture::<Db>::new().await;
    let pool = fixture.pool(4).await;
    let execute = async |sql: &str| sqlx::raw_sql(AssertSqlSafe(sql)).execute(&pool).await.unwrap();
    let service = Service::new(&pool, "test").tenant(&idem::Tenant::new(fixture.name()).unwrap());
    let service = service.on("paid", unanswered).on("paid", stranded).waive("durability");
    let monitor = service.monitor();
    let story = async {
        until("the start", async || monitor.health().is_healthy()).await;
        let mut tx = idem::begin(&pool).await.unwrap();
        let inbox = Inbox::new(&pool, "test");
        inbox
            .send(&mut tx, "m-1", Event::new("paid", &"order-7"))
            .await
            .unwrap();
        tx.commit().await.unwrap();
        let copies = || sqlx::query("SELECT 1 FROM idem_inbox WHERE handler <> ''").fetch_all(&pool);
        until("the copies", async || copies().await.unwrap().len() == 2).await;
    };
    Box::pin(service.run_until(story)).await.unwrap();

    // Two hours pass.
    execute("UPDATE idem_effects SET ends_at = ends_at - 7200000").await;
    execute("UPDATE idem_inbox SET waits_from = waits_from - 7200000").await;
    let findings = async || {
        let findings = idem::doctor(&pool).await.unwrap().findings;
        findings
            .iter()
            .filter(|finding| ["effect-unanswered", "effect-stranded"].contains(&finding.check))
            .count()
    };
    let ledger = Ledger::new(&pool);
    assert_eq!(ledger.counts().await.unwrap().len(), 2);
    assert_eq!(
        (ledger.needing_attention().await.unwrap(), findings().await),
        (vec![], 0)
    );

    // Neither the loss of those messages, nor a later message that waits, hides the effects.
    execute("UPDATE idem_inbox SET message_id = 'm-2', waits_from = waits_from + 7200000").await;
    let counts = ledger.needing_attention().await.unwrap();
    assert!(counts.contains(&(Status::Unanswered, 1)) && counts.contains(&(Status::Stranded, 1)));
    assert_eq!(findings().await, 2);
}
