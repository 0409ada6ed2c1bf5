//! Queues deliveries while their handler already has all the transactions that it may have, and forms them into
//! *groups*, each of which shares one transaction. A transaction needs a *permit* from the queue, and the delivery that
//! gets one is its group's *leader*.
//!
//! Deliveries with the same key share a *lane*. Only the first delivery of a lane is in `ready`, and only while no
//! permit holds that lane. The others wait behind it, so one key uses one connection at a time and keeps its order.
//! If deliveries are slow and form no groups, that would leave connections idle for nothing. A lane then *spills*: its
//! deliveries also run on the idle connections, unless the consumer guarantees their order.
//!
//! Under an order, a message may *follow* its predecessor into this queue. It then runs after the predecessor in the
//! same transaction, or once the predecessor has succeeded. Otherwise its call is *withdrawn*, and made again in its
//! turn. Messages are always settled in order.

use std::collections::VecDeque;
use std::collections::hash_map::{Entry, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::backend::Backend;
use crate::backend::group::{Hazard, Kind, RECHECK_AFTER, Survey};
use crate::backend::options::GroupOptions;
use crate::features::coalescing::seat::{self, Claim};
use crate::features::coalescing::sizing::{Measurements, Sizing, Usage};
use crate::protocol::trace::Trace;
use crate::registry::handlers;

pub(crate) type Seat<DB, M = Claim<DB>> = seat::Seat<DB, M, Permit<DB, M>>;
pub(crate) type Call<DB, M = Claim<DB>> = seat::Call<DB, Permit<DB, M>>;

/// A shared transaction may always take this many of the waiting deliveries, even if an even split among the
/// connections would give it fewer, because each transaction has a fixed cost.
const SMALLEST_SHARE: usize = 8;

pub(crate) struct Queue<DB: Backend, M = Claim<DB>> {
    pub(super) consumer: &'static str,
    pub(super) options: GroupOptions,
    /// Set once a body has done something that makes it necessary to check a shared transaction after each body.
    pub(super) needs_checks: AtomicBool,
    /// Set once it turned out that on this server, only deliveries with the same value of `coalesce` may share a
    /// transaction.
    pub(super) needs_one_lane: AtomicBool,
    pub(super) survey: Survey,
    /// The version of the pool's connection options when `survey`, the cached catalog check, was last marked for a
    /// refresh.
    generation: AtomicU64,
    state: Mutex<QueueState<DB, M>>,
}

struct QueueState<DB: Backend, M> {
    /// How many transactions may run at once, and how many are running.
    permits: usize,
    running: usize,
    /// How many deliveries are in shared transactions that have not ended.
    grouped: usize,
    ready: VecDeque<Arc<Seat<DB, M>>>,
    lanes: HashMap<u64, Lane<DB, M>>,
    /// When the queue last made progress: a delivery got a connection, or a shared transaction ended.
    moved: Instant,
    sizing: Sizing,
    /// The latest reason why deliveries must not share transactions, and until when it applies. A time of `None` means
    /// forever.
    refusal: Option<(Hazard, Option<Instant>)>,
}

struct Lane<DB: Backend, M> {
    behind: VecDeque<Arc<Seat<DB, M>>>,
    /// Since when a transaction has been running deliveries of this key, if one is.
    held: Option<Instant>,
}

/// A permit to run one transaction. It holds `lanes`, the queues of some keys. No other transaction takes deliveries of
/// those keys, unless deliveries are so slow that they are spread over idle connections.
pub(crate) struct Permit<DB: Backend, M = Claim<DB>> {
    pub(super) queue: Arc<Queue<DB, M>>,
    lanes: Vec<u64>,
    /// When the permit was given out. `None` once several deliveries share its transaction.
    since: Option<Instant>,
}

impl<DB: Backend, M> Queue<DB, M> {
    /// Creates an empty queue for a consumer that may run `permits` transactions at once.
    pub(super) fn new(consumer: &'static str, options: GroupOptions, permits: usize) -> Self {
        // If a handler of this consumer also takes a pool, its deliveries must never share a transaction. That is
        // stored as a `refusal` without an end time.
        let with_pool = handlers().find(|handler| handler.consumer == consumer && handler.coalesces_with_pool);
        let state = QueueState {
            permits,
            running: 0,
            grouped: 0,
            ready: VecDeque::new(),
            lanes: HashMap::new(),
            moved: Instant::now(),
            sizing: Sizing::new(options),
            refusal: with_pool.map(|handler| (Kind::POOL.hazard(handler.name), None)),
        };
        Self {
            consumer,
            options,
            needs_checks: AtomicBool::new(false),
            needs_one_lane: AtomicBool::new(false),
            survey: Survey::default(),
            generation: AtomicU64::new(0),
            state: Mutex::new(state),
        }
    }

    /// Makes the next shared transaction read the catalog again if the pool has new connection options, which may lead
    /// to another server. The queue keeps everything else that it learned, since that only makes it more careful.
    pub(super) fn meet_server(&self, generation: u64) {
        if self.generation.fetch_max(generation, Relaxed) < generation {
            self.survey.make_due();
        }
    }

    /// Tells the delivery what to do if it need not wait. Otherwise adds it to the queue, and returns `None`.
    ///
    /// A *lane* is the queue of one key, whose deliveries normally run one after the other. Each transaction needs a
    /// *permit*, and `has_room` says whether one is free.
    pub(super) fn enter(self: &Arc<Self>, seat: &Arc<Seat<DB, M>>) -> Option<Call<DB, M>> {
        let mut state = self.state.lock();

        // If deliveries are slow and share no transactions (`spills`), one that needs no order may take a permit that
        // nobody else wants, instead of waiting behind its key.
        let may_overtake = state.has_room() && state.ready.is_empty() && seat.order.is_none() && state.spills();
        match seat.lane.map(|lane| state.lanes.entry(lane)) {
            Some(Entry::Occupied(_)) if may_overtake => return Some(Call::Alone(Some(self.permit(&mut state, None)))),
            // Another delivery of this key is running or waiting, so wait behind it.
            Some(Entry::Occupied(lane)) => {
                seat.is_queued.store(true, Relaxed);
                lane.into_mut().behind.push_back(Arc::clone(seat));
                return None;
            }
            Some(Entry::Vacant(lane)) => {
                lane.insert(Lane {
                    behind: VecDeque::new(),
                    held: None,
                });
            }
            None => {}
        }

        // No delivery of its key is ahead of it. Start it now, or let it wait for the next free permit.
        if state.has_room() {
            return Some(self.permit(&mut state, Some(seat)).call(seat));
        }
        seat.is_queued.store(true, Relaxed);
        state.make_ready(Arc::clone(seat));
        None
    }

    /// Gives out a permit for one transaction. If a delivery is given, the permit also reserves that delivery's lane
    /// (the queue of its key).
    fn permit(self: &Arc<Self>, state: &mut QueueState<DB, M>, seat: Option<&Seat<DB, M>>) -> Permit<DB, M> {
        state.running += 1;
        Permit {
            queue: Arc::clone(self),
            lanes: seat.and_then(|seat| state.hold(seat)).into_iter().collect(),
            since: Some(Instant::now()),
        }
    }

    /// Whether the delivery is still queued, and either its key or the whole queue has made no progress for `patience`.
    pub(super) fn is_stalled(&self, seat: &Seat<DB, M>, patience: Duration) -> bool {
        let state = self.state.lock();
        let held = seat.lane.and_then(|lane| state.lanes.get(&lane)?.held);
        seat.is_queued.load(Relaxed) && held.map_or(state.moved, |held| held.min(state.moved)).elapsed() >= patience
    }

    pub(super) fn idle_for(&self) -> Duration {
        self.state.lock().moved.elapsed()
    }

    /// Stops sharing transactions for a while because of this hazard, and logs a warning if its kind is new.
    pub(super) fn refuse(&self, hazard: &Hazard) {
        let until = Some(Instant::now() + RECHECK_AFTER);
        let earlier = self.state.lock().refusal.replace((hazard.clone(), until));
        if earlier.is_none_or(|(earlier, _)| earlier.kind != hazard.kind) {
            Trace::groups_ruled_out(self.consumer, hazard);
        }
    }

    pub(super) fn hazard(&self) -> Option<Hazard> {
        self.state.lock().hazard().cloned()
    }

    /// Records that a delivery got a connection of its own, which counts as progress.
    pub(super) fn connected(&self) {
        let mut state = self.state.lock();
        state.moved = Instant::now();
        if let Some(reason) = state.hazard().map(|hazard| hazard.kind.name) {
            drop(state);
            Trace::group_refused(self.consumer, reason);
        }
    }
}

impl<DB: Backend, M> QueueState<DB, M> {
    fn hazard(&self) -> Option<&Hazard> {
        let (hazard, until) = self.refusal.as_ref()?;
        if until.is_some_and(|until| until <= Instant::now()) {
            return None;
        }
        Some(hazard)
    }

    /// The most deliveries that the next transaction may take.
    fn size(&self) -> usize {
        self.hazard().map_or_else(|| self.sizing.size(Instant::now()), |_| 1)
    }

    fn spills(&self) -> bool {
        self.sizing.is_slow() && self.size() == 1
    }

    fn has_room(&self) -> bool {
        self.running < self.concurrency()
    }

    fn concurrency(&self) -> usize {
        self.permits.min(self.sizing.concurrency(Instant::now())).max(1)
    }

    /// Takes a delivery that waits behind another with the same key, to run it on an idle connection. Only a delivery
    /// whose order is not guaranteed may overtake like that.
    fn next_spilled(&mut self) -> Option<Arc<Seat<DB, M>>> {
        let mut lanes = self.lanes.values_mut();
        let seat = lanes.find_map(|lane| lane.behind.pop_front_if(|seat| seat.order.is_none()))?;
        seat.is_queued.store(false, Relaxed);
        Some(seat)
    }

    /// Returns how many deliveries one transaction should take, so that all connections get an even share of them.
    fn share(&self) -> usize {
        let all = 1 + self.ready.len() + self.grouped;
        all.div_ceil(self.concurrency()).max(SMALLEST_SHARE)
    }

    /// Records that a transaction now runs the deliveries of this delivery's key, and returns that key's lane.
    fn hold(&mut self, seat: &Seat<DB, M>) -> Option<u64> {
        self.lanes.get_mut(&seat.lane?)?.held = Some(Instant::now());
        seat.lane
    }

    /// Inserts the delivery into `ready`, which is sorted by arrival. If it were appended instead, a busy key would be
    /// served only once for each round through all other keys, and its backlog would remain when they are done.
    fn make_ready(&mut self, seat: Arc<Seat<DB, M>>) {
        let is_older = |other: &Arc<Seat<DB, M>>| other.arrived <= seat.arrived || other.runs_alone.load(Relaxed);
        self.ready.insert(self.ready.partition_point(is_older), seat);
    }

    /// Releases a key's lane: moves its next waiting delivery to `ready`, or removes the lane if none waits.
    fn advance(&mut self, lane: u64) {
        let Entry::Occupied(mut entry) = self.lanes.entry(lane) else {
            return;
        };
        entry.get_mut().held = None;
        match entry.get_mut().behind.pop_front() {
            Some(seat) if seat.runs_alone.load(Relaxed) => self.ready.push_front(seat),
            Some(seat) => self.make_ready(seat),
            None => drop(entry.remove()),
        }
    }

    /// Takes the first delivery from `ready`, if it meets the condition. Cancelled deliveries are removed and skipped.
    fn next_if(&mut self, condition: fn(&Seat<DB, M>) -> bool) -> Option<Arc<Seat<DB, M>>> {
        loop {
            let seat = self.ready.pop_front_if(|seat| seat.has_left() || condition(seat))?;
            seat.is_queued.store(false, Relaxed);
            if !seat.has_left() {
                return Some(seat);
            }
            if let Some(lane) = seat.lane {
                self.advance(lane);
            }
        }
    }

    /// Takes the next delivery of a key whose lane the caller holds, if it can share a transaction with `members`.
    fn next_of(&mut self, lane: u64, members: &[Arc<Seat<DB, M>>]) -> Option<Arc<Seat<DB, M>>> {
        let behind = &mut self.lanes.get_mut(&lane)?.behind;
        loop {
            let seat = behind.pop_front_if(|seat| can_join(seat, members))?;
            seat.is_queued.store(false, Relaxed);
            if !seat.has_left() {
                return Some(seat);
            }
        }
    }
}

fn can_join<DB: Backend, M>(seat: &Seat<DB, M>, members: &[Arc<Seat<DB, M>>]) -> bool {
    !seat.runs_alone.load(Relaxed) && seat.may_follow(members)
}

impl<DB: Backend, M> Permit<DB, M> {
    fn call(self, seat: &Seat<DB, M>) -> Call<DB, M> {
        if can_join(seat, &[]) {
            Call::Lead(self)
        } else {
            Call::Alone(Some(self))
        }
    }

    /// Takes the waiting deliveries that will share a transaction with `leader`, and returns them all in the order in
    /// which they run, `leader` first. If there are several, the caller has to call [`Permit::ended`] afterwards.
    pub(super) fn gather(&mut self, leader: &Arc<Seat<DB, M>>) -> Vec<Arc<Seat<DB, M>>> {
        let mut state = self.queue.state.lock();
        let max_size = state.size();

        // Deliveries of further keys are only added up to `fair_share`, which leaves work for the other connections. On
        // a server where a transaction must keep to one key, none are added.
        let fair_share = if self.queue.needs_one_lane.load(Relaxed) {
            1
        } else {
            state.share()
        };
        let mut members = vec![Arc::clone(leader)];

        // Take all that wait behind the key that was added last (in its lane), and only then move on to another key.
        while members.len() < max_size {
            if let Some(seat) = self.lanes.last().and_then(|lane| state.next_of(*lane, &members)) {
                members.push(seat);
            } else if members.len() < fair_share
                && let Some(seat) = state.next_if(|seat| can_join(seat, &[]))
            {
                // Reserve that key, so that no other transaction takes its deliveries.
                self.lanes.extend(state.hold(&seat));
                members.push(seat);
            } else {
                break;
            }
        }
        if members.len() > 1 {
            // The transaction is shared, so its time must not be measured as that of a single delivery.
            state.grouped += members.len();
            self.since = None;
        }
        members
    }

    /// Records how a shared transaction has ended. Queues the deliveries in `alone` again, in their order and before
    /// all others, to run each in a transaction of its own.
    pub(super) fn ended(&self, measured: &Measurements, alone: Vec<Arc<Seat<DB, M>>>) {
        let state = &mut *self.queue.state.lock();
        state.grouped -= measured.size;
        state.moved = Instant::now();

        // Let `sizing` choose the size of later transactions. For comparison, it needs to know how many idle
        // connections the deliveries behind this transaction's keys could have used. Only those without an order could.
        let mut next = (self.lanes.iter()).filter_map(|lane| state.lanes.get(lane)?.behind.front());
        let could_spread = next.any(|seat| seat.order.is_none());
        let usage = Usage {
            running: state.running,
            idle: if could_spread && state.has_room() {
                state.permits.saturating_sub(state.running)
            } else {
                0
            },
        };
        state.sizing.learn(measured, usage, Instant::now());

        // Push in reverse, which keeps their order. A delivery with a key goes to the front of that key's lane.
        for seat in alone.into_iter().rev() {
            seat.runs_alone.store(true, Relaxed);
            seat.is_queued.store(true, Relaxed);
            match seat.lane.and_then(|lane| state.lanes.get_mut(&lane)) {
                Some(lane) => lane.behind.push_front(seat),
                None => state.ready.push_front(seat),
            }
        }
    }
}

impl<DB: Backend, M> Drop for Permit<DB, M> {
    /// Frees this transaction's permit and the keys (lanes) that it reserved, and starts the deliveries that can run
    /// now.
    fn drop(&mut self) {
        let mut state = self.queue.state.lock();
        let mut next = Vec::new();
        self.lanes.drain(..).rev().for_each(|lane| state.advance(lane));
        state.running -= 1;

        // While transactions are not shared, only the times of single deliveries show whether the handler is slow.
        if let Some(since) = self.since
            && state.size() == 1
        {
            state.sizing.ran_alone(since.elapsed());
        }

        // Give the free permits to waiting deliveries.
        while state.has_room() {
            if let Some(seat) = state.next_if(|_| true) {
                next.push((self.queue.permit(&mut state, Some(&seat)).call(&seat), seat));
            } else if state.spills()
                && let Some(seat) = state.next_spilled()
            {
                // No key is waiting for a permit, and deliveries are slow. So one that needs no order overtakes the
                // others of its key, unless it was cancelled.
                if !seat.has_left() {
                    next.push((Call::Alone(Some(self.queue.permit(&mut state, None))), seat));
                }
            } else {
                break;
            }
        }

        // Unlock the queue before sending. If a delivery was cancelled, the permit that is sent to it is dropped right
        // here, and that drop takes the lock again.
        drop(state);
        for (call, seat) in next {
            seat.calls.send(call);
        }
    }
}
