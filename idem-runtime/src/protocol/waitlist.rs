//! The deliveries that wait for a connection, and whose claims may be *chained*: sent in the round trip of another
//! delivery's COMMIT. `connection/chain.rs` describes that protocol. Here, `T` is the connection that is passed on.

use std::collections::VecDeque;
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::{Either, select};
use parking_lot::Mutex;

use crate::backend::transactions::kept_sessions::NextClaim;
use crate::protocol::mailbox::Mailbox;
use crate::protocol::quota::{Place, Quota, Waiter};
use crate::util::sqlx_internals::sleep;

/// How long a delivery at least relies on a claim that another one is sending for it, and half as long as it does at
/// most. The COMMIT in front of that claim can wait for a lock or a standby, which must not hold up other keys.
const PATIENCE: Duration = Duration::from_millis(100);

/// Lets a delivery wait for two things at once: a permit to take a connection, and another delivery that inserts its
/// claim and hands over its own connection.
pub(crate) struct Waitlist<T> {
    pub(crate) quota: Quota,
    /// The claims that were not taken yet, oldest first.
    entries: Mutex<VecDeque<Entry<T>>>,
    /// How many of the tasks that wait for a permit of `quota` are on this list.
    waiters: AtomicUsize,
}

struct Entry<T> {
    claim: NextClaim,
    mailbox: Arc<Mailbox<T>>,
}

/// How a delivery's wait has ended.
pub(crate) enum Turn<T> {
    /// The delivery got a permit, and may take a connection from the pool.
    Place(Place),
    /// Another delivery has made the claim on this connection.
    Chained(T),
}

/// A delivery that was taken from the list, and now waits for one particular connection. Dropping this value tells the
/// delivery that the connection will not come.
pub(crate) struct Successor<T>(Option<Arc<Mailbox<T>>>);

/// Removes a delivery's entry when it is dropped, and drops a connection that the delivery has not received.
struct Ticket<'w, T> {
    waitlist: &'w Waitlist<T>,
    mailbox: Arc<Mailbox<T>>,
}

impl<T> Waitlist<T> {
    pub(crate) fn new(quota: Quota) -> Self {
        Self {
            quota,
            entries: Mutex::default(),
            waiters: AtomicUsize::new(0),
        }
    }

    /// Waits for a permit to take a connection from the pool. Meanwhile `claim` is on a list, from which a delivery
    /// that commits may take it, insert it in the same round trip, and pass its connection on. Returns the permit or
    /// that connection, whichever comes first.
    pub(crate) async fn wait(&self, claim: NextClaim) -> Turn<T> {
        if let Some(place) = self.quota.try_take() {
            return Turn::Place(place);
        }

        // Put the claim on the list, and count this delivery as waiting there until `waiter` is dropped.
        let ticket = Ticket::new(self, claim);
        let waiter = Waiter::count_in(&self.waiters);
        match select(pin!(ticket.answered_or_overdue()), pin!(self.quota.take())).await {
            Either::Left(_) => drop(waiter),
            Either::Right((place, answered_or_overdue)) => {
                drop(waiter);

                // Use the permit if the claim can still be taken off the list.
                if ticket.leave() {
                    return Turn::Place(place);
                }
                // A permit became free, but another delivery has already taken this claim from the list and is sending
                // it. Give the permit back, because that delivery's connection is usually about to come.
                drop(place);
                answered_or_overdue.await;
            }
        }

        // Take the connection if it has come. Otherwise the other delivery could not make the claim, or its COMMIT is
        // waiting, so also wait for a permit. If that comes first, dropping the ticket refuses the connection.
        let chained = async {
            match ticket.mailbox.receive().await {
                Some(connection) => connection,
                None => pending().await,
            }
        };
        match select(pin!(chained), pin!(self.quota.take())).await {
            Either::Left((connection, _)) => Turn::Chained(connection),
            Either::Right((place, _)) => Turn::Place(place),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.lock().is_empty()
    }

    /// Takes the delivery that has waited longest off the list. Returns `None` while a task that is not on this list
    /// waits for a permit: a connection that is handed from delivery to delivery never releases its permit, so that
    /// task would starve.
    pub(crate) fn next(&self) -> Option<(NextClaim, Successor<T>)> {
        if self.quota.waiters() > self.waiters.load(Relaxed) {
            return None;
        }
        let Entry { claim, mailbox } = self.entries.lock().pop_front()?;
        Some((claim, Successor(Some(mailbox))))
    }
}

impl<'w, T> Ticket<'w, T> {
    fn new(waitlist: &'w Waitlist<T>, claim: NextClaim) -> Self {
        let mailbox = Arc::new(Mailbox::new());
        let entry = Entry {
            claim,
            mailbox: Arc::clone(&mailbox),
        };
        waitlist.entries.lock().push_back(entry);
        Self { waitlist, mailbox }
    }

    /// Completes once the delivery that took the claim has answered, or has not done so within [`PATIENCE`].
    async fn answered_or_overdue(&self) {
        let answered = poll_fn(|context| self.mailbox.poll_ready(context));
        let overdue = async {
            loop {
                let was_taken = self.position(&self.waitlist.entries.lock()).is_none();
                sleep(PATIENCE).await;
                if was_taken {
                    return;
                }
            }
        };
        select(pin!(answered), pin!(overdue)).await;
    }

    fn position(&self, entries: &VecDeque<Entry<T>>) -> Option<usize> {
        entries
            .iter()
            .position(|entry| Arc::ptr_eq(&entry.mailbox, &self.mailbox))
    }

    /// Removes the entry from the list. Returns `false` if it is too late, because the claim was already taken.
    fn leave(&self) -> bool {
        let mut entries = self.waitlist.entries.lock();
        let Some(position) = self.position(&entries) else {
            return false;
        };
        entries.remove(position);
        true
    }
}

impl<T> Drop for Ticket<'_, T> {
    fn drop(&mut self) {
        self.leave();
        self.mailbox.close();
    }
}

impl<T> Successor<T> {
    /// Gives the delivery its connection, or drops the connection if the delivery was cancelled.
    pub(crate) fn send(mut self, connection: T) {
        if let Some(mailbox) = self.0.take() {
            mailbox.send(connection);
        }
    }
}

impl<T> Drop for Successor<T> {
    fn drop(&mut self) {
        if let Some(mailbox) = &self.0 {
            mailbox.close();
        }
    }
}
