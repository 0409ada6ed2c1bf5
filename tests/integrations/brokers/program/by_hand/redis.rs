//! A consumer of Redis that uses the client directly, without `idem-consume`.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use idem_consume_tests::Setup;
use redis::aio::MultiplexedConnection;
use redis::streams::{StreamAutoClaimReply, StreamReadReply};
use redis::{AsyncConnectionConfig, Client, cmd};

use super::lease::{Api, Fetched, News};

pub(super) struct Redis {
    reader: MultiplexedConnection,
    writer: MultiplexedConnection,
    key: String,
    name: u64,
    idle: u64,
    next_claim: Mutex<Instant>,
}

impl Api for Redis {
    async fn connect(setup: &Setup) -> anyhow::Result<Self> {
        let client = Client::open(setup.broker.as_str())?;
        let patience = Some(Duration::from_secs(15));
        let config = AsyncConnectionConfig::new().set_response_timeout(patience);
        Ok(Self {
            reader: client.get_multiplexed_async_connection_with_config(&config).await?,
            writer: client.get_multiplexed_async_connection_with_config(&config).await?,
            key: setup.name.clone(),
            name: fastrand::u64(..),
            idle: setup.session.as_millis().try_into()?,
            next_claim: Mutex::new(Instant::now()),
        })
    }

    async fn fetch(&self, room: usize, mut pass: impl FnMut(Fetched) + Send) -> anyhow::Result<()> {
        let next_claim = || self.next_claim.lock().unwrap_or_else(PoisonError::into_inner);
        let mut reader = self.reader.clone();
        let claims = *next_claim() <= Instant::now();
        let entries = if claims {
            *next_claim() = Instant::now() + Duration::from_millis(500);
            let mut claim = cmd("XAUTOCLAIM");
            claim.arg((&self.key, "billing", self.name, self.idle, 0, "COUNT", room));
            claim.query_async::<StreamAutoClaimReply>(&mut reader).await?.claimed
        } else {
            let mut read = cmd("XREADGROUP");
            read.arg(("GROUP", "billing", self.name, "COUNT", room, "BLOCK", 500));
            read.arg(("STREAMS", &self.key, ">"));
            let streams = read.query_async::<StreamReadReply>(&mut reader).await?.keys;
            streams.into_iter().flat_map(|stream| stream.ids).collect()
        };
        for entry in entries {
            pass(Fetched {
                id: entry.get("id"),
                key: entry.get("key").unwrap_or_default(),
                payload: entry.get("payload").unwrap_or_default(),
                is_redelivered: claims,
                handle: entry.id,
            });
        }
        Ok(())
    }

    async fn tell(&self, handles: &[String], news: News) -> anyhow::Result<()> {
        let mut command = cmd(if news == News::Done { "XACK" } else { "XCLAIM" });
        command.arg((&self.key, "billing"));
        match news {
            News::Done => command.arg(handles),
            News::Alive => command.arg((self.name, 0, handles, "JUSTID")),
            News::Returned => command.arg((self.name, 0, handles, "IDLE", self.idle, "JUSTID")),
        };
        Ok(command.exec_async(&mut self.writer.clone()).await?)
    }

    async fn forward(&self, payload: &[u8], reason: &str) -> anyhow::Result<()> {
        let mut add = cmd("XADD");
        add.arg((
            format!("{}.dead", self.key),
            "*",
            "payload",
            payload,
            "idem-reason",
            reason,
        ));
        Ok(add.exec_async(&mut self.writer.clone()).await?)
    }
}
