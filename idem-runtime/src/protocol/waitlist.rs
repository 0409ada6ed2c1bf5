//! The deliveries that wait for a connection, and whose claims may be *chained*: sent in the round trip of another
//! delivery's COMMIT. `connection/chain.rs` describes that protocol. Here, `T` is the connection that is passed on.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use crate::backend::pool::lock;
use crate::backend::transactions::NextClaim;
use crate::protocol::mailbox::Mailbox;

/// The waiting deliveries' claims, oldest first, each with the mailbox for its connection.
pub(crate) struct Waitlist<T>(Mutex<VecDeque<(NextClaim, Arc<Mailbox<T>>)>>);

/// A delivery's entry in a [`Waitlist`]. Dropping it removes the entry, and drops a connection that was not received.
pub(crate) struct Ticket<'w, T> {
    waitlist: &'w Waitlist<T>,
    mailbox: Arc<Mailbox<T>>,
}

/// A delivery that was taken from the list, and now waits for one particular connection. Dropping this value tells the
/// delivery that the connection will not come.
pub(crate) struct Successor<T>(Option<Arc<Mailbox<T>>>);

impl<T> Waitlist<T> {
    pub(crate) fn new() -> Self {
        Self(Mutex::default())
    }

    pub(crate) fn join(&self, claim: NextClaim) -> Ticket<'_, T> {
        let mailbox = Arc::new(Mailbox::new());
        lock(&self.0).push_back((claim, Arc::clone(&mailbox)));
        Ticket {
            waitlist: self,
            mailbox,
        }
    }

    /// Takes the delivery that has waited longest off the list.
    pub(crate) fn next(&self) -> Option<(NextClaim, Successor<T>)> {
        let (claim, mailbox) = lock(&self.0).pop_front()?;
        Some((claim, Successor(Some(mailbox))))
    }
}

impl<T> Ticket<'_, T> {
    /// Removes the entry from the list. Returns `false` if it is too late, because the claim was already taken.
    pub(crate) fn leave(&self) -> bool {
        let mut entries = lock(&self.waitlist.0);
        let is_own = |(_, mailbox): &(_, _)| Arc::ptr_eq(mailbox, &self.mailbox);
        let Some(position) = entries.iter().position(is_own) else {
            return false;
        };
        entries.remove(position);
        true
    }

    /// Waits for the connection on which the claim was made. Returns `None` if the claim was taken but not made.
    pub(crate) async fn connection(&self) -> Option<T> {
        self.mailbox.receive().await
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
