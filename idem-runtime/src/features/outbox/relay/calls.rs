//! Tracks a relay's calls to its publisher, to find out which event caused a failure. A broker's refusal may be meant
//! for any event that was in flight at the time, and a panic may come from the publisher's connection and not from an
//! event.
//!
//! One task polls all calls, so the state cannot change between two statements unless there is an `await` between them.

use std::collections::{BTreeMap, HashMap};
use std::pin::pin;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::util::sqlx_internals::{sleep, timeout};
use event_listener::Event as Wakeup;
use futures_util::lock::Mutex as Queue;

/// A refused event is sent again with no other call in flight, to see whether the refusal was meant for it. This is how
/// long it waits for that chance, and how long its call may hold up the other events.
const TURN_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Calls {
    state: Mutex<CallsState>,
    /// Notified when the last open call ends, and when calls may begin again.
    changed: Wakeup,
    /// Lets one refused event at a time be sent with no other call in flight. The lock holds the earliest time for the
    /// next such call.
    turns: Queue<Option<Instant>>,
}

#[derive(Default)]
struct CallsState {
    /// The number of the latest call.
    latest: u64,
    /// By number, when each call in flight began.
    open: BTreeMap<u64, Instant>,
    /// Whether new calls must wait, because a refused event is being sent alone.
    is_held: bool,
    /// For each topic that has had a panic, the number of its latest confirmed call.
    confirmed: HashMap<String, u64>,
}

/// The result of one call to the publisher, and what else was going on during that call.
pub(super) struct CallReport<T> {
    pub(super) result: T,
    pub(super) number: u64,
    /// Whether no other call overlapped with this call.
    pub(super) was_alone: bool,
}

impl Calls {
    /// Runs the call concurrently with other calls. It first waits if an event is being sent alone.
    pub(super) async fn together<T>(&self, call: impl Future<Output = T>) -> CallReport<T> {
        self.until(|state| !state.is_held).await;
        self.make(call).await
    }

    /// Runs this call to the publisher with no other call in flight, so that a refusal can only be meant for its event.
    /// It holds new calls back, and waits for the running ones to end. If a wait times out, the call runs concurrently
    /// with the others after all.
    pub(super) async fn alone<T>(&self, call: impl Future<Output = T>) -> CallReport<T> {
        // Only one such call runs at a time. The lock holds the earliest time at which the next one may start.
        let Ok(mut next_turn) = timeout(TURN_TIMEOUT, self.turns.lock()).await else {
            return self.together(call).await;
        };

        if let Some(time) = *next_turn {
            sleep(time.saturating_duration_since(Instant::now())).await;
        }

        let started = Instant::now();

        // Create the call without starting it yet, and keep new calls from starting until `held` is dropped.
        let mut call = pin!(self.make(call));
        let held = self.hold();

        // Wait for the calls in flight to end, but only until the oldest of them is `TURN_TIMEOUT` old. A call that
        // already hangs then causes no further delay.
        let oldest = self.state.lock().open.values().next().map(Instant::elapsed);
        let left = TURN_TIMEOUT.saturating_sub(oldest.unwrap_or_default());
        let called = match timeout(left, self.until(|state| state.open.is_empty())).await {
            Ok(()) => timeout(TURN_TIMEOUT, &mut call).await.ok(),
            Err(_) => None,
        };

        // This call has held up all other events. Delay the next exclusive call by as long as this one took, so that
        // the other events get at least half of the time.
        *next_turn = Some(Instant::now() + started.elapsed());
        drop(held);
        drop(next_turn);

        // After a timeout, start or finish the call now, alongside the others.
        match called {
            Some(called) => called,
            None => call.await,
        }
    }

    /// Notes that the publisher panicked on an event of this topic, and returns the number of the latest call.
    pub(super) fn panicked(&self, topic: &str) -> u64 {
        let mut state = self.state.lock();
        state.confirmed.entry(topic.to_owned()).or_default();
        state.latest
    }

    pub(super) fn confirmed(&self, topic: &str, number: u64) {
        if let Some(latest) = self.state.lock().confirmed.get_mut(topic) {
            *latest = number.max(*latest);
        }
    }

    /// Whether the broker confirmed a call for this topic that began after a panic. `panic` comes from `panicked`.
    pub(super) fn has_confirmed_since(&self, topic: &str, panic: u64) -> bool {
        self.state
            .lock()
            .confirmed
            .get(topic)
            .is_some_and(|latest| *latest > panic)
    }

    /// Numbers the call, and lists it as open while it runs.
    async fn make<T>(&self, call: impl Future<Output = T>) -> CallReport<T> {
        let (number, began_alone) = {
            let mut state = self.state.lock();
            state.latest += 1;
            let number = state.latest;
            state.open.insert(number, Instant::now());
            (number, state.open.len() == 1)
        };

        let _open = Cleanup(self, |state: &mut CallsState| {
            state.open.remove(&number);
            state.is_held && state.open.is_empty()
        });
        CallReport {
            result: call.await,
            number,
            was_alone: began_alone && self.state.lock().latest == number,
        }
    }

    /// Keeps new calls from beginning, until the result is dropped.
    fn hold(&self) -> impl Sized {
        self.state.lock().is_held = true;
        Cleanup(self, |state: &mut CallsState| std::mem::take(&mut state.is_held))
    }

    async fn until(&self, holds: fn(&CallsState) -> bool) {
        while !holds(&self.state.lock()) {
            self.changed.listen().await;
        }
    }
}

/// A guard that runs its closure on the state when it is dropped, since the relay may cancel a call at any point. The
/// closure returns whether to wake the waiting calls.
struct Cleanup<'c, F: FnMut(&mut CallsState) -> bool>(&'c Calls, F);

impl<F: FnMut(&mut CallsState) -> bool> Drop for Cleanup<'_, F> {
    fn drop(&mut self) {
        let wakes = self.1(&mut self.0.state.lock());
        if wakes {
            self.0.changed.notify(usize::MAX);
        }
    }
}
