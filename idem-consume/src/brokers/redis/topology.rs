//! Connects to Redis, and finds or creates a stream's consumer group.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use idem_connect::redis::{Link, Server, explain};
use redis::aio::MultiplexedConnection;
use redis::cmd;

use crate::brokers::ack_deadline::REQUEST_TIMEOUT;
use crate::error::Error;

const CONNECT: &str = "connect to Redis";

#[derive(Clone)]
pub(super) struct ConsumerGroup {
    pub(super) server: Server,
    pub(super) key: String,
    pub(super) name: String,
    /// The name of the field that holds an entry's payload.
    pub(super) payload: String,
    pub(super) declares: bool,
    pub(super) copies_letters: bool,
    /// The `claim_after` setting: how long an entry must be idle before another member claims it.
    pub(super) idle: Duration,
    /// Whether an earlier session has found or created the group.
    pub(super) was_seen: Arc<AtomicBool>,
    /// A random number that this consumer puts into its member name on every connection. After a reconnect, it finds
    /// its earlier pending entries by that number.
    pub(super) family: u64,
}

impl ConsumerGroup {
    pub(super) async fn connect(&self) -> Result<Link, Error> {
        let link = Link::open(&self.server, Some(REQUEST_TIMEOUT)).await;
        link.map_err(Error::cannot(CONNECT))
    }

    /// Creates the group, and the stream if needed. The group starts at `0`, since `$` would skip the entries that were
    /// added before.
    pub(super) async fn create(&self, connection: &mut MultiplexedConnection) -> Result<(), Error> {
        let mut create = cmd("XGROUP");
        create.arg(("CREATE", &self.key, &self.name, 0, "MKSTREAM"));
        match create.exec_async(connection).await {
            Err(error) if error.code() != Some("BUSYGROUP") => Err(Error::cannot("create the group")(error)),
            _ => Ok(()),
        }
    }

    pub(super) async fn exists(&self, connection: &mut MultiplexedConnection) -> Result<bool, Error> {
        let key = &self.key;
        let name = &self.name;
        match cmd("XPENDING").arg((key, name)).exec_async(connection).await {
            Ok(()) => Ok(true),
            Err(error) if error.code() == Some("NOGROUP") => Ok(false),
            Err(error) => Err(Error::cannot(format!("ask Redis about the stream `{key}`"))(explain(
                error,
            ))),
        }
    }

    /// Fails unless the group exists.
    pub(super) async fn find(&self, connection: &mut MultiplexedConnection) -> Result<(), Error> {
        let key = &self.key;
        let name = &self.name;
        let found = cmd("XPENDING").arg((key, name)).exec_async(connection).await;
        let action = format!("find the group `{name}` of the stream `{key}`; create it, or call `declare()`");
        found.map_err(explain).map_err(Error::cannot(action))
    }
}

pub(super) async fn connection(link: &Link) -> Result<MultiplexedConnection, Error> {
    link.get().await.map_err(Error::cannot(CONNECT))
}

/// Returns a random number. `RandomState` is seeded by the system, so processes that start together get different
/// numbers.
pub(super) fn random() -> u64 {
    RandomState::new().hash_one(std::process::id())
}

/// When an entry was added, according to its id. The time is wrong if the producer has chosen the id.
pub(super) fn added(id: &str) -> SystemTime {
    let parts = id
        .split_once('-')
        .filter(|(_, sequence)| sequence.parse::<u64>().is_ok());
    let time = parts.and_then(|(millis, _)| UNIX_EPOCH.checked_add(Duration::from_millis(millis.parse().ok()?)));
    time.unwrap_or_else(SystemTime::now)
}
