//! Shares the places of a concurrency limit fairly among the handlers that have work.
//!
//! A free place goes to the waiting handler that has the fewest. If several handlers share at least four places, the
//! last free one is *kept* for handlers that have none, so that neither a backlog nor hung calls can take it. With
//! fewer places, a lagging handler still never gets them all.
//!
//! A *serial* limit is not fair. Its one place goes to whoever has waited longest, whichever handler that is for.
//! Only a lagging handler lets the others go between its calls.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// A smaller limit keeps no place, because a busy handler would lose too much of it.
const SMALLEST_WITH_KEPT_PLACE: usize = 4;

#[derive(Debug)]
pub(crate) struct Places {
    size: usize,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    free: usize,
    keeps_place: bool,
    /// The most places that one lagging handler may hold.
    most_for_lagging: usize,
    is_serial: bool,
    /// How many places have been given out so far.
    turns: u64,
    accounts: Vec<Account>,
}

#[derive(Debug)]
struct Account {
    owner: Owner,
    is_lagging: bool,
    running: usize,
    /// The value of `turns` when this account last got a place.
    last_turn: u64,
    waiting: VecDeque<Waiter>,
}

#[derive(Debug)]
struct Waiter {
    since: Instant,
    granted: oneshot::Sender<Permit>,
}

/// Who takes places.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Owner {
    /// A consumer: for its closure, or for messages that reach no handler.
    Consumer(String),
    /// A routed handler, by the path of its function.
    Handler(String),
}

/// One owner's access to the places.
#[derive(Debug, Clone)]
pub(crate) struct Share {
    places: Arc<Places>,
    account: usize,
}

/// One place. Dropping this frees it.
#[derive(Debug)]
pub(crate) struct Permit(Share);

impl Places {
    pub(crate) fn new(size: usize) -> Arc<Self> {
        let state = State {
            free: size,
            keeps_place: false,
            most_for_lagging: size,
            is_serial: false,
            turns: 0,
            accounts: Vec::new(),
        };
        Arc::new(Self {
            size,
            state: Mutex::new(state),
        })
    }

    pub(crate) fn serial() -> Arc<Self> {
        let places = Self::new(1);
        places.state.lock().is_serial = true;
        places
    }

    /// Returns this owner's share. A handler has one, however many consumers call it.
    pub(crate) fn share(self: &Arc<Self>, owner: Owner) -> Share {
        let mut state = self.state.lock();
        let known = state.accounts.iter().position(|account| account.owner == owner);
        let account = known.unwrap_or_else(|| {
            state.accounts.push(Account {
                owner,
                is_lagging: false,
                running: 0,
                last_turn: 0,
                waiting: VecDeque::new(),
            });
            state.accounts.len() - 1
        });

        let owners = state.accounts.iter().map(|account| &account.owner);
        let handlers = owners.filter(|owner| matches!(owner, Owner::Handler(..))).count();
        state.keeps_place = handlers > 1 && self.size >= SMALLEST_WITH_KEPT_PLACE;
        if handlers > 1 && self.size > 1 {
            state.most_for_lagging = self.size - 1;
        }
        Share {
            places: Arc::clone(self),
            account,
        }
    }
}

impl State {
    fn may_start(&self, account: &Account) -> bool {
        let is_capped = account.is_lagging && account.running >= self.most_for_lagging;
        !is_capped && self.free > usize::from(self.keeps_place && account.running > 0)
    }

    fn take_place(&mut self, account: usize) {
        self.free -= 1;
        self.turns += 1;
        self.accounts[account].running += 1;
        self.accounts[account].last_turn = self.turns;
    }

    /// Gives a free place to the next waiter, if one may start. Returns its account and its channel.
    fn next_waiter(&mut self) -> Option<(usize, oneshot::Sender<Permit>)> {
        loop {
            let accounts = self.accounts.iter().enumerate();
            let candidates = accounts.filter(|(_, account)| !account.waiting.is_empty() && self.may_start(account));
            let (index, _) = if self.is_serial {
                // The longest wait wins, except that a lagging handler does not get two turns in a row.
                candidates.min_by_key(|(_, account)| {
                    let yields = account.is_lagging && account.last_turn == self.turns;
                    (yields, account.waiting.front().map(|waiter| waiter.since))
                })?
            } else {
                candidates.min_by_key(|(_, account)| (account.running, account.last_turn))?
            };
            let waiter = self.accounts[index].waiting.pop_front()?;
            if !waiter.granted.is_closed() {
                self.take_place(index);
                return Some((index, waiter.granted));
            }
        }
    }
}

impl Share {
    /// Waits for a place. The waiters of one owner are served in their order. A waiter's channel is only dropped once it
    /// has given up, so the result is never `None`.
    pub(crate) async fn enter(&self) -> Option<Permit> {
        self.enter_since(Instant::now()).await
    }

    /// Like [`enter`](Self::enter). Under a serial limit, the caller counts as having waited since this time.
    pub(crate) async fn enter_since(&self, since: Instant) -> Option<Permit> {
        let granted = {
            let mut state = self.places.state.lock();
            if state.may_start(&state.accounts[self.account]) {
                state.take_place(self.account);
                return Some(Permit(self.clone()));
            }

            // Remove the waiters that have given up, before the queue would grow.
            let is_serial = state.is_serial;
            let waiting = &mut state.accounts[self.account].waiting;
            if waiting.len() == waiting.capacity() {
                waiting.retain(|waiter| !waiter.granted.is_closed());
            }
            let index = waiting.partition_point(|waiter| !is_serial || waiter.since <= since);
            let (granted, receiver) = oneshot::channel();
            waiting.insert(index, Waiter { since, granted });
            receiver
        };
        granted.await.ok()
    }

    pub(crate) fn mark_as_lagging(&self) {
        self.places.state.lock().accounts[self.account].is_lagging = true;
    }

    /// Whether a handler that has nothing running could start now.
    pub(crate) fn has_idle_place(&self) -> bool {
        self.places.state.lock().free > 0
    }

    /// Whether other owners hold all places.
    pub(crate) fn is_shut_out(&self) -> bool {
        let state = self.places.state.lock();
        state.free == 0 && state.accounts[self.account].running == 0
    }

    pub(crate) fn keeps_place(&self) -> bool {
        self.places.state.lock().keeps_place
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let Share { places, account } = &self.0;
        let mut state = places.state.lock();
        state.free += 1;
        state.accounts[*account].running -= 1;
        let next = state.next_waiter();

        // Send outside the lock. If the waiter has just given up, its permit is dropped here, and passes on in turn.
        drop(state);
        if let Some((account, waiter)) = next {
            let places = Arc::clone(places);
            waiter.send(Self(Share { places, account })).ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn handlers<const N: usize>(size: usize, names: [&'static str; N]) -> [Share; N] {
        let places = Places::new(size);
        names.map(|name| places.share(Owner::Handler(name.to_owned())))
    }

    fn take_all(share: &Share) -> Vec<Permit> {
        std::iter::from_fn(|| share.enter().now_or_never()?).collect()
    }

    #[test]
    fn a_place_is_kept_only_if_several_handlers_share_at_least_four() {
        assert_eq!(take_all(&handlers(4, ["a"])[0]).len(), 4);
        assert_eq!(take_all(&handlers(4, ["a", "a"])[0]).len(), 4);
        assert_eq!(take_all(&handlers(3, ["a", "b"])[0]).len(), 3);

        let [busy, idle] = handlers(4, ["a", "b"]);
        let running = take_all(&busy);
        assert_eq!([running.len(), take_all(&idle).len()], [3, 1]);
    }

    #[test]
    fn a_free_place_goes_to_the_handler_with_the_fewest_even_if_another_has_waited_longer() {
        let [busy, late] = handlers(3, ["a", "b"]);
        let mut running = take_all(&busy);
        let mut first = Box::pin(busy.enter());
        let mut second = Box::pin(late.enter());
        assert!((&mut first).now_or_never().is_none() && (&mut second).now_or_never().is_none());

        running.pop();
        assert!((&mut first).now_or_never().is_none());

        // A waiter that gives up after it was chosen passes its place on.
        drop(second);
        assert!(first.now_or_never().is_some());
    }
}
