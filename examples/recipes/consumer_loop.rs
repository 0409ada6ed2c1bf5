//! The recipe for a broker's consumer without a service.

use idem::idempotent;
use idem::consumer::Consumer;
use sqlx::{PgConnection, PgPool};

#[derive(serde::Deserialize)]
struct Payment {
    account: i64,
    amount: i64,
}

#[idempotent(key = "id", consumer = "billing", attempts = 5, retain = "forever")]
async fn book(tx: &mut PgConnection, id: &str, payment: &Payment) -> anyhow::Result<()> {
    let update = sqlx::query("UPDATE accounts SET credits = credits + $1 WHERE id = $2");
    update.bind(payment.amount).bind(payment.account).execute(tx).await?;
    Ok(())
}

/// Runs until `stop` completes. In a program, pass `tokio::signal::ctrl_c()`.
async fn consume(consumer: Consumer, pool: &PgPool, stop: impl Future) -> anyhow::Result<()> {
    idem::DeadLetters::new(pool).migrate().await?;
    let consuming = consumer.run(pool, stop, async |message| {
        book(message.source(), message.id(), &message.json()?).await
    });
    Ok(consuming.await?)
}

#[tokio::test]
async fn a_payment_that_arrives_twice_is_booked_once() -> anyhow::Result<()> {
    let db = crate::sandbox::open().await?;
    let broker = idem::consumer::testing::InMemory::new();
    for _ in 0..2 {
        broker.publish("pay-1", r#"{"account": 1, "amount": 100}"#);
    }
    let consumer = Consumer::new("billing", broker.clone(), idem::consumer::Id::Producer);
    Box::pin(consume(consumer, &db.pool, broker.settled())).await?;
    db.close_with(100).await
}
