//! The programs of the chapter on the attribute's arguments: `replay` and `coalesce`.

use idem::{Outcome, idempotent};
use sqlx::PgConnection;

#[idempotent(key = "request", consumer = "top-ups", replay)]
async fn top_up(tx: &mut PgConnection, request: &str) -> sqlx::Result<i64> {
    let update = sqlx::query_scalar("UPDATE accounts SET credits = credits + 10 RETURNING credits");
    update.fetch_one(tx).await
}

#[tokio::test]
async fn with_replay_a_duplicate_gets_the_first_result() -> anyhow::Result<()> {
    let db = crate::sandbox::open().await?;
    idem::migrate(&db.pool).await?;
    assert_eq!(top_up(&db.pool, "req-1").await?, Outcome::Processed(10));
    assert_eq!(top_up(&db.pool, "req-1").await?, Outcome::Replayed(10));
    db.close_with(10).await
}

struct Click {
    id: i64,
    account: i64,
}

#[idempotent(key = "click.id", consumer = "clicks", coalesce = "click.account")]
async fn count(tx: &mut PgConnection, click: &Click) -> sqlx::Result<()> {
    let update = sqlx::query("UPDATE accounts SET credits = credits + 1 WHERE id = $1");
    update.bind(click.account).execute(tx).await?;
    Ok(())
}

#[tokio::test]
async fn each_call_of_a_group_takes_effect_once() -> anyhow::Result<()> {
    let db = crate::sandbox::open().await?;
    idem::migrate(&db.pool).await?;
    let mut calls = tokio::task::JoinSet::new();
    for id in 0..100 {
        let pool = db.pool.clone();
        let click = Click { id, account: 1 };
        calls.spawn(async move { count(&pool, &click).await });
    }
    for outcome in calls.join_all().await {
        assert!(outcome?.is_processed());
    }
    db.close_with(100).await
}
