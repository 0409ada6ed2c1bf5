//! Waits until a queue has no consumer. The broker has then taken back the messages of the last one.

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use idem_connect::rabbitmq::Connection;
use lapin::Channel;
use lapin::types::ShortString;
use tokio::time::{Interval, MissedTickBehavior, interval};

use super::topology::find;
use crate::brokers::{Incoming, Session};
use crate::error::{Error, Resubscribe};

const POLL: Duration = Duration::from_millis(500);

/// A session that receives nothing, and ends when it may be this process's turn.
pub(super) struct Standby {
    connection: Connection,
    channel: Channel,
    queue: ShortString,
    polls: Interval,
}

impl Standby {
    pub(super) fn new(connection: Connection, channel: Channel, queue: ShortString) -> Self {
        let mut polls = interval(POLL);
        polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            connection,
            channel,
            queue,
            polls,
        }
    }
}

impl Session for Standby {
    fn next(&mut self) -> BoxFuture<'_, Result<Incoming, Error>> {
        Box::pin(async {
            loop {
                self.polls.tick().await;
                if find(&self.channel, self.queue.clone()).await?.consumer_count() == 0 {
                    return Err(Error::cannot("stand by any longer")(Resubscribe));
                }
            }
        })
    }

    /// The queue's messages are for another consumer, so this only tests the connection.
    fn backlog(&self) -> BoxFuture<'static, Result<u64, Error>> {
        let channel = self.channel.clone();
        let queue = self.queue.clone();
        async move { find(&channel, queue).await.map(|_| 0) }.boxed()
    }

    fn stands_by(&self) -> bool {
        true
    }

    fn close(self: Box<Self>) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(async move {
            let closed = self.connection.close(200, "stopped".into()).await;
            closed.map_err(Error::cannot("close the connection"))
        })
    }
}
