//! The recipe for replacing a hand-written inbox.

use idem::idempotent;
use sqlx::PgConnection;

use crate::sandbox;

#[idempotent(key = "id", consumer = "billing")]
async fn add_credits(tx: &mut PgConnection, id: &str) -> sqlx::Result<()> {
    // Step 1. Remove this check in step 3.
    let old = sqlx::query("INSERT INTO inbox (id) VALUES ($1) ON CONFLICT DO NOTHING");
    if old.bind(id).execute(&mut *tx).await?.rows_affected() == 0 {
        return Ok(()); // an old process did it, although the outcome will be `Processed`
    }
    sqlx::query("UPDATE accounts SET credits = credits + 10").execute(tx).await?;
    Ok(())
}

// Step 2. Stored keys have a backslash before each `\` and `|`.
const COPY: &str = r"
    INSERT INTO processed_messages (consumer, message_id)
    SELECT 'billing', replace(replace(id::text, '\', '\\'), '|', '\|') FROM inbox
    ON CONFLICT DO NOTHING";

#[tokio::test]
async fn old_and_new_processes_share_the_old_inbox() -> anyhow::Result<()> {
    let db = sandbox::open().await?;
    idem::migrate(&db.pool).await?;
    let pool = &db.pool;
    let old_process = async |id: &str| {
        let sql = "WITH new AS (INSERT INTO inbox VALUES ($1) ON CONFLICT DO NOTHING RETURNING id)
                   UPDATE accounts SET credits = credits + 10 FROM new";
        sqlx::query(sql).bind(id).execute(pool).await.map(drop)
    };
    sqlx::raw_sql("CREATE TABLE inbox (id text PRIMARY KEY)").execute(pool).await?;
    for id in [r"a|b\c", "old first"] {
        old_process(id).await?;
    }
    for id in ["old first", "new first"] {
        assert!(add_credits(pool, id).await?.is_processed());
    }
    old_process("new first").await?;
    let _ = tokio::try_join!(old_process("race"), add_credits(pool, "race"))?;
    sqlx::raw_sql(COPY).execute(pool).await?;
    sqlx::raw_sql("DROP TABLE inbox").execute(pool).await?;
    for id in [r"a|b\c", "old first", "new first", "race"] {
        assert!(add_credits(pool, id).await?.is_duplicate());
    }
    db.close_with(40).await
}

#[tokio::test]
async fn an_old_table_named_processed_messages_can_be_renamed_behind_a_view() -> anyhow::Result<()> {
    let db = sandbox::open().await?;
    let pool = &db.pool;
    sqlx::raw_sql("CREATE TABLE processed_messages (id text PRIMARY KEY)").execute(pool).await?;
    assert!(idem::migrate(pool).await.is_err());
    let rename = "ALTER TABLE processed_messages RENAME TO inbox;
                  CREATE VIEW processed_messages AS SELECT * FROM inbox";
    sqlx::raw_sql(rename).execute(pool).await?;
    for rows in [1, 0] {
        let old = sqlx::query("INSERT INTO processed_messages VALUES ('a') ON CONFLICT (id) DO NOTHING");
        assert_eq!(old.execute(pool).await?.rows_affected(), rows);
    }
    sqlx::raw_sql("DROP VIEW processed_messages").execute(pool).await?;
    idem::migrate(pool).await?;
    db.close_with(0).await
}
