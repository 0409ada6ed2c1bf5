//! One consumer of the group, under a name of its own. The scripts beside this file check and act in one step.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{Cmd, cmd};

use super::group::{Group, added};
use crate::broker::{Incoming, Letter, Session, Terms};
use crate::error::Error;
use crate::lease::{self, Lender, Loans, Source};

/// The beginning of every session's name.
const PREFIX: &str = "idem-consume-";
/// The field that `Order::Key` looks at.
const KEY: &str = "key";
/// How long a read waits for a new entry, in milliseconds, before it looks for idle ones again.
const BLOCK: u64 = 500;

/// An entry's id, its fields and their values in turn, and the number of this delivery.
type Entry = (String, Vec<Vec<u8>>, u32);

pub(super) async fn open(group: &Group, prefetch: Option<u16>, terms: Terms) -> Result<Box<dyn Session>, Error> {
    let mut member = Member {
        connection: group.connect().await?,
        group: group.clone(),
        name: format!("{PREFIX}{:016x}", RandomState::new().hash_one(std::process::id())),
    };
    if group.declares {
        group.declare(&mut member.connection).await?;
    } else {
        group.find(&mut member.connection).await?;
    }
    let mut tidy = member.script(include_str!("tidy.lua"));
    let tidied = tidy.arg(PREFIX).exec_async(&mut member.connection).await;
    tidied.map_err(Error::cannot("run a script on Redis"))?;
    let window = lease::window(prefetch, &terms);
    let reader = Reader {
        member: Member {
            // A blocking read holds up everything else on its connection.
            connection: group.connect().await?,
            ..member.clone()
        },
        depth: if terms.is_ordered { window + 1 } else { 0 },
    };
    Ok(lease::open(reader, member, window, terms))
}

#[derive(Clone)]
struct Member {
    connection: MultiplexedConnection,
    group: Group,
    name: String,
}

struct Reader {
    member: Member,
    depth: usize,
}

impl Source for Reader {
    type Lender = Member;

    async fn fetch(&mut self, room: usize, loans: &Loans<Member>) -> Result<Vec<Incoming>, Error> {
        const ACTION: &str = "read from Redis";
        let member = &mut self.member;
        let mut take = member.script(include_str!("take.lua"));
        take.arg((millis(member.group.idle), room, self.depth));
        let taken = take.query_async(&mut member.connection).await;
        let (entries, gone, last): (Vec<Entry>, Vec<String>, String) = taken.map_err(Error::cannot(ACTION))?;
        if !gone.is_empty() {
            let action = format!("deliver the entries {} again", gone.join(", "));
            let why = "they were trimmed or deleted before their acknowledgement, and may be lost; trim less";
            loans.terms().status.report(&Error::cannot(action)(why));
        } else if entries.is_empty() {
            let mut wait = cmd("XREAD");
            wait.arg(("COUNT", 1, "BLOCK", BLOCK, "STREAMS", &member.group.key, last));
            let waited = wait.exec_async(&mut member.connection).await;
            waited.map_err(Error::cannot(ACTION))?;
        }
        Ok(entries.into_iter().map(|entry| member.incoming(entry, loans)).collect())
    }
}

impl Member {
    fn incoming(&self, (id, fields, deliveries): Entry, loans: &Loans<Self>) -> Incoming {
        let mut fields = fields.into_iter();
        let pairs =
            std::iter::from_fn(|| Some((String::from_utf8_lossy(&fields.next()?).into_owned(), fields.next()?)));
        let mut headers: Vec<_> = pairs.collect();
        let payload = headers.iter().rposition(|(name, _)| *name == self.group.payload);
        let key = headers.iter().rfind(|(name, _)| name == KEY);
        Incoming {
            key: Some(key.map(|(_, key)| key.clone()).unwrap_or_default()),
            payload: payload.map(|index| headers.remove(index).1).unwrap_or_default(),
            headers,
            producer_id: None,
            position: Some(format!("{}/{id}", self.group.key)),
            attempt: deliveries,
            is_redelivered: deliveries > 1,
            sent: added(&id),
            released: loans.terms().released.clone(),
            receipt: loans.lend(id),
        }
    }

    /// Every script gets the stream, the group and this session's name.
    fn script(&self, source: &str) -> Cmd {
        let mut script = cmd("EVAL");
        script.arg((source, 1, &self.group.key, &self.group.name, &self.name));
        script
    }
}

impl Lender for Member {
    type Loan = String;

    fn lease(&self) -> Duration {
        self.group.idle
    }

    async fn acknowledge(&self, ids: &[Arc<String>]) -> Result<(), Error> {
        let mut acknowledge = cmd("XACK");
        acknowledge.arg((&self.group.key, &self.group.name)).arg(texts(ids));
        let done = acknowledge.exec_async(&mut self.connection.clone()).await;
        done.map_err(Error::cannot("acknowledge entries"))
    }

    async fn extend(&self, ids: &[Arc<String>]) -> Result<(), Error> {
        self.give_back(ids, self.group.idle).await.map(drop)
    }

    /// Redis knows no delays. An entry can only be made to look as if part of its idle time were over.
    fn can_postpone(&self, _: &String, after: Duration) -> bool {
        after <= self.group.idle
    }

    async fn give_back(&self, ids: &[Arc<String>], after: Duration) -> Result<bool, Error> {
        let mut set = self.script(include_str!("set_idle.lua"));
        set.arg(millis(self.group.idle.saturating_sub(after))).arg(texts(ids));
        let count: Result<usize, _> = set.query_async(&mut self.connection.clone()).await;
        Ok(count.map_err(Error::cannot("claim entries"))? == ids.len())
    }

    async fn forward(&self, _: &String, letter: Letter<'_>) -> Result<(), Error> {
        if letter.is_stored && !self.group.copies_letters {
            return Ok(());
        }
        let (dead, mut add) = (format!("{}.dead", self.group.key), cmd("XADD"));
        add.arg((&dead, "*")).arg(letter.received.headers());
        add.arg((
            &self.group.payload,
            letter.received.payload(),
            Letter::REASON,
            letter.reason,
        ));
        let added = add.exec_async(&mut self.connection.clone()).await;
        added.map_err(Error::cannot(format!("add a dead letter to the stream `{dead}`")))
    }
}

fn texts(ids: &[Arc<String>]) -> Vec<&str> {
    ids.iter().map(|id| id.as_str()).collect()
}

fn millis(time: Duration) -> u64 {
    time.as_millis().try_into().unwrap_or(u64::MAX)
}
