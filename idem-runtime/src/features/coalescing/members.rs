//! The deliveries of one shared transaction or batch, from when they leave the queue until each is told its outcome.

use std::sync::Arc;
use std::time::Instant;

use crate::backend::Backend;
use crate::features::coalescing::queue::{Call, Permit, Seat};
use crate::features::coalescing::seat::Claim;
use crate::features::coalescing::sizing::Measurements;
use crate::protocol::trace::Trace;
use crate::verdict::admission::Stage;

pub(crate) struct Members<DB: Backend, M = Claim<DB>> {
    pub(super) permit: Permit<DB, M>,
    pub(super) seats: Vec<Arc<Seat<DB, M>>>,
    /// The deliveries that were taken out of the shared transaction. Each runs by itself afterwards, whatever the
    /// outcome of that transaction.
    excluded: Vec<Arc<Seat<DB, M>>>,
    started: Instant,
}

impl<DB: Backend, M> Members<DB, M> {
    /// Takes the waiting deliveries that can share a transaction with `leader`, the delivery that got the permit.
    /// Returns the permit as `Err` if none can.
    pub(crate) fn gather(mut permit: Permit<DB, M>, leader: &Arc<Seat<DB, M>>) -> Result<Self, Permit<DB, M>> {
        let seats = permit.gather(leader);
        if seats.len() == 1 {
            return Err(permit);
        }
        Ok(Self {
            permit,
            seats,
            excluded: Vec::new(),
            started: Instant::now(),
        })
    }

    /// Takes the deliveries that meet the condition out of the shared transaction. Later deliveries with the same key
    /// (the same lane) are taken out too, to keep their order.
    pub(super) fn exclude(&mut self, mut condition: impl FnMut(&M) -> bool) {
        let mut lanes = Vec::new();
        let excluded = self.seats.extract_if(.., |seat| {
            let is_excluded = condition(&seat.message) || seat.lane.is_some_and(|lane| lanes.contains(&lane));
            if is_excluded {
                lanes.extend(seat.lane);
            }
            is_excluded
        });
        self.excluded.splice(..0, excluded);
    }

    /// Sends each delivery the outcome that `call` returns for it. If that is `None`, the delivery is queued again, to
    /// run in a transaction of its own. `fallback` names the reason if nothing was committed.
    pub(super) fn end(
        &mut self,
        measured: Measurements,
        fallback: Option<&'static str>,
        call: impl Fn(usize, &M) -> Option<Call<DB, M>>,
    ) {
        let measured = Measurements {
            size: self.seats.len() + self.excluded.len(),
            time: self.started.elapsed(),
            ..measured
        };

        let mut alone = Vec::new();
        for (index, seat) in self.seats.drain(..).enumerate() {
            let Some(call) = call(index, &seat.message) else {
                alone.push(seat);
                continue;
            };
            if matches!(call, Call::Committed | Call::Duplicate) {
                // The message has a committed claim, so the next message of its key may run.
                seat.succeeded();
            }
            seat.calls.send(call);
        }

        // Deliveries that were taken out of the transaction earlier run alone too. Tell the consumer's loop that all of
        // these are waiting again, and put them back into the queue.
        alone.append(&mut self.excluded);
        for seat in &alone {
            seat.reach(Stage::Queued);
        }
        Trace::group_ended(self.permit.queue.consumer, measured.size, fallback);
        self.permit.ended(&measured, alone);
    }
}
