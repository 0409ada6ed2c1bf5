//! The loop that one would write without idem: fetch, claim, work, commit and acknowledge, with no further checks.

use std::collections::HashMap;

use anyhow::{Context as _, Result, anyhow};
use async_nats::header::NATS_MESSAGE_ID;
use async_nats::jetstream::Message;
use futures_util::StreamExt as _;
use sqlx::PgPool;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use super::nats::Backlog;
use crate::draining::work::{self, Payment, Work};
use crate::statements::CLAIM;

/// How many messages may run or wait at once. The pool decides how many run.
const WINDOW: usize = 256;

const EVENT: &str = "INSERT INTO outbox \
    (id, published_at, aggregatetype, type, aggregateid, payload, key_hash, headers) \
    VALUES (gen_random_uuid(), 0, 'booked', 'booked', $1, $2, 0, '{}')";

/// Processes the whole backlog. With an order, a message waits for its key's previous one, and for no other.
pub(super) async fn drain(pool: &PgPool, backlog: &Backlog<'_>, work: Work, is_ordered: bool) -> Result<()> {
    let mut messages = backlog.consumer.messages().await?.take(backlog.length);
    let mut last_of_key = HashMap::new();
    let mut tasks = JoinSet::new();
    while let Some(message) = messages.next().await.transpose()? {
        let payment: Payment = serde_json::from_slice(&message.payload)?;
        let (done, finished) = oneshot::channel();
        let previous = if is_ordered {
            last_of_key.insert(payment.account, finished)
        } else {
            None
        };
        let pool = pool.clone();
        tasks.spawn(async move {
            if let Some(previous) = previous {
                previous.await?;
            }
            process(&pool, &message, payment, work).await?;
            done.send(()).ok();
            message.ack().await.map_err(|error| anyhow!(error))
        });
        if tasks.len() == WINDOW {
            tasks.join_next().await.context("no task is running")???;
        }
    }
    tasks.join_all().await.into_iter().collect()
}

async fn process(pool: &PgPool, message: &Message, payment: Payment, work: Work) -> Result<()> {
    let id = message
        .headers
        .as_ref()
        .and_then(|headers| headers.get(NATS_MESSAGE_ID));
    let claim = sqlx::query(CLAIM).bind(id.context("a message has no id")?.as_str());
    let mut tx = pool.begin().await?;
    if claim.execute(&mut *tx).await?.rows_affected() == 1 {
        match work {
            Work::Update => work::credit(&mut tx, payment).await?,
            Work::Insert => work::record(&mut tx, payment).await?,
            Work::Typical => {
                work::book(&mut tx, payment).await?;
                let event = sqlx::query(EVENT).bind(payment.account.to_string());
                event.bind(serde_json::to_vec(&payment)?).execute(&mut *tx).await?;
            }
        }
    }
    Ok(tx.commit().await?)
}
