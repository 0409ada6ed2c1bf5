//! What deliveries ask of the task that reads the inbox. That task also stores the copies for lagging calls that are already
//! running, because it has to hold their leases from the start.

use idem::Backend;
use idem::internal::{NewRow, Settled, Subscription, Taken};
use tokio::sync::oneshot;

use crate::delivery::result::LaggingCall;
use crate::inbox::statement::bounded;

pub(super) enum Command {
    /// Write the result for one row.
    Settle(Settled),
    Lease(Box<LeaseRequest>),
    /// Release the rows, and end.
    Close,
}

/// A request to store and lease a running call's copy.
pub(super) struct LeaseRequest {
    pub(super) row: NewRow,
    pub(super) call: LaggingCall,
    /// Gets a message once the copy is on its way to the consumer. After any failure, this is dropped.
    pub(super) stored: oneshot::Sender<()>,
}

/// Stores the copies, and passes each to `deliver`.
///
/// An error only fails the requests. A row that was stored all the same becomes due when its lease ends, and is a duplicate.
pub(super) async fn store_leased<DB: Backend>(
    subscription: &mut Subscription<DB>,
    requests: Vec<LeaseRequest>,
    mut deliver: impl FnMut(Taken, LaggingCall),
) {
    let mut rows = Vec::new();
    let mut callers = Vec::new();
    for LeaseRequest { row, call, stored } in requests {
        rows.push(row);
        callers.push((call, stored));
    }
    let taken = bounded(subscription.put(rows)).await.unwrap_or_default();
    for (row, (call, stored)) in taken.into_iter().zip(callers) {
        if let Some(row) = row {
            deliver(row, call);
            stored.send(()).ok();
        }
    }
}
