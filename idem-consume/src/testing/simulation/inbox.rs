//! The simulated inbox table. It stores messages that wait for a handler, and acts as the broker that delivers them
//! again.

use std::collections::BTreeMap;
use std::future::pending;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use idem::Received;
use idem::failures::ID_HEADER;
use idem::internal::FirstCopy;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::ledger::{BILL, CopyRow, MAIL, STATS, Topic};
use super::safeguards::Safeguards;
use super::world::{Fault, PREFETCH, World, number_of};
use crate::brokers::{Broker, Capabilities, Incoming, Letter, Origin, Session, SessionOptions, Settle};
use crate::consumer::doctor::RedeliveryInfo;
use crate::delivery::outages::Outages;
use crate::delivery::replicas::{Recipient, Replicas as _};
use crate::delivery::state::{Wait, WaitReason};
use crate::delivery::store::{Parcel, Purpose, Search, Store, Watch};
use crate::error::Error;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// One process's use of the inbox.
#[derive(Clone)]
pub(super) struct Inbox {
    world: World,
    safeguards: Safeguards,
    outages: Arc<Outages>,
    state: Arc<Mutex<InboxState>>,
}

#[derive(Default)]
struct InboxState {
    left_to_others: BTreeMap<String, Range<Instant>>,
    /// The number of the open session.
    session: Option<u64>,
}

impl Inbox {
    pub(super) fn new(world: &World, outages: Arc<Outages>, safeguards: Safeguards) -> Self {
        Self {
            world: world.clone(),
            safeguards,
            outages,
            state: Arc::default(),
        }
    }

    /// Puts messages into the inbox for a handler to which this version does not route them, as an earlier version of
    /// the service may have left them.
    pub(super) fn add_strays(world: &World) {
        let mut state = world.state();
        let ledger = state.ledger();
        for topic in [Topic::Ignored, Topic::Viewed] {
            if let Some(number) = ledger.topics.iter().position(|own| *own == topic) {
                ledger.add_copy(CopyRow {
                    number,
                    handler: BILL,
                    key: None,
                    payload: vec![u8::try_from(number).unwrap_or_default()],
                    headers: vec![(ID_HEADER.to_owned(), number.to_string().into_bytes())],
                    due: Instant::now(),
                    attempt: 1,
                    reason: WaitReason::Ready,
                    running_call: None,
                    holder: None,
                });
            }
        }
    }

    /// Simulates one statement of a delivery. If the database is silent, it fails after 15 seconds, like the real
    /// inbox's statements.
    async fn round_trip(&self) -> Result<(), String> {
        sleep(Duration::from_millis(20)).await;
        if self.world.state().has(Fault::DatabaseSilent) {
            sleep(Duration::from_secs(15)).await;
            return Err("the database did not respond in time".to_owned());
        }
        if self.world.state().has(Fault::DatabaseDown) {
            return Err("the database is away".to_owned());
        }
        Ok(())
    }

    fn takes_copies_of(&self, handler: &str) -> bool {
        let left = self.state.lock().left_to_others.get(handler).cloned();
        let is_left = left.is_some_and(|time| time.contains(&Instant::now()));
        !is_left && !self.outages.refuses(handler) && !self.world.has_paused(handler)
    }

    /// Commits the parcel: as inbox rows if it is for our own handlers, and otherwise in the list of messages that were
    /// handed over.
    fn commit(&self, parcel: &Parcel<'_>) -> Result<(), String> {
        let number = number_of(parcel.message);
        let row = |handler, wait: Wait| CopyRow {
            number,
            handler,
            key: wait.holds_key.then_some(parcel.lane_key().into_owned()),
            payload: parcel.message.payload().to_vec(),
            headers: parcel.message.headers().to_vec(),
            due: Instant::now() + wait.after,
            attempt: wait.attempt,
            reason: wait.reason,
            running_call: None,
            holder: None,
        };
        let mut state = self.world.state();
        match &parcel.purpose {
            Purpose::Wait(copies) => {
                for copy in copies {
                    state.ledger().add_copy(row(copy.handler, copy.wait));
                }
            }
            // The row stays leased, although the session has not learned of it.
            Purpose::Running { call, attempt } if state.has(Fault::AnswersLost) => {
                let leased = Wait::ready(Duration::from_secs(15), *attempt);
                state.ledger().add_copy(row(call.declared.consumer, leased));
            }
            Purpose::Running { call, attempt } => {
                let session = self.state.lock().session.ok_or("the inbox is not being read")?;
                state.ledger().add_copy(CopyRow {
                    running_call: Some(call.clone()),
                    holder: Some(session),
                    ..row(call.declared.consumer, Wait::ready(Duration::ZERO, *attempt))
                });
            }
            Purpose::HandOver(recipient) => state.ledger().handed_over.push((number, recipient.handler.clone())),
        }
        Ok(())
    }
}

fn describe(parcel: &Parcel<'_>) -> String {
    let key = parcel.key;
    match &parcel.purpose {
        Purpose::Wait(copies) => format!("key {key:?}: {copies:?}"),
        Purpose::Running { call, .. } => format!("for {}, key {key:?}: Running", call.declared.consumer),
        Purpose::HandOver(Recipient { handler, has_inbox, .. }) => {
            format!("for {handler}, key {key:?}: HandOver {{ has_inbox: {has_inbox} }}")
        }
    }
}

impl Store for Inbox {
    fn put<'a>(&'a self, parcel: Parcel<'a>) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let number = number_of(parcel.message);
            self.world
                .state()
                .record(format!("park {number} {}", describe(&parcel)));
            match parcel.purpose {
                Purpose::Wait(_) | Purpose::Running { .. } if self.world.state().has(Fault::InboxFull) => {
                    return Err("the inbox is full".to_owned());
                }
                // While the database is unresponsive, storing a message for another version hangs forever. That tests
                // that the consumer's own deadline ends the wait.
                Purpose::HandOver(_) if self.world.state().has(Fault::DatabaseSilent) => pending().await,
                _ => self.round_trip().await?,
            }

            // One test turns this off, to show that the simulation notices lost messages.
            if self.safeguards.stores_messages {
                self.commit(&parcel)?;
            }

            // The row is stored, but the caller does not learn that.
            if self.world.state().has(Fault::AnswersLost) {
                return Err("the connection was lost".to_owned());
            }
            Ok(())
        })
    }

    fn has_room_for_backlog(&self) -> bool {
        self.safeguards.stores_backlog
    }

    fn first_copies<'a>(
        &'a self,
        key: &'a [u8],
        handlers: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<Option<FirstCopy>>, String>> {
        Box::pin(async move {
            self.round_trip().await?;
            let mut state = self.world.state();
            let mut firsts = vec![None; handlers.len()];
            if self.safeguards.finds_copies && (self.safeguards.finds_siblings || key.len() == 1) {
                firsts = handlers
                    .iter()
                    .map(|handler| state.ledger().first_copy(key, handler))
                    .collect();
            }
            let key = &key[..key.len().min(12)];
            state.record(format!("look up key {key:?} for {handlers:?}: {firsts:?}"));
            Ok(firsts)
        })
    }

    fn finds<'a>(&'a self, search: Search<'a>) -> BoxFuture<'a, Result<bool, String>> {
        Box::pin(async move {
            self.round_trip().await?;
            let numbers: Vec<usize> = {
                let mut state = self.world.state();
                let earlier = state.ledger().copies.range(..search.before.unwrap_or(i64::MAX));
                let in_lane = earlier.filter(|(_, copy)| copy.is_in_lane(search.key, search.lane_of));
                in_lane.map(|(_, copy)| copy.number).collect()
            };
            let mut payloads = numbers.into_iter().filter_map(|number| u8::try_from(number).ok());
            let is_found = payloads.any(|number| (search.is_in_the_way)(&Received::new(vec![number])));
            Ok(is_found && self.safeguards.searches_lanes)
        })
    }

    /// Does nothing. The real inbox wakes a blocked message early, but that only saves time, and the simulation shows
    /// that every message gets through without it.
    fn watch(&self, _: i64, _: Watch) {}

    fn leave_to_others(&self, handler: &str, after: Duration) {
        let from = Instant::now() + after;
        let time = from..from + Duration::from_secs(5);
        self.state.lock().left_to_others.insert(handler.to_owned(), time);
        self.world
            .state()
            .record(format!("leave {handler} to the other version"));
    }
}

impl Broker for Inbox {
    fn connect(&self, options: SessionOptions) -> BoxFuture<'_, Result<Box<dyn Session>, Error>> {
        Box::pin(async {
            self.round_trip().await.map_err(Error::cannot("read the inbox"))?;
            let mut state = self.world.state();
            state.connections += 1;
            self.state.lock().session = Some(state.connections);
            Ok(Box::new(Subscription {
                inbox: self.clone(),
                number: state.connections,
                opened: Instant::now(),
                options,
            }) as Box<dyn Session>)
        })
    }

    fn examine(&self) -> BoxFuture<'_, Result<RedeliveryInfo, Error>> {
        self.world.examine()
    }

    fn capabilities(&self) -> Capabilities {
        self.world.capabilities()
    }
}

struct Subscription {
    inbox: Inbox,
    number: u64,
    opened: Instant,
    options: SessionOptions,
}

impl Subscription {
    /// Leases a row that is due, and has no earlier row with the same key and handler.
    fn take(&self) -> Option<Incoming> {
        let mut handlers = vec![BILL, MAIL, STATS];
        handlers.retain(|handler| self.inbox.takes_copies_of(handler));
        let mut state = self.inbox.world.state();
        let copies = &mut state.ledger().copies;
        let has_copies = |handler: &str| copies.values().any(|copy| copy.handler == handler);
        self.inbox.outages.end_idle(has_copies);
        let leased = |handler| {
            let leased = copies.values().filter(|copy| copy.holder.is_some());
            leased.filter(|copy| copy.handler == handler).count()
        };
        handlers.retain(|handler| leased(*handler) < PREFETCH);
        let (&position, _) = copies.iter().find(|(position, copy)| {
            let mut earlier = copies.range(..**position).map(|(_, earlier)| earlier);
            let is_behind = copy.key.is_some() && earlier.any(|row| row.key == copy.key && row.handler == copy.handler);
            let is_due = copy.holder.is_none() && copy.due <= Instant::now() && handlers.contains(&copy.handler);
            copy.running_call.is_some() || (is_due && !is_behind)
        })?;
        let copy = copies.get_mut(&position)?;
        copy.holder = Some(self.number);
        let payload = copy.payload.clone();
        let event = format!("deliver copy {position} of {} for {}", copy.number, copy.handler);
        let incoming = Incoming {
            reservation: self.options.budget.reserve(&payload, &[]),
            payload,
            headers: copy.headers.clone(),
            producer_id: None,
            origin: Origin {
                copy_for: Some(copy.handler.to_owned()),
                running_call: copy.running_call.take(),
                ..Origin::default()
            },
            position: Some(position.to_string()),
            key: None,
            attempt: copy.attempt,
            is_redelivered: false,
            sent: SystemTime::now(),
            cancelled: self.options.cancelled.clone(),
            handle: Box::new(Lease {
                world: self.inbox.world.clone(),
                session: self.number,
                position,
            }),
        };
        state.record(event);
        Some(incoming)
    }
}

impl Session for Subscription {
    fn next(&mut self) -> BoxFuture<'_, Result<Incoming, Error>> {
        Box::pin(async {
            loop {
                if self.inbox.world.state().has_had(Fault::DatabaseDown, self.opened) {
                    return Err(Error::cannot("read the inbox")("the database is away"));
                }
                if let Some(incoming) = self.take() {
                    return Ok(incoming);
                }
                sleep(POLL_INTERVAL).await;
            }
        })
    }

    fn backlog(&self) -> BoxFuture<'static, Result<u64, Error>> {
        Box::pin(async { Ok(0) })
    }

    fn close(self: Box<Self>) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.inbox.state.lock().session = None;
        // Drop the calls outside the lock, because they record their end.
        let mut calls = Vec::new();
        for copy in self.inbox.world.state().ledger().copies.values_mut() {
            copy.holder.take_if(|holder| *holder == self.number);
            calls.push(copy.running_call.take());
        }
    }
}

/// A session's hold on one row. It changes nothing once the session has ended.
struct Lease {
    world: World,
    session: u64,
    position: i64,
}

impl Lease {
    fn take_row(&self) -> Option<CopyRow> {
        let mut state = self.world.state();
        let copies = &mut state.ledger().copies;
        if copies.get(&self.position)?.holder != Some(self.session) {
            return None;
        }
        copies.remove(&self.position)
    }
}

impl Settle for Lease {
    fn acknowledge(&self) -> BoxFuture<'_, bool> {
        Box::pin(async {
            let Some(copy) = self.take_row() else { return false };
            let mut state = self.world.state();
            state.record(format!("remove copy {}", self.position));
            let is_finished = state.ledger().is_finished(copy.number, copy.handler);
            state.require(is_finished, || format!("a copy of message {} is lost", copy.number));
            true
        })
    }

    fn wait_again(&self, wait: Wait, error: Option<&str>) {
        let Some(mut copy) = self.take_row() else { return };
        copy.holder = None;
        copy.due = Instant::now() + wait.after;
        copy.attempt = wait.attempt;
        copy.reason = wait.reason;
        if !wait.holds_key {
            copy.key = None;
        }
        let mut state = self.world.state();
        state.record(format!("copy {} waits again: {wait:?}, {error:?}", self.position));
        state.ledger().copies.insert(self.position, copy);
    }

    fn wait_for_handler(&self, wait: Wait, handler: &str) {
        // Check that a message waiting for `mail` never blocks `bill`, because every message for `mail` is for `bill`
        // too. If `mail` is routed with `on_lagging`, it must block no handler at all.
        let mut state = self.world.state();
        let ledger = state.ledger();
        let is_for_bill = ledger
            .copies
            .get(&self.position)
            .is_some_and(|copy| copy.handler == BILL);
        let is_independent = is_for_bill || ledger.lagging.contains(&MAIL);
        state.require(!is_independent || handler != MAIL, || {
            format!("`mail` holds up copy {}", self.position)
        });
        drop(state);
        self.wait_again(wait, Some(handler));
    }

    fn forward<'a>(&'a self, _: Letter<'a>) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }
}
