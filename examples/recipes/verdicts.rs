//! The recipe for dead letters in your own loop, with a stand-in for a broker's client.

use std::time::Duration;

use idem::failures::Reason;
use idem::{DeadLetters, Received, Verdict};
use sqlx::{PgConnection, PgPool};
use tokio::sync::Mutex;

const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(serde::Deserialize)]
struct Order {
    id: String,
}

#[idem::idempotent(key = "order.id", consumer = "billing", attempts = 5, retain = "forever")]
async fn bill(tx: &mut PgConnection, order: &Order) -> anyhow::Result<()> {
    let update = sqlx::query("UPDATE accounts SET credits = credits + 10");
    update.execute(tx).await?;
    if order.id == "hangs" {
        std::future::pending::<()>().await;
    }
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
        let call = || async { bill(received.on(pool), &received.json()?).await };
        let result = match tokio::time::timeout(TIMEOUT, call()).await {
            Ok(result) => result,
            // The second call skips the body, and counts the failure.
            Err(_) if received.time_out("the handler timed out") => call().await,
            Err(elapsed) => Err(elapsed.into()),
        };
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

#[tokio::test]
async fn a_message_that_always_hangs_becomes_a_dead_letter_after_its_attempts() -> anyhow::Result<()> {
    let db = crate::sandbox::open().await?;
    let letters = DeadLetters::new(&db.pool);
    letters.migrate().await?;
    let mut message = Message { payload: r#"{"id": "hangs"}"#.into(), ..Message::default() };
    for _ in 0..14 {
        Box::pin(settle(&db.pool, &message)).await?;
        message.is_redelivered = true;
    }
    assert_eq!(message.answers.into_inner().last(), Some(&"acknowledge"));
    let letter = letters.list(&idem::failures::Filter::all(), 1).await?.remove(0);
    assert_eq!((letter.attempts, letter.error.as_str()), (5, "the handler timed out"));
    db.close_with(0).await
}
