//! The recipe for dead letters in your own loop, with a stand-in for a broker's client.

use std::time::Duration;

use idem::failures::Reason;
use idem::{DeadLetters, Received, Verdict, idempotent};
use sqlx::{PgConnection, PgPool};
use tokio::sync::Mutex;

#[derive(serde::Deserialize)]
struct Order {
    id: String,
}

#[idempotent(key = "order.id", consumer = "billing", attempts = 5, retain = "forever")]
async fn bill(tx: &mut PgConnection, order: &Order) -> anyhow::Result<()> {
    let update = sqlx::query("UPDATE accounts SET credits = credits + 10");
    update.execute(tx).await?;
    Ok(())
}

#[derive(Default)]
struct Message {
    payload: Vec<u8>,
    is_redelivered: bool,
    answers: Mutex<Vec<&'static str>>,
}

impl Message {
    async fn ack(&self) -> anyhow::Result<()> {
        self.answers.lock().await.push("acknowledge");
        Ok(())
    }

    async fn nack_after(&self, _after: Duration) -> anyhow::Result<()> {
        self.answers.lock().await.push("redeliver");
        Ok(())
    }
}

async fn settle(pool: &PgPool, message: &Message) -> anyhow::Result<()> {
    loop {
        let received = Received::new(message.payload.clone()).redelivered(message.is_redelivered);
        let result = async { bill(received.on(pool), &received.json()?).await }.await;
        match received.verdict(&result) {
            Verdict::Acknowledge { .. } => break,
            Verdict::Redeliver { after, reason: Reason::Outage } => tokio::time::sleep(after).await,
            Verdict::Redeliver { after, .. } => return message.nack_after(after).await,
            Verdict::DeadLetter { reason } => {
                let letters = DeadLetters::new(pool);
                letters.put_without_key("billing", &received, reason).await?;
                break;
            }
        }
    }
    message.ack().await
}

#[tokio::test]
async fn an_order_its_duplicate_and_a_dead_letter_are_acknowledged() -> anyhow::Result<()> {
    let db = crate::sandbox::open().await?;
    let letters = DeadLetters::new(&db.pool);
    letters.migrate().await?;
    for payload in [r#"{"id": "o-1"}"#, r#"{"id": "o-1"}"#, "no JSON"] {
        let message = Message {
            payload: payload.into(),
            ..Message::default()
        };
        Box::pin(settle(&db.pool, &message)).await?;
        assert_eq!(message.answers.into_inner(), ["acknowledge"]);
    }
    assert_eq!(letters.count(&idem::failures::Filter::all()).await?, 1);
    db.close_with(10).await
}
