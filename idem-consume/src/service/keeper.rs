//! Keeps a service's finished messages, so that operators can trace them and run them again.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use futures_util::future::BoxFuture;
use idem::Backend;
use idem::failures::ID_HEADER;
use idem::internal::{FinishedMessages, NewMessage, NewRow, release_name};
use sqlx::Pool;

use crate::delivery::store::{Finished, Keep};
use crate::gather::Bounds;
use crate::inbox::statement::{MOST_REQUESTS, SharedStatement};
use crate::message::origin;
use crate::replicas::Peers;

/// The headers that only say for whom a dead letter or a copy was stored.
const ADDRESSES: [&str; 4] = [origin::LOOP, origin::HANDLER, origin::HANDED_OVER, origin::OFFERED_TO];

/// Writes the finished messages of all sources in batches, on one connection at a time.
#[derive(Clone)]
pub(super) struct Keeper {
    statement: SharedStatement<NewMessage, ()>,
    /// For how long a message is kept.
    pub(super) time: Duration,
    started: Instant,
    /// That moment as the time since 1970.
    started_at: Duration,
}

impl Keeper {
    pub(super) fn new<DB: Backend>(pool: &Pool<DB>, time: Duration, version: Option<&str>) -> Self {
        let bounds = Bounds {
            most_requests: MOST_REQUESTS,
            most_bytes: NewRow::MAX_BYTES,
            bytes: NewMessage::bytes,
            lanes: |_| Vec::new(),
        };
        let table = Arc::new(FinishedMessages::new(pool));
        let release: Arc<str> = release_name(version).into();
        let statement = SharedStatement::with_bounds(1, bounds, move |messages| {
            let table = Arc::clone(&table);
            let release = Arc::clone(&release);
            async move { table.keep(messages, time, &release).await }
        });
        Self {
            statement,
            time,
            started: Instant::now(),
            started_at: SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default(),
        }
    }

    /// Returns the function with which the deliveries of one consumer keep their messages.
    pub(super) fn for_consumer(&self, peers: &Arc<Peers>) -> Keep {
        let keeper = self.clone();
        let peers = Arc::clone(peers);
        Arc::new(move |finished| keeper.keep(&peers.own.consumer.name, peers.types(finished.message), finished))
    }

    /// Keeps a message of this source. `types` is `None` if the message cannot be read.
    pub(super) fn keep(
        &self,
        source: &str,
        types: Option<Vec<String>>,
        finished: Finished<'_>,
    ) -> BoxFuture<'static, Result<(), String>> {
        let mut headers = finished.message.headers().to_vec();
        headers.retain(|(name, _)| !ADDRESSES.contains(&name.as_str()));
        let message = NewMessage {
            source: source.to_owned(),
            id: origin::text(finished.message, ID_HEADER).unwrap_or_default().to_owned(),
            message_type: types.unwrap_or_default().join(", "),
            key: finished.key.map(<[u8]>::to_vec),
            is_ignored: finished.is_ignored,
            headers,
            payload: finished.message.payload().to_vec(),
            sent: finished.sent,
            arrival: self.started_at + finished.arrived.saturating_duration_since(self.started),
            calls: finished.calls,
        };
        let statement = self.statement.clone();
        Box::pin(async move {
            let kept = statement.submit(message).await;
            kept.map_err(|error| format!("cannot keep a finished message: {error}"))
        })
    }
}
