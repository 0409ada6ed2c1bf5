//! Handlers that share transactions, and the means to make their messages wait together.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use futures_util::FutureExt as _;
use idem_consume::service::{Call, Json};

use super::*;

/// Writes the same effects as [`grouped`].
#[idempotent(
    each = "(id, _) in messages",
    key = "id.0",
    consumer = "batched",
    attempts = 3,
    retain = "forever"
)]
pub(super) async fn batched(
    tx: &mut PgConnection,
    messages: Vec<(MessageId, Json<Payload>)>,
    State(script): State<Script>,
) -> anyhow::Result<()> {
    for (MessageId(id), _) in messages {
        script.perform(tx, id).await?;
    }
    Ok(())
}

#[idempotent(
    key = "id",
    consumer = "grouped",
    attempts = 3,
    retain = "forever",
    coalesce = "payload.key"
)]
pub(super) async fn grouped(
    tx: &mut PgConnection,
    MessageId(id): MessageId,
    Json(payload): Json<Payload>,
    State(script): State<Script>,
) -> anyhow::Result<()> {
    script.perform(tx, id.clone()).await
}

#[derive(serde::Deserialize)]
pub(super) struct Payload {
    pub(super) key: String,
}

/// Gives a consumer its route.
pub(super) type Way = fn(Consumer) -> Routes;

pub(super) const BATCHED: Way = |consumer| consumer.on("#", batched);
pub(super) const GROUPED: Way = |consumer| consumer.on("#", grouped);

impl Test {
    /// Sends this many messages of a key, and returns their ids.
    pub(super) fn send_all(&self, key: &str, count: usize) -> Vec<String> {
        let ids: Vec<_> = (0..count).map(|number| format!("{key}{number:02}")).collect();
        for id in &ids {
            self.send("paid", id, &format!(r#"{{"key": "{key}"}}"#));
        }
        ids
    }

    /// Starts a service whose bodies wait until this many calls have begun.
    pub(super) async fn start_together(&self, routes: Routes, calls: usize) -> Running {
        let _turn = match self.turn {
            Some(_) => None,
            None => Some(TURN.lock().await),
        };
        idem::coalescing::set_turn_limit(&self.pool, Duration::from_mins(1));
        let mut holder = self.fixture.pool(1).await.begin().await.unwrap();
        sqlx::raw_sql("LOCK effects IN SHARE MODE")
            .execute(&mut *holder)
            .await
            .unwrap();
        let begun = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&begun);
        let running = Running::start(self.service(routes).around(move |call: Call| {
            counted.fetch_add(1, SeqCst);
            call.run()
        }));
        until("the calls", async || begun.load(SeqCst) >= calls).await;
        holder.rollback().await.unwrap();
        running
    }

    pub(super) async fn settle_together(&self, routes: Routes, calls: usize) {
        let running = self.start_together(routes, calls).await;
        until("the end", async || self.broker.settled().now_or_never().is_some()).await;
        running.stop().await;
    }

    /// In how many transactions the effects were written.
    pub(super) async fn transactions(&self) -> i64 {
        self.count("SELECT count(DISTINCT xmin::text) FROM effects").await
    }

    pub(super) async fn count(&self, select: &'static str) -> i64 {
        sqlx::query_scalar(select).fetch_one(&self.pool).await.unwrap()
    }
}
