//! One consumer of the group, under a name of its own. The scripts beside this file check and act in one step.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use idem_connect::redis::{Link, explain};
use redis::{Cmd, FromRedisValue, cmd};
use tokio::time::Instant;

use super::inspect::{REMEDY, describe_unread};
use super::topology::{ConsumerGroup, added, connection, random};
use crate::brokers::ack_deadline::{self, Acker, Intake, REQUEST_TIMEOUT, Source};
use crate::brokers::{Incoming, Letter, Origin, Session, SessionOptions};
use crate::error::Error;

/// The beginning of every session's name.
const PREFIX: &str = "idem-consume-";
/// The member that has the entries which sessions have given back, until they are idle.
const RETURNED: &str = "idem-consume-returned";
/// The field that `Order::Key` looks at.
const KEY: &str = "key";
/// How long a read waits for a new entry, in milliseconds, before it looks for idle ones again.
const BLOCK: u64 = 500;
/// How many bytes a read may bring, however slow the network is.
const LEAST_READ: usize = 128 << 10;

const TAKE: &str = concat!(
    include_str!("position.lua"),
    include_str!("digest.lua"),
    include_str!("take.lua")
);
const ACKNOWLEDGE: &str = concat!(include_str!("digest.lua"), include_str!("acknowledge.lua"));
const BACKLOG: &str = concat!(include_str!("position.lua"), include_str!("backlog.lua"));

/// An entry's id, its fields and their values in turn, the number of this delivery, and its digest.
type StreamEntry = (String, Vec<Vec<u8>>, u32, String);

pub(super) async fn open(
    group: &ConsumerGroup,
    prefetch: Option<u16>,
    options: SessionOptions,
) -> Result<Box<dyn Session>, Error> {
    let depth = usize::from(options.prefetch(prefetch)) + 1;
    let family = format!("{PREFIX}{:016x}-", group.family);
    let member = GroupMember {
        depth: if options.is_ordered { depth } else { 0 },
        link: Arc::new(group.connect().await?),
        group: group.clone(),
        name: format!("{family}{:016x}", random()),
    };
    let mut connection = connection(&member.link).await?;
    // A server that is out of memory refuses XGROUP CREATE, even for a group that exists.
    let is_new = !group.exists(&mut connection).await?;
    if group.was_seen.swap(!is_new, Relaxed) && is_new {
        options.status.report_loss(format!(
            "the stream `{}` or its group `{}` was deleted; if it was the stream, have the entries sent again that it \
             held",
            group.key, group.name
        ));
    }
    if is_new {
        if group.declares {
            group.create(&mut connection).await?;
        } else {
            group.find(&mut connection).await?;
        }
        group.was_seen.store(true, Relaxed);
    }
    let mut tidy = member.script(include_str!("tidy.lua"));
    tidy.arg((PREFIX, family, millis(group.idle), member.depth));
    member.send::<()>("run a script on Redis", &tidy).await?;
    let reader = Reader {
        member: GroupMember {
            // A blocking read holds up everything else on its connection.
            link: Arc::new(group.connect().await?),
            ..member.clone()
        },
        // What was trimmed before the group was created is no loss.
        reported: (is_new && group.declares).then(|| "0-0".to_owned()),
        pace: LEAST_READ,
    };
    Ok(ack_deadline::open(reader, member, prefetch, options))
}

#[derive(Clone)]
struct GroupMember {
    link: Arc<Link>,
    group: ConsumerGroup,
    name: String,
    /// How many pending entries the scripts look at to keep the order. Zero without one.
    depth: usize,
}

struct Receipt {
    id: String,
    digest: String,
}

struct Reader {
    member: GroupMember,
    /// The group's position at the last loss that was reported. If the user may not correct the group's counter, each
    /// read shows that loss again.
    reported: Option<String>,
    /// How many bytes the next read may bring. Nothing renews the claims of entries that are still on their way, so a
    /// read has to take far less time than `claim_after`.
    pace: usize,
}

impl Source for Reader {
    type Acker = GroupMember;

    async fn fetch(&mut self, room: usize, intake: &Intake<GroupMember>) -> Result<Vec<Incoming>, Error> {
        const ACTION: &str = "read from Redis";
        let member = &self.member;
        let mut take = member.script(TAKE);
        let bytes = intake.options().budget.fetch_bytes().min(self.pace);
        take.arg((millis(member.group.idle), room, member.depth, bytes));
        let asked = Instant::now();
        let (entries, gone, last, unread, read_to): (Vec<StreamEntry>, Vec<String>, String, u64, String) =
            member.send(ACTION, &take).await?;
        let (took, allowed) = (asked.elapsed(), member.group.idle.min(REQUEST_TIMEOUT) / 6);
        let brought: usize = entries.iter().flat_map(|entry| &entry.1).map(Vec::len).sum();
        if brought > 0 {
            let pace = brought as u128 * allowed.as_micros() / took.as_micros().max(1);
            self.pace = usize::try_from(pace).unwrap_or(usize::MAX).max(LEAST_READ);
            // Otherwise the next read could claim these entries again, before the heartbeat has renewed them.
            if took > 2 * allowed {
                let ids = entries.iter().map(|entry| entry.0.as_str()).collect();
                member.set_idle(ids, &member.name, Duration::ZERO).await?;
            }
        }
        let status = &intake.options().status;
        if unread > 0 && self.reported.as_ref() != Some(&read_to) {
            status.report_loss(format!("after {read_to}, {}; {REMEDY}", describe_unread(unread)));
        }
        self.reported = (unread > 0).then_some(read_to);
        if !gone.is_empty() {
            let action = format!("deliver the entries {} again", gone.join(", "));
            let why = "they were trimmed or deleted before their acknowledgement, and may be lost; trim less";
            status.report_loss(format!("cannot {action}: {why}"));
            status.report(&Error::cannot(action)(why));
        } else if entries.is_empty() {
            let mut wait = cmd("XREAD");
            wait.arg(("COUNT", 1, "BLOCK", BLOCK, "STREAMS", &member.group.key, last));
            member.send::<()>(ACTION, &wait).await?;
        }
        Ok(entries
            .into_iter()
            .map(|entry| member.incoming(entry, intake))
            .collect())
    }
}

impl GroupMember {
    fn incoming(&self, (id, fields, deliveries, digest): StreamEntry, intake: &Intake<Self>) -> Incoming {
        let mut fields = fields.into_iter();
        let pairs =
            std::iter::from_fn(|| Some((String::from_utf8_lossy(&fields.next()?).into_owned(), fields.next()?)));
        let mut headers: Vec<_> = pairs.collect();
        let payload = headers.iter().rposition(|(name, _)| *name == self.group.payload);
        let key = headers.iter().rfind(|(name, _)| name == KEY);
        Incoming {
            reservation: intake.options().budget.reserve(&[], &headers),
            key: Some(key.map(|(_, key)| key.clone()).unwrap_or_default()),
            payload: payload.map(|index| headers.remove(index).1).unwrap_or_default(),
            headers,
            producer_id: None,
            origin: Origin {
                missing_field: payload.is_none().then(|| self.group.payload.clone()),
                ..Origin::new(self.group.key.as_str(), Some(added(&id)))
            },
            position: Some(format!("{}/{id}", self.group.key)),
            attempt: deliveries,
            is_redelivered: deliveries > 1,
            sent: added(&id),
            cancelled: intake.options().cancelled.clone(),
            handle: intake.track(Receipt { id, digest }),
        }
    }

    /// Every script gets the stream, the group and this session's name.
    fn script(&self, source: &str) -> Cmd {
        let mut script = cmd("EVAL");
        script.arg((source, 1, &self.group.key, &self.group.name, &self.name));
        script
    }

    async fn send<T: FromRedisValue>(&self, action: &str, command: &Cmd) -> Result<T, Error> {
        let answer = command.query_async(&mut connection(&self.link).await?).await;
        answer.map_err(explain).map_err(Error::cannot(action))
    }

    /// Hands this session's entries to this member, as idle for this long. Returns whether it still had them all.
    async fn set_idle(&self, ids: Vec<&str>, owner: &str, idle: Duration) -> Result<bool, Error> {
        let mut set = self.script(include_str!("set_idle.lua"));
        set.arg((owner, millis(idle))).arg(&ids);
        Ok(self.send::<usize>("claim entries", &set).await? == ids.len())
    }
}

impl Acker for GroupMember {
    type Receipt = Receipt;

    fn ack_deadline(&self) -> Duration {
        self.group.idle
    }

    async fn acknowledge(&self, receipts: &[Arc<Receipt>]) -> Result<(), Error> {
        let mut acknowledge = self.script(ACKNOWLEDGE);
        for receipt in receipts {
            acknowledge.arg((&receipt.id, &receipt.digest));
        }
        self.send("acknowledge entries", &acknowledge).await
    }

    async fn extend(&self, receipts: &[Arc<Receipt>]) -> Result<(), Error> {
        self.set_idle(ids(receipts), &self.name, Duration::ZERO).await.map(drop)
    }

    /// Redis knows no delays. An entry can only be made to look as if part of its idle time were over.
    fn can_postpone(&self, _: &Receipt, after: Duration) -> bool {
        after <= self.group.idle
    }

    async fn nack(&self, receipts: &[Arc<Receipt>], after: Duration) -> Result<bool, Error> {
        let idle = self.group.idle.saturating_sub(after);
        self.set_idle(ids(receipts), RETURNED, idle).await
    }

    async fn backlog(&self) -> Result<u64, Error> {
        let mut ask = self.script(BACKLOG);
        ask.arg((millis(self.group.idle), self.depth));
        self.send("ask Redis for the backlog", &ask).await
    }

    async fn forward(&self, _: &Receipt, letter: Letter<'_>) -> Result<(), Error> {
        if letter.is_stored && !self.group.copies_letters {
            return Ok(());
        }
        let (dead, mut add) = (format!("{}.dead", self.group.key), cmd("XADD"));
        add.arg((&dead, "*")).arg(letter.received.headers());
        add.arg((&self.group.payload, letter.received.payload()));
        add.arg((Letter::REASON, letter.reason));
        let action = format!("add a dead letter to the stream `{dead}`");
        self.send(&action, &add).await
    }
}

fn ids(receipts: &[Arc<Receipt>]) -> Vec<&str> {
    receipts.iter().map(|receipt| receipt.id.as_str()).collect()
}

fn millis(time: Duration) -> u64 {
    time.as_millis().try_into().unwrap_or(u64::MAX)
}
