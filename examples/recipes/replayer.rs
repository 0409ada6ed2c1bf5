//! The recipe for replaying dead letters without a service.

use idem::failures::Filter;
use idem::{DeadLetters, Received, Verdict, idempotent};
use sqlx::PgConnection;

#[derive(serde::Deserialize)]
struct Refund {
    id: String,
    account: i64,
}

#[idempotent(key = "refund.id", consumer = "refunds", attempts = 5, letter_retain = "30d")]
async fn pay_back(tx: &mut PgConnection, refund: &Refund) -> anyhow::Result<()> {
    let update = sqlx::query("UPDATE accounts SET credits = credits + 10 WHERE id = $1");
    let done = update.bind(refund.account).execute(tx).await?;
    anyhow::ensure!(done.rows_affected() == 1, "no account {}", refund.account);
    Ok(())
}

#[tokio::test]
async fn a_dead_letter_takes_effect_when_it_is_replayed() -> anyhow::Result<()> {
    let db = crate::sandbox::open().await?;
    let pool = db.pool.clone();
    idem::migrate(&pool).await?;
    let payload = r#"{"id": "evt-1", "account": 404}"#;
    let is_redelivered = false;

    let received = Received::new(payload).redelivered(is_redelivered);
    let result = async { pay_back(received.on(&pool), &received.json()?).await }.await;
    let verdict = received.verdict(&result);

    assert!(matches!(verdict, Verdict::Acknowledge { .. }));
    let letters = DeadLetters::new(&pool);
    assert_eq!(letters.list(&Filter::all(), 10).await?[0].error, "no account 404");

    sqlx::query("UPDATE accounts SET id = 404").execute(&pool).await?;
    letters.replay(&Filter::all()).await?;
    let replayer = DeadLetters::worker(&pool).on("refunds", async |letter| {
        pay_back(letter.source(), &letter.json()?).await
    });
    assert_eq!(replayer.run_once().await?.done, 1);
    db.close_with(10).await
}
