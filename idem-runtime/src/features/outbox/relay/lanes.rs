//! Queues the events in memory. Each key has a queue, its *lane*, and only the first event of a lane is being sent. A
//! second event in flight would overtake the first if that were refused.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};

use crate::features::outbox::relay::any_publisher::AnyPublisher;
use crate::features::outbox::relay::calls::Calls;
use crate::features::outbox::relay::outages::Outages;
use crate::features::outbox::relay::send::{Fate, QueuedEvent, Sender};
use crate::features::outbox::relay::settings::Settings;
use crate::features::outbox::relay::share::Share;

type SendFn<'r> = Box<dyn Fn(QueuedEvent) -> BoxFuture<'r, (QueuedEvent, Fate)> + Send + 'r>;

pub(super) struct Lanes<'r> {
    send: SendFn<'r>,
    settings: &'r Settings,
    pub(super) outages: Arc<Outages>,
    pub(super) share: Share,
    /// By position, all events that were read into memory and whose outcome is not yet written to the database.
    pub(super) known: BTreeMap<i64, KnownEvent>,
    /// The size of the `known` events.
    bytes: usize,
    /// For each key whose first event is ready or being sent, the events behind it.
    behind: HashMap<i64, Lane>,
    /// The events that can be sent, by position, so that the oldest goes first.
    ready: BTreeMap<i64, QueuedEvent>,
    /// For each topic for which the broker is unavailable, the events that wait for their first try. Such topics may
    /// use only a share of the concurrent calls.
    waiting: HashMap<String, OutageQueue>,
    sending: FuturesUnordered<BoxFuture<'r, (QueuedEvent, Fate)>>,
    /// The keys whose first event failed. No more of their events are queued until the failure is recorded in the
    /// database.
    pub(super) stopped: HashSet<i64>,
    /// The events whose outcome is known, but not yet written to the database.
    pub(super) ended: Vec<(QueuedEvent, Fate)>,
}

/// What reads need to know about an event in memory, so that they do not return it again.
#[derive(Clone, Copy)]
pub(super) struct KnownEvent {
    pub(super) key_hash: i64,
    pub(super) is_blocked: bool,
    pub(super) published_at: i64,
    bytes: usize,
}

#[derive(Default)]
struct Lane {
    events: VecDeque<QueuedEvent>,
    bytes: usize,
}

#[derive(Default)]
struct OutageQueue {
    /// Each event, with the time at which it began to wait.
    events: VecDeque<(QueuedEvent, Instant)>,
    /// Whether an event timed out in this queue since the broker last confirmed an event of the topic. Later events are
    /// then postponed without waiting for their own timeout.
    is_stuck: bool,
}

impl<'r> Lanes<'r> {
    pub(super) fn new(publisher: &'r dyn AnyPublisher, settings: &'r Settings) -> Self {
        let calls = Calls::default();
        let outages = Arc::default();
        let sender = Arc::new(Sender {
            publisher,
            settings,
            calls,
            outages,
        });
        Self {
            outages: Arc::clone(&sender.outages),
            send: Box::new(move |queued| Box::pin(Arc::clone(&sender).send(queued))),
            settings,
            share: Share::new(settings),
            known: BTreeMap::new(),
            bytes: 0,
            behind: HashMap::new(),
            ready: BTreeMap::new(),
            waiting: HashMap::new(),
            sending: FuturesUnordered::new(),
            stopped: HashSet::new(),
            ended: Vec::new(),
        }
    }

    /// Queues an event for sending. If its outcome (`fate`) is already known, queues that to be written to the database
    /// instead.
    pub(super) fn push(&mut self, queued: QueuedEvent, fate: Option<Fate>) {
        // An earlier event of this key has just failed, and this one must not overtake it. It is read again later.
        if queued.is_in_lane() && self.stopped.contains(&queued.key_hash) {
            return;
        }

        // Remember the event's position, so that later reads skip it. Do not do so for a deleted event, because another
        // event may have its position by now.
        if !matches!(fate, Some(Fate::Gone)) {
            let known = KnownEvent {
                key_hash: queued.key_hash,
                is_blocked: queued.is_blocked,
                published_at: queued.event.published_at,
                bytes: queued.bytes,
            };
            self.forget(queued.position);
            self.known.insert(queued.position, known);
            self.bytes += queued.bytes;
        }

        if let Some(fate) = fate {
            self.ended.push((queued, fate));
            return;
        }

        // An event that was postponed, or has `not_before`, does not queue behind the other events of its key.
        if !queued.is_in_lane() {
            self.ready.insert(queued.position, queued);
            return;
        }

        // Send one event of a key at a time. If the key has an entry, an earlier event is ready or being sent, so queue
        // behind it. Otherwise this event goes first.
        match self.behind.entry(queued.key_hash) {
            Entry::Occupied(mut lane) => {
                lane.get_mut().bytes += queued.bytes;
                lane.get_mut().events.push_back(queued);
            }
            Entry::Vacant(lane) => {
                lane.insert(Lane::default());
                self.ready.insert(queued.position, queued);
            }
        }
    }

    pub(super) fn forget(&mut self, position: i64) {
        self.bytes -= self.known.remove(&position).map_or(0, |known| known.bytes);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.known.is_empty() && self.ended.is_empty()
    }

    /// How many more bytes may be in memory.
    pub(super) fn room(&self) -> usize {
        self.settings.max_bytes.saturating_sub(self.bytes)
    }

    /// Whether there is enough room to begin reading.
    pub(super) fn has_room(&self) -> bool {
        self.room() >= self.settings.max_bytes / 2
    }

    /// Returns the positions above `position` of the wanted events in memory, which a read has to leave out.
    pub(super) fn known_after(
        &self,
        position: i64,
        is_wanted: impl Fn(KnownEvent) -> bool,
    ) -> impl Iterator<Item = i64> {
        let later = self.known.range(position + 1..);
        let wanted = later.filter(move |(_, known)| is_wanted(**known));
        wanted.map(|(position, _)| *position)
    }

    /// Returns how many bytes of events wait in memory behind this key's first event.
    pub(super) fn length(&self, key_hash: i64) -> usize {
        self.behind.get(&key_hash).map_or(0, |lane| lane.bytes)
    }

    /// Awaits `work`, and keeps sending events meanwhile.
    pub(super) async fn during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|context| {
            self.advance(context);
            work.as_mut().poll(context)
        })
        .await
    }

    /// Sends events until the condition holds, or the wait is over.
    pub(super) async fn until(&mut self, condition: fn(&Self) -> bool, wait: impl Future) {
        let mut wait = pin!(wait);
        poll_fn(|context| {
            self.advance(context);
            if condition(self) {
                return Poll::Ready(());
            }
            wait.as_mut().poll(context).map(drop)
        })
        .await;
    }

    /// Waits for the calls to the publisher that are in flight, until `timeout` completes. Then drops all events
    /// without an outcome from memory.
    pub(super) async fn drain(&mut self, timeout: impl Future) {
        self.behind.clear();
        self.ready.clear();
        self.waiting.clear();
        self.until(|lanes| lanes.sending.is_empty(), timeout).await;
        self.sending.clear();
        self.share = Share::new(self.settings);
        let ended: HashSet<i64> = self.ended.iter().map(|(queued, _)| queued.position).collect();
        self.known.retain(|position, _| ended.contains(position));
        self.bytes = self.known.values().map(|known| known.bytes).sum();
    }

    /// Starts as many calls as the limits allow, and collects the calls that ended.
    fn advance(&mut self, context: &mut Context<'_>) {
        loop {
            // Start the events of topics with an outage both before and after those of healthy topics. Otherwise a
            // backlog of healthy topics would take every free slot for concurrent calls.
            self.start_waiting();
            self.start_ready();
            self.start_waiting();
            let Poll::Ready(Some((queued, fate))) = self.sending.poll_next_unpin(context) else {
                break;
            };

            // A call has ended, so free the slots that it held as a retry or during an outage.
            self.share.release(&queued);
            // The broker accepts events of this topic again, so stop postponing its waiting events without a call.
            if matches!(fate, Fate::Confirmed)
                && let Some(waiting) = self.waiting.get_mut(queued.event.topic())
            {
                waiting.is_stuck = false;
            }
            // Queue the outcome to be written to the database. After a success, the key's next event becomes ready.
            self.end(queued, fate);
        }

        // Tell the calls that keep retrying during an outage whether other events need their slots or their memory.
        let has_waiting_events = !self.ready.is_empty() || self.waiting.values().any(|topic| !topic.events.is_empty());
        let is_crowded = has_waiting_events || !self.has_room() || self.share.is_short();
        self.outages.set_crowded(is_crowded);
    }

    /// Starts calls for the ready events, oldest first. Events of a topic with an outage move to its `waiting` queue.
    fn start_ready(&mut self) {
        while self.sending.len() < self.settings.concurrency
            && let Some((position, mut queued)) = self.ready.pop_first()
        {
            if queued.is_retry {
                // Failing events may use only a share of the concurrent calls, so a retry needs a slot from that share.
                if self.take_share(&mut queued) {
                    self.sending.push((self.send)(queued));
                } else {
                    // No slot is free for a retry, so drop the event from memory. It is still due in
                    // `idem_outbox_blocks`, and is read again later.
                    self.share.left_behind.topics.insert(queued.event.topic().to_owned());
                    self.forget(position);
                }
            } else if self.outages.has(queued.event.topic()) {
                let waiting = self.waiting.entry(queued.event.topic().to_owned());
                waiting.or_default().events.push_back((queued, Instant::now()));
            } else {
                self.sending.push((self.send)(queued));
            }
        }
    }

    /// Starts calls for the events of topics with an outage, within their share of the concurrent calls. If such a
    /// topic's calls hang and its events fill the memory, the events are postponed without a call.
    fn start_waiting(&mut self) {
        // Take the queues out of `self`, so that the closure can call its methods. The closure returns whether to keep
        // the topic's queue.
        let mut waiting = std::mem::take(&mut self.waiting);
        waiting.retain(|topic, OutageQueue { events, is_stuck }| {
            // The topic's outage is over, so its events can be sent like any others.
            if !self.outages.has(topic) {
                self.ready
                    .extend(events.drain(..).map(|(queued, _)| (queued.position, queued)));
                return false;
            }

            while let Some((mut queued, since)) = events.pop_front() {
                if self.sending.len() < self.settings.concurrency && self.take_share(&mut queued) {
                    self.sending.push((self.send)(queued));
                } else if (*is_stuck || since.elapsed() >= self.settings.outage_timeout())
                    && !self.has_room()
                    && (self.share.is_full() || self.outages.is_slow(topic))
                {
                    // The event has waited too long, memory is short, and no call will end soon. Postpone it to free
                    // its memory. The topic's next events are then postponed without waiting as long.
                    *is_stuck = true;
                    let fate = queued.postponed(self.outages.error(topic).unwrap_or_default());
                    self.end(queued, fate);
                } else {
                    // No slot is free, so the event keeps waiting.
                    events.push_front((queued, since));
                    break;
                }
            }
            true
        });
        self.waiting = waiting;
    }

    fn take_share(&mut self, queued: &mut QueuedEvent) -> bool {
        let bytes = queued.bytes + self.length(queued.key_hash);
        self.share.take(queued, bytes)
    }

    fn end(&mut self, queued: QueuedEvent, fate: Fate) {
        if queued.is_in_lane() {
            self.move_up(queued.key_hash, &fate);
        }
        self.ended.push((queued, fate));
    }

    /// Advances a key's queue after its first event ended. If the broker confirmed that event, the next one becomes
    /// ready. After a failure, the key stops, and its queued events are dropped from memory, to be read again later.
    fn move_up(&mut self, key_hash: i64, fate: &Fate) {
        if !matches!(fate, Fate::Confirmed) {
            self.stopped.insert(key_hash);
            for queued in self.behind.remove(&key_hash).unwrap_or_default().events {
                self.forget(queued.position);
            }
        } else if let Some(lane) = self.behind.get_mut(&key_hash)
            && let Some(next) = lane.events.pop_front()
        {
            lane.bytes -= next.bytes;
            self.ready.insert(next.position, next);
        } else {
            self.behind.remove(&key_hash);
        }
    }
}
