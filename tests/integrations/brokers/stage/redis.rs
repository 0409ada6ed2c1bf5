//! How a test publishes to Redis, and inspects what is left there.

use idem_tests::own::MessageServer;
use redis::streams::{StreamInfoGroupsReply, StreamRangeReply};
use redis::{Client, Connection, FromRedisValue, ToRedisArgs, cmd};
use tokio::task::block_in_place;

use super::Sent;

/// A test's own server.
pub(crate) struct Redis {
    pub(crate) server: MessageServer,
    name: String,
}

impl Redis {
    pub(crate) fn start(name: &str) -> Self {
        Self {
            server: block_in_place(MessageServer::redis),
            name: name.to_owned(),
        }
    }

    pub(crate) fn ask<T: FromRedisValue>(&self, command: &str, arguments: impl ToRedisArgs) -> T {
        block_in_place(|| cmd(command).arg(arguments).query(&mut self.connect())).unwrap()
    }

    pub(crate) fn publish(&self, messages: &[Sent]) {
        let mut all = redis::pipe();
        for message in messages {
            all.cmd("XADD").arg((&self.name, "*", "key", message.key));
            all.arg(message.id.as_ref().map(|id| ("id", id)));
            all.arg(("payload", &message.payload));
        }
        block_in_place(|| all.exec(&mut self.connect())).unwrap();
    }

    pub(crate) fn backlog(&self) -> usize {
        let group = &self
            .ask::<StreamInfoGroupsReply>("XINFO", ("GROUPS", &self.name))
            .groups[0];
        let after = format!("({}", group.last_delivered_id);
        let unread: StreamRangeReply = self.ask("XRANGE", (&self.name, after, "+", "COUNT", 1000));
        group.pending + unread.ids.len()
    }

    pub(crate) fn copies(&self) -> Vec<(Vec<u8>, String)> {
        let dead: StreamRangeReply = self.ask("XRANGE", (format!("{}.dead", self.name), "-", "+"));
        let copies = dead.ids.iter();
        copies
            .map(|copy| (copy.get("payload").unwrap(), copy.get("idem-reason").unwrap()))
            .collect()
    }

    fn connect(&self) -> Connection {
        Client::open(self.server.url()).unwrap().get_connection().unwrap()
    }
}
