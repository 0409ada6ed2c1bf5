//! The ways that are written for PostgreSQL.

use std::collections::HashSet;

use idem::{Delivery, Source, Worker, idempotent};
use sqlx::{PgConnection, PgPool, Postgres, Result};

use crate::statements::EFFECT;
use crate::task::Task;
use crate::way::{BATCH, Way};

const EFFECTS: &str = "UPDATE accounts SET credits = credits + 1 WHERE id = ANY($1)";

/// Returns `false` if the way is not specific to PostgreSQL.
pub(super) async fn run(way: Way, pool: &PgPool, task: &mut Task) -> Result<bool> {
    let mut worker = Worker::new(pool);
    macro_rules! each {
        (|$id:ident, $account:ident| $delivery:expr) => {
            while let Some(($id, $account)) = task.next().await {
                let _ = $delivery.await?;
            }
        };
    }
    match way {
        Way::StatementByHand => each!(|id, account| statement_by_hand(pool, id, account)),
        Way::StatementOnPool => each!(|id, account| statement(pool, id, account)),
        Way::StatementOnWorker => each!(|id, account| statement(&mut worker, id, account)),
        Way::BatchByHand => each!(|id, account| batch_by_hand(pool, batch_of(id, account))),
        Way::Batch | Way::BatchOfStatements => each!(|id, account| batch(&mut worker, batch_of(id, account), way)),
        _ => return Ok(false),
    }
    Ok(true)
}

const BOTH: &str = "WITH claim AS (\
      INSERT INTO processed_messages (consumer, message_id) VALUES ('bench', $1) ON CONFLICT DO NOTHING RETURNING 1) \
    UPDATE accounts SET credits = credits + 1 WHERE id = $2 AND EXISTS (SELECT FROM claim)";

async fn statement_by_hand(pool: &PgPool, id: &str, account: i32) -> Result<()> {
    sqlx::query(BOTH).bind(id).bind(account).execute(pool).await.map(drop)
}

async fn statement(source: impl Source<'_, Database = Postgres>, id: &str, account: i32) -> Result<()> {
    let effect = sqlx::query("UPDATE accounts SET credits = credits + 1 WHERE id = $1 AND {fresh}").bind(account);
    Delivery::of("bench", id).execute(source, effect).await.map(drop)
}

struct Message {
    id: String,
    account: i32,
}

fn batch_of(id: &str, first: i32) -> Vec<Message> {
    let message = |(place, account)| Message {
        id: format!("{id}-{place:02}"),
        account,
    };
    (0..BATCH).zip(first..).map(message).collect()
}

async fn batch_by_hand(pool: &PgPool, messages: Vec<Message>) -> Result<()> {
    const CLAIMS: &str = "INSERT INTO processed_messages (consumer, message_id) \
        SELECT 'bench', unnest($1) ON CONFLICT DO NOTHING RETURNING message_id";
    let mut tx = pool.begin().await?;
    let ids: Vec<&str> = messages.iter().map(|message| message.id.as_str()).collect();
    let fresh: Vec<String> = sqlx::query_scalar(CLAIMS).bind(ids).fetch_all(&mut *tx).await?;
    apply(&mut tx, &messages, fresh).await?;
    tx.commit().await
}

async fn apply(tx: &mut PgConnection, messages: &[Message], fresh: Vec<String>) -> Result<()> {
    let fresh: HashSet<String> = fresh.into_iter().collect();
    let messages = messages.iter().filter(|message| fresh.contains(&message.id));
    let accounts: Vec<i32> = messages.map(|message| message.account).collect();
    sqlx::query(EFFECTS).bind(accounts).execute(tx).await.map(drop)
}

#[idempotent(
    each = "message in messages",
    key = "message.id",
    consumer = "bench",
    allow_shared_consumer
)]
async fn batch(tx: &mut PgConnection, messages: Vec<Message>, way: Way) -> Result<()> {
    let accounts: Vec<i32> = messages.iter().map(|message| message.account).collect();
    if way == Way::Batch {
        return sqlx::query(EFFECTS).bind(accounts).execute(tx).await.map(drop);
    }
    for account in accounts {
        sqlx::query(EFFECT).bind(account).execute(&mut *tx).await?;
    }
    Ok(())
}
