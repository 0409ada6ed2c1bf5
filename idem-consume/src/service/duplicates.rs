//! Warns if a handler skips most new messages as duplicates, which happens if different messages have the same key.

use std::collections::{HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher as _};

use idem::Backend;
use idem::retention::Handler as Declared;
use parking_lot::Mutex;

use crate::health::finding::Finding;
use crate::message::Message;
use crate::message::reader::Reader;
use crate::service::debezium;

/// The name of the check, for `waive`.
pub(super) const CHECK: &str = "duplicates";

/// How many messages a handler must have had before a warning is possible.
const FEWEST: u32 = 32;

/// After this many messages, the hashes are cleared and both counts are halved, so that older messages weigh less.
const PERIOD: usize = 1024;

/// How many different payloads with one CloudEvent's id must have been skipped for a warning.
const SKIPPED_PAYLOADS: usize = 3;

/// Watches the first deliveries of one handler.
pub(super) struct DuplicateWatch {
    handler: &'static Declared,
    tally: Mutex<Tally>,
}

#[derive(Default)]
struct Tally {
    /// The hashes of the recent messages' ids and payloads.
    recent: HashSet<u64>,
    messages: u32,
    duplicates: u32,
    /// The hashes of the payloads of the CloudEvents that were skipped recently, by the hash of their id.
    skipped_events: HashMap<u64, HashSet<u64>>,
    has_warned: bool,
}

impl DuplicateWatch {
    pub(super) fn new(handler: &'static Declared) -> Self {
        Self {
            handler,
            tally: Mutex::default(),
        }
    }

    /// Counts a successful call. `has_run` is `false` if the message was skipped as a duplicate. Returns the warning
    /// the first time that duplicates are the majority, or that different CloudEvents turn out to have one id.
    pub(super) fn note<DB: Backend>(&self, reader: &Reader, message: &Message<DB>, has_run: bool) -> Option<Finding> {
        if message.is_redelivered() {
            return None;
        }
        let whole = hash((message.id(), message.payload()));
        let event = if has_run {
            None
        } else {
            hash_cloud_event(self.handler, reader, message)
        };
        let mut tally = self.tally.lock();
        tally.count(whole, has_run);
        if tally.has_warned {
            return None;
        }
        let finding = if event.is_some_and(|event| tally.count_skipped(event) >= SKIPPED_PAYLOADS) {
            self.finding_of_events()
        } else if tally.is_mostly_duplicates() {
            self.finding()
        } else {
            return None;
        };
        tally.has_warned = true;
        Some(finding)
    }

    fn finding_of_events(&self) -> Finding {
        let what = format!(
            "`{}` has skipped CloudEvents as duplicates because they have the same id, but their payloads differ. All \
             but the first may be lost",
            self.handler.name
        );
        let remedy = format!(
            "add what tells them apart to the handler's `key`, and send the skipped events again. If they really are \
             duplicates, call `waive(\"{CHECK}\")`"
        );
        Finding::warning(CHECK, what, &remedy)
    }

    fn finding(&self) -> Finding {
        let Declared { name, key, .. } = self.handler;
        let what = format!(
            "`{name}` has skipped most new messages as duplicates. If different messages have the same `{key}`, or the \
             same business key or version, all but the first are lost"
        );
        let remedy = format!(
            "use a key that differs between messages, such as the producer's id, and send the skipped messages again. \
             If they really are duplicates, call `waive(\"{CHECK}\")`"
        );
        Finding::warning(CHECK, what, &remedy)
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Returns the hashes of a CloudEvent's id and data. Its other attributes, such as its time, may differ in a resend.
fn hash_cloud_event<DB: Backend>(handler: &Declared, reader: &Reader, message: &Message<DB>) -> Option<(u64, u64)> {
    let event = message.open(reader).ok()?.filter(|opened| opened.is_cloud_event)?;

    // Such events are told apart by their data, so a skipped one is a true duplicate.
    if debezium::is_keyed_by_position(handler, message.id(), &event) {
        return None;
    }
    Some((hash(event.id.as_ref().ok()?), hash(event.payload(message.payload()))))
}

impl Tally {
    /// Notes a skipped CloudEvent, and returns how many different payloads with its id have been skipped.
    fn count_skipped(&mut self, (id, payload): (u64, u64)) -> usize {
        let payloads = self.skipped_events.entry(id).or_default();
        payloads.insert(payload);
        payloads.len()
    }

    fn count(&mut self, message: u64, has_run: bool) {
        if self.recent.len() == PERIOD {
            self.recent.clear();
            self.skipped_events.clear();
            self.messages /= 2;
            self.duplicates /= 2;
        }
        // Count each combination of id and payload only once. An exact repeat is a resend by the producer. It is no
        // sign that the handler's `key` wrongly treats different messages as duplicates.
        if self.recent.insert(message) {
            self.messages += 1;
            self.duplicates += u32::from(!has_run);
        }
    }

    fn is_mostly_duplicates(&self) -> bool {
        self.messages >= FEWEST && self.duplicates > self.messages / 2
    }
}
