//! One connection to Redis, which joins the consumer group as a member with a unique name. It works through the Lua
//! scripts beside this file, so that each check and its action are atomic.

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

/// The prefix of the names under which our connections join the consumer group.
const PREFIX: &str = "idem-consume-";
/// A dummy member of the consumer group. It owns the entries that consumers gave back, until they have been idle long
/// enough for `XCLAIM`.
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

/// An entry as `take.lua` returns it: its id, its field names and values alternating, its delivery count, and a digest
/// of its content.
type StreamEntry = (String, Vec<Vec<u8>>, u32, String);

/// Connects to Redis, joins the consumer group under a new name, and returns a session that reads its entries. Creates
/// the group if it is missing and the user called `declare`.
pub(super) async fn open(
    group: &ConsumerGroup,
    prefetch: Option<u16>,
    options: SessionOptions,
) -> Result<Box<dyn Session>, Error> {
    // With an order, our Lua scripts inspect this many pending entries: one more than this consumer can hold.
    let depth = usize::from(options.prefetch(prefetch)) + 1;

    // The names of all this consumer's connections share a prefix, so that it can recognize its earlier ones.
    let family = format!("{PREFIX}{:016x}-", group.family);
    let member = GroupMember {
        depth: if options.is_ordered { depth } else { 0 },
        link: Arc::new(group.connect().await?),
        group: group.clone(),
        name: format!("{family}{:016x}", random()),
    };

    let mut connection = connection(&member.link).await?;
    // Check for the group before creating it, because a server that is out of memory refuses `XGROUP CREATE` even for a
    // group that exists.
    let is_new = !group.exists(&mut connection).await?;

    // The group existed at the previous connection, and is gone now.
    if group.was_seen.swap(!is_new, Relaxed) && is_new {
        options.status.report_loss(format!(
            "the stream `{}` or its group `{}` was deleted. If it was the stream, send the entries that were in it \
             again",
            group.key, group.name
        ));
    }
    if is_new {
        if group.declares {
            group.create(&mut connection).await?;
        } else {
            // We may not create the group, so this fails unless it has appeared meanwhile.
            group.find(&mut connection).await?;
        }
        group.was_seen.store(true, Relaxed);
    }

    // Take back the entries that were pending on this consumer's earlier connections, and remove the group's
    // members that idem created and that have no pending entries.
    let mut tidy = member.script(include_str!("tidy.lua"));
    tidy.arg((PREFIX, family, millis(group.idle), member.depth));
    member.send::<()>("run a script on Redis", &tidy).await?;

    let reader = StreamReader {
        member: GroupMember {
            // Reads get their own connection, because a blocking read would hold up acknowledgements.
            link: Arc::new(group.connect().await?),
            ..member.clone()
        },
        // If we just created the group, pretend that a loss at the stream's start was already reported. Entries that
        // were trimmed before the group existed are not lost messages.
        reported: if is_new && group.declares {
            Some("0-0".to_owned())
        } else {
            None
        },
        pace: LEAST_READ,
    };
    Ok(ack_deadline::open(reader, member, prefetch, options))
}

#[derive(Clone)]
struct GroupMember {
    link: Arc<Link>,
    group: ConsumerGroup,
    name: String,
    /// With an order, how many pending entries the scripts inspect: one more than the prefetch. Zero without an order.
    depth: usize,
}

struct Receipt {
    id: String,
    /// A digest of the entry's content. It keeps an old acknowledgement from settling a new entry with the same id in a
    /// recreated stream.
    digest: String,
}

struct StreamReader {
    member: GroupMember,
    /// The group's position at the last reported loss, so that the loss is reported only once. If the user may not
    /// correct the group's counter, every read shows it again.
    reported: Option<String>,
    /// How many bytes the next read may bring. Entries count as idle while the reply is on its way, so a read has to
    /// take far less time than `claim_after`, or other consumers would claim them.
    pace: usize,
}

impl Source for StreamReader {
    type Acker = GroupMember;

    /// Takes up to `room` entries: first those that have been pending for too long, then new ones. Reports entries that
    /// were removed before they were handled. If there is none to take, waits briefly and returns an empty list.
    async fn fetch(&mut self, room: usize, intake: &Intake<GroupMember>) -> Result<Vec<Incoming>, Error> {
        const ACTION: &str = "read from Redis";
        let member = &self.member;
        let mut take = member.script(TAKE);
        let bytes = intake.options().budget.fetch_bytes().min(self.pace);
        take.arg((millis(member.group.idle), room, member.depth, bytes));
        let asked = Instant::now();
        // `gone` has the pending ids whose entries were deleted, and `last` is the id after which to wait. `unread`
        // counts the entries that were removed unread after the id `read_to`.
        let (entries, gone, last, unread, read_to): (Vec<StreamEntry>, Vec<String>, String, u64, String) =
            member.send(ACTION, &take).await?;

        // Measure this read's throughput, and limit the next read to the bytes that would arrive within `allowed`.
        // Entries count as idle while they are on their way, and could be claimed again if a read took too long.
        let took = asked.elapsed();
        let allowed = member.group.idle.min(REQUEST_TIMEOUT) / 6;
        let brought: usize = entries.iter().flat_map(|entry| &entry.1).map(Vec::len).sum();
        if brought > 0 {
            let pace = brought as u128 * allowed.as_micros() / took.as_micros().max(1);
            self.pace = usize::try_from(pace).unwrap_or(usize::MAX).max(LEAST_READ);
            // After a slow read, reset the entries' idle time at once. Otherwise the next read could take them for
            // abandoned and claim them again, before the heartbeat resets it.
            if took > 2 * allowed {
                let ids = entries.iter().map(|entry| entry.0.as_str()).collect();
                member.set_idle(ids, &member.name, Duration::ZERO).await?;
            }
        }

        let status = &intake.options().status;

        // Every read may show the same loss again, so report it only once for each position.
        if unread > 0 && self.reported.as_ref() != Some(&read_to) {
            status.report_loss(format!("after {read_to}, {}; {REMEDY}", describe_unread(unread)));
        }
        self.reported = if unread > 0 { Some(read_to) } else { None };
        if !gone.is_empty() {
            let action = format!("deliver the entries {} again", gone.join(", "));
            let why = "they were trimmed or deleted before they were acknowledged, and may be lost. Keep entries in \
                the stream for longer";
            status.report_loss(format!("cannot {action}: {why}"));
            status.report(&Error::cannot(action)(why));
        } else if entries.is_empty() {
            // Block until an entry is added. The result is ignored, and the next fetch reads the entry.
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
    /// Converts an entry for the consumer loop. One field becomes the payload, and the others become headers.
    fn incoming(&self, entry: StreamEntry, intake: &Intake<Self>) -> Incoming {
        let (id, fields, deliveries, digest) = entry;
        let mut fields = fields.into_iter();
        let pairs =
            std::iter::from_fn(|| Some((String::from_utf8_lossy(&fields.next()?).into_owned(), fields.next()?)));
        let mut headers: Vec<_> = pairs.collect();

        let payload_index = headers.iter().rposition(|(name, _)| *name == self.group.payload);
        let key = headers.iter().rfind(|(name, _)| name == KEY);
        let position = format!("{}/{id}", self.group.key);
        let sent = added(&id);
        let receipt = Receipt { id, digest };
        Incoming {
            reservation: intake.options().budget.reserve(&[], &headers),
            key: Some(key.map_or_default(|(_, key)| key.clone())),
            payload: payload_index.map_or_default(|index| headers.remove(index).1),
            headers,
            producer_id: None,
            origin: Origin {
                missing_field: if payload_index.is_none() {
                    Some(self.group.payload.clone())
                } else {
                    None
                },
                ..Origin::new(self.group.key.as_str(), Some(sent))
            },
            position: Some(position),
            attempt: deliveries,
            is_redelivered: deliveries > 1,
            sent,
            cancelled: intake.cancellation(&receipt),
            handle: intake.track(receipt),
        }
    }

    /// Starts an `EVAL` of `source`, with the arguments that every script takes: the stream, the group and this
    /// member's name.
    fn script(&self, source: &str) -> Cmd {
        let mut script = cmd("EVAL");
        script.arg((source, 1, &self.group.key, &self.group.name, &self.name));
        script
    }

    async fn send<T: FromRedisValue>(&self, action: &str, command: &Cmd) -> Result<T, Error> {
        let answer = command.query_async(&mut connection(&self.link).await?).await;
        answer.map_err(explain).map_err(Error::cannot(action))
    }

    /// Transfers this session's entries to the member `owner`, and sets their idle time. Returns `false` if the session
    /// no longer owned all of them.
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

    /// Redis cannot delay a redelivery. `nack` imitates that by setting the entry's idle time, which only works for
    /// delays up to `claim_after`.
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
        let dead = format!("{}.dead", self.group.key);
        let mut add = cmd("XADD");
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
