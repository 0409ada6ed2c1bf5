//! Waits until the server releases a claim that the transaction of an abandoned group still holds.
//!
//! If a *group* (deliveries that share a transaction under `coalesce`) gives up its connection, it cannot roll back.
//! The server only does that when the running statement has ended. Until then, each of those deliveries would find its
//! own message in flight when it runs again.

use std::time::{Duration, Instant};

use crate::backend::Backend;
use crate::backend::options::InFlight;
use crate::error::Error;
use crate::protocol::connection::ConnectionGuard;
use crate::protocol::driver::begin;
use crate::protocol::request::{BatchEntry, BatchRequest, MessageRequest, Request};
use crate::protocol::slot::ConnectionSlot;
use crate::protocol::steps::Steps;
use crate::util::erased::erased;
use crate::util::sqlx_internals::sleep;

/// How long the deliveries of an abandoned transaction wait for the server to release their claims, beyond that
/// transaction's own last timeout. The wait is needed because MySQL does not time out writing statements. It is bounded
/// because a claim that is held for longer may be another worker's by now.
pub(super) const PATIENCE: Duration = Duration::from_secs(10);

const PAUSE: Duration = Duration::from_millis(20);

/// Returns once the message is no longer in flight, or at the deadline. The slot then has a connection, on which the
/// delivery runs with its own `in_flight`.
///
/// This polls instead of waiting in the server. On MySQL, a claim that has waited for one that is rolled back locks the
/// gap around it, and other messages would then be reported as in flight.
pub(crate) async fn wait_for_release<DB: Backend>(
    slot: &mut ConnectionSlot<'_, DB>,
    message: &MessageRequest<'_>,
    deadline: Instant,
) -> Result<(), Error> {
    // Test for the release with a claim that fails at once instead of waiting. `try_claim` does not keep it.
    let claim = BatchRequest {
        consumer: message.consumer,
        messages: BatchEntry::from_message(message).into_iter().collect(),
        has_letters: false,
        from_plain: false,
        in_flight: InFlight::Fail,
        isolation: message.isolation,
    };
    while Instant::now() < deadline {
        let guard = slot.guard().await?;
        let claimed = try_claim(guard, Request::Batch(&claim)).await;
        if !guard.is_usable() {
            // Drop the guard, which restores the connection or closes it. The slot takes a new connection when it next
            // needs one.
            slot.guard = None;
        }
        match claimed {
            Err(Error::InFlight(_)) => sleep(PAUSE).await,
            // Stop waiting: the claim is free, or it failed for another reason. The delivery's own claim will meet such
            // an error again, and report it.
            Ok(()) | Err(_) => break,
        }
    }
    slot.guard().await.map(drop)
}

/// Claims, and rolls back at once.
async fn try_claim<DB: Backend>(guard: &mut ConnectionGuard<'_, DB>, claim: Request<'_>) -> Result<(), Error> {
    let level = begin(guard, claim).await?;
    let mut steps = Steps::on(guard, level);
    if erased(steps.claim(claim)).await?.is_fresh() {
        erased(steps.roll_back()).await;
    }
    Ok(())
}
