//! Saves one of a delivery's three round trips by *chaining*: a delivery that commits sends the BEGIN and the claim of
//! a waiting delivery in the same packet as its own COMMIT.
//!
//! 1. A delivery that finds no free connection joins a [`Waitlist`] with its claim.
//! 2. A delivery that commits takes the oldest claim from the list, and sends it in the same packet. Its own outcome
//!    depends only on the results up to its COMMIT.
//! 3. If the *chained* claim is fresh, the guard's drop passes the connection to the waiting delivery, which adopts the
//!    open transaction and runs its body. After any other result, the claim is rolled back, and that delivery waits for
//!    a connection as usual. So only its own claim can find it to be a duplicate, or make it fail.
//! 4. If the COMMIT is not answered soon, the waiting delivery takes the next free connection and makes its own claim.
//!    The chained claim is then just a rival, and is never adopted.
//!
//! Until the waiting delivery adopts the transaction, no handler has run for the chained claim, so committing it would
//! lose the message. So any other use of the connection rolls the claim back first, and a guard that is dropped with no
//! delivery to pass it to closes the connection. `tests/stress/model/src/chain.rs` checks this protocol.

use std::sync::Arc;
use std::time::Instant;

use crate::backend::Backend;
use crate::backend::transactions::CommitFailure;
use crate::protocol::connection::{Chain, ChainedClaim, Cleanup, ConnectionGuard};
use crate::protocol::waitlist::Waitlist;
use crate::util::sqlx_internals::yield_now;

impl<DB: Backend> ConnectionGuard<'_, DB> {
    /// Lets each delivery on this connection send the claim of a delivery from `waitlist` together with its COMMIT.
    /// That ends at `until`, when the connection has to return to its pool.
    pub(crate) fn chain_from(&mut self, waitlist: Arc<Waitlist<ConnectionGuard<'static, DB>>>, until: Instant) {
        self.cleanup.chain = Some(Chain { waitlist, until });
    }

    /// Takes over the transaction in which another delivery has made this delivery's claim. Returns `false` if there is
    /// none.
    pub(crate) fn adopt_chained_claim(&mut self) -> bool {
        let Some(chained) = self.cleanup.chained.take_if(|chained| chained.successor.is_none()) else {
            return false;
        };
        self.cleanup.tx_state = chained.tx_state;
        self.cleanup.arm(0);
        true
    }

    /// Passes the connection to the waiting delivery whose claim was inserted on it after the last COMMIT. Returns
    /// `false` if there is no such delivery, or if the connection cannot be passed on.
    pub(super) fn pass_to_successor(&mut self) -> bool {
        let chained = self.cleanup.chained.as_mut();
        let Some(successor) = chained.and_then(|chained| chained.successor.take()) else {
            return false;
        };
        if self.cleanup.close {
            return false;
        }
        let Some(mut guard) = self.move_out() else {
            return false;
        };
        guard.received = None;
        if let Some((_, since)) = &mut guard.origin {
            *since = Instant::now();
        }
        successor.send(guard);
        true
    }
}

impl<DB: Backend> Cleanup<DB> {
    /// Whether the claim of a waiting delivery may be sent in the same round trip as the open transaction's COMMIT.
    pub(crate) fn may_chain(&self) -> bool {
        let is_kept = self.chain.as_ref().is_some_and(|chain| Instant::now() < chain.until);
        is_kept && DB::can_chain(&self.tx_state)
    }

    /// Checks and commits the open transaction. If a delivery is on the waitlist, the same round trip begins a new
    /// transaction and inserts that delivery's claim.
    pub(super) async fn commit_and_chain(&mut self, conn: &mut DB::Connection) -> Result<(), CommitFailure> {
        // If no delivery waits yet, yield once. The consumer has probably just started a task for its next message, and
        // this gives that task a chance to join the waitlist before the COMMIT is sent.
        if self.chain.as_ref().is_some_and(|chain| chain.waitlist.is_empty()) {
            yield_now().await;
        }
        let mut successor = None;
        let mut next_claim = || {
            let (claim, waiting) = self.chain.as_ref()?.waitlist.next()?;
            successor = Some(waiting);
            Some(claim)
        };
        if let Some(tx_state) = DB::commit_and_chain(conn, &mut self.tx_state, &mut next_claim).await? {
            self.chained = Some(Box::new(ChainedClaim { tx_state, successor }));
        }
        Ok(())
    }
}
