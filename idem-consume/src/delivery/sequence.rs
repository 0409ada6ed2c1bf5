//! Calls a message's handlers one after the other, in the order of their routes.
//!
//! A handler that is only slow, or waits for a shared place, is waited for. If its call has to wait in the inbox, the
//! later calls move there with it, and their copies wait for its copy (see `order.rs`). A handler that is *in trouble*
//! lets the next one go, and so does one that lags.

use std::future::ready;
use std::pin::pin;
use std::sync::{Arc, OnceLock};

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use idem::Backend;
use idem::internal::FirstCopy;
use tokio::time::{Instant, sleep_until, timeout};

use crate::delivery::call::{AdmittedCall, Called};
use crate::delivery::context::Delivery;
use crate::delivery::decide::{self, QUICK_CALL};
use crate::delivery::park::copies_of;
use crate::delivery::record::HandlerCall;
use crate::delivery::result::{CallResult, Interruption};
use crate::delivery::routing::Target;
use crate::delivery::running::Place;
use crate::delivery::state::{Blocker, CallState};
use crate::health::finding::Finding;

/// One round of a message's calls.
struct Sequence<'a, 'd, DB: Backend> {
    delivery: &'a Delivery<'d, DB>,
    calls: &'a mut [HandlerCall<DB>],
    /// When each call got its place.
    started_at: &'a [OnceLock<Instant>],
    events: FuturesUnordered<BoxFuture<'a, Event>>,
    /// The index of the first call whose turn has not come.
    next: usize,
    /// The call that the next one waits for.
    awaited: Option<usize>,
    /// The calls that wait for a place, or are in their handlers.
    running: Vec<usize>,
    has_called: bool,
    offered_to_inbox: Vec<usize>,
    /// The place of the call that has just ended.
    place: Option<Arc<Place>>,
    interruption: Option<Interruption>,
}

enum Event {
    /// The call with this index has ended.
    Called(usize, Result<Called, Interruption>),
    /// The inbox has stored copies for these calls, or has refused to.
    Parked(Vec<usize>, bool),
}

impl<DB: Backend> Delivery<'_, DB> {
    /// Makes the calls that are due. One handler's failure does not skip the others. Returns the place of the call that
    /// ends last.
    pub(super) async fn call_in_order(
        &self,
        calls: &mut [HandlerCall<DB>],
    ) -> Result<Option<Arc<Place>>, Interruption> {
        let started_at = vec![OnceLock::new(); calls.len()];
        let mut sequence = Sequence {
            delivery: self,
            calls,
            started_at: &started_at,
            events: FuturesUnordered::new(),
            next: 0,
            awaited: None,
            running: Vec::new(),
            has_called: false,
            offered_to_inbox: Vec::new(),
            place: None,
            interruption: None,
        };
        let mut next_check = Instant::now() + QUICK_CALL;
        loop {
            sequence.advance();
            if sequence.events.is_empty() {
                return sequence.interruption.map_or(Ok(sequence.place), Err);
            }
            sequence.place = None;

            tokio::select! {
                biased;
                Some(event) = sequence.events.next() => sequence.note(event),
                () = sleep_until(next_check) => {
                    next_check = Instant::now() + QUICK_CALL;
                    sequence.park_waiting_calls();
                }
            }
        }
    }

    /// Runs a call for which the handler `waiter` waits. Warns if the call runs long within its timeout, or if its handler
    /// keeps being slow.
    pub(super) async fn run_awaited(&self, call: AdmittedCall<DB>, waiter: &str) -> Result<CallResult, Interruption> {
        let target = Arc::clone(&call.target);
        let mut running = pin!(call.run(&self.message));
        let Some(workload) = target.workload() else {
            return running.await;
        };
        let warn = || self.status().warn(Some(delay_warning(workload.declared.name, waiter)));

        let started = Instant::now();
        let result = if let Ok(result) = timeout(self.status().long_call(), &mut running).await {
            result
        } else {
            // A call without a timeout lets the next handler go by now.
            if target.timeout.is_some() {
                warn();
            }
            running.await
        };
        if result.is_ok() && workload.keeps_delaying(started) {
            warn();
        }
        result
    }

    /// Whether a handler cannot be expected to get to a call soon. `first_copy` is the first of the copies that wait for
    /// it with the message's key.
    pub(super) fn is_in_trouble(&self, target: &Target<DB>, first_copy: Option<FirstCopy>) -> bool {
        let Some(workload) = target.workload() else {
            return false;
        };
        let handler = workload.declared.consumer;
        let row = first_copy.map(|first| first.position);
        first_copy.is_some_and(|first| first.has_failed)
            || self.shared.replicas().is_some_and(|all| all.has_paused(handler))
            || self.shared.outages().slows(handler)
            || workload.is_held_back(row, self.status().long_call())
    }
}

impl<DB: Backend> Sequence<'_, '_, DB> {
    /// Starts the calls whose turn has come.
    fn advance(&mut self) {
        while self.next < self.calls.len() && self.interruption.is_none() {
            if let Some(previous) = self.next.checked_sub(1)
                && self.holds_up_next(previous)
            {
                if self.awaited.is_none() {
                    self.block_the_rest();
                }
                return;
            }

            self.awaited = None;
            if self.calls[self.next].state() == CallState::Due {
                self.start(self.next);
            }
            self.next += 1;
        }
    }

    fn holds_up_next(&self, index: usize) -> bool {
        let call = &self.calls[index];
        if call.target.is_lagging {
            return false;
        }
        match (call.state(), self.started_at[index].get()) {
            (CallState::Due, Some(started_at)) => {
                call.target.timeout.is_some() || started_at.elapsed() < self.delivery.status().long_call()
            }
            (CallState::Due | CallState::Blocked(Blocker::EarlierCopy | Blocker::OtherHandler | Blocker::Busy), _) => {
                !self.delivery.is_in_trouble(&call.target, call.first_copy)
            }
            _ => false,
        }
    }

    /// Keeps the remaining calls behind a call that is blocked.
    fn block_the_rest(&mut self) {
        for call in &mut self.calls[self.next..] {
            if call.state() == CallState::Due {
                call.block(Blocker::Sibling, "an earlier handler of the message has to go first");
            }
        }
        self.next = self.calls.len();
    }

    fn start(&mut self, index: usize) {
        let is_first = !std::mem::replace(&mut self.has_called, true);
        let mut start = self
            .delivery
            .start(&self.calls[index], is_first, &self.started_at[index]);
        start.waiter = self
            .calls
            .get(index + 1)
            .and_then(|next| next.target.name_unless_lagging());
        let call = self.delivery.call_one(start, None);
        let mut call = call.map(move |called| Event::Called(index, called)).boxed();

        // Poll the call once, so that it asks for a place before the previous call gives up its own. Under a limit of
        // one, no other message then comes between the two.
        if let Some(event) = call.as_mut().now_or_never() {
            call = ready(event).boxed();
        }
        self.place = None;
        self.events.push(call);
        self.running.push(index);
        self.awaited = Some(index);
    }

    fn note(&mut self, event: Event) {
        match event {
            Event::Parked(indexes, is_stored) => {
                for index in indexes {
                    self.calls[index].park(is_stored);
                }
            }
            Event::Called(index, called) => {
                self.running.retain(|other| *other != index);
                self.awaited.take_if(|awaited| *awaited == index);
                match called {
                    Ok((result, place)) => {
                        self.calls[index].end(result);
                        self.place = place;
                    }
                    // Let the running calls finish, but start no more.
                    Err(interruption) => self.interruption = Some(interruption),
                }
                if let Some(declared) = self
                    .running
                    .first()
                    .and_then(|first| self.calls[*first].target.declared)
                {
                    self.delivery.tracked.is_with(declared, None);
                }
            }
        }
    }

    /// Moves the calls that have had their turn and have to wait to the inbox, because a slow call may never end.
    fn park_waiting_calls(&mut self) {
        let delivery = self.delivery;
        let states: Vec<CallState> = self.calls[..self.next].iter().map(HandlerCall::state).collect();
        let mut waits = decide::park_beside_long_call(&states, &delivery.facts());
        waits.retain(|(index, _)| !self.offered_to_inbox.contains(index));
        if waits.is_empty() || self.running.is_empty() || self.interruption.is_some() {
            return;
        }

        let indexes: Vec<usize> = waits.iter().map(|(index, _)| *index).collect();
        self.offered_to_inbox.extend(&indexes);
        let storing = delivery.store_copies(copies_of(self.calls, &waits));
        self.events
            .push(storing.map(|stored| Event::Parked(indexes, stored.is_ok())).boxed());
    }
}

fn delay_warning(slow: &str, waiter: &str) -> Finding {
    let what = format!(
        "`{slow}` is slow, and `{waiter}` waits for it, because a message's handlers run in the order of their routes"
    );
    let remedy = format!("if nothing depends on `{slow}`, route it with `on_lagging`");
    Finding::warning("order", what, &remedy)
}
