//! A stream's consumer group.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client, cmd};

use crate::error::Error;
use crate::lease::PATIENCE;

#[derive(Clone)]
pub(super) struct Group {
    pub(super) url: String,
    pub(super) key: String,
    pub(super) name: String,
    pub(super) payload: String,
    pub(super) declares: bool,
    pub(super) copies_letters: bool,
    pub(super) idle: Duration,
}

impl Group {
    /// The client's own timeout for an answer is shorter than a blocking read.
    pub(super) async fn connect(&self) -> Result<MultiplexedConnection, Error> {
        const ACTION: &str = "connect to Redis";
        let client = Client::open(self.url.as_str()).map_err(Error::cannot(ACTION))?;
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(PATIENCE))
            .set_response_timeout(Some(PATIENCE));
        let connection = client.get_multiplexed_async_connection_with_config(&config).await;
        connection.map_err(Error::cannot(ACTION))
    }

    /// From `0`, since `$` would skip what was added before the first consumer started.
    pub(super) async fn declare(&self, connection: &mut MultiplexedConnection) -> Result<(), Error> {
        // A server that is out of memory refuses XGROUP CREATE, even for a group that exists.
        if self.find(connection).await.is_ok() {
            return Ok(());
        }
        let mut create = cmd("XGROUP");
        create.arg(("CREATE", &self.key, &self.name, 0, "MKSTREAM"));
        match create.exec_async(connection).await {
            Err(error) if error.code() != Some("BUSYGROUP") => Err(Error::cannot("create the group")(error)),
            _ => Ok(()),
        }
    }

    pub(super) async fn find(&self, connection: &mut MultiplexedConnection) -> Result<(), Error> {
        let (key, name) = (&self.key, &self.name);
        let found = cmd("XPENDING").arg((key, name)).exec_async(connection).await;
        let action = format!("find the group `{name}` of the stream `{key}`; create it, or call `declare()`");
        found.map_err(Error::cannot(action))
    }
}

/// The two numbers of an entry's id.
pub(super) fn parse(id: &str) -> Option<(u64, u64)> {
    let (millis, sequence) = id.split_once('-')?;
    Some((millis.parse().ok()?, sequence.parse().ok()?))
}

/// When an entry was added, unless its producer has chosen the id.
pub(super) fn added(id: &str) -> SystemTime {
    let time = parse(id).and_then(|(millis, _)| UNIX_EPOCH.checked_add(Duration::from_millis(millis)));
    time.unwrap_or_else(SystemTime::now)
}
