//! The deliveries of one group or batch, from when they leave the queue until each is told its outcome.

use std::sync::Arc;
use std::time::Instant;

use crate::backend::Backend;
use crate::coalescing::queue::{Call, Permit, Seat};
use crate::coalescing::seat::Claim;
use crate::coalescing::sizing::Measurements;
use crate::protocol::trace::Trace;
use crate::verdict::admission::Stage;

pub(crate) struct Members<DB: Backend, M = Claim<DB>> {
    pub(super) permit: Permit<DB, M>,
    pub(super) seats: Vec<Arc<Seat<DB, M>>>,
    /// The members that will run alone, however the others end.
    excluded: Vec<Arc<Seat<DB, M>>>,
    started: Instant,
}

impl<DB: Backend, M> Members<DB, M> {
    /// Forms a group from the leader and the waiting deliveries. Returns the permit as `Err` if none can join.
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

    /// Excludes the members that meet the condition. Later members of the same lanes are excluded too, to keep the
    /// order.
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

    /// Sends each member the outcome that `call` returns for it. If that is `None`, the member is queued to run alone.
    /// `fallback` names the reason if nothing was committed.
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
                seat.succeeded();
            }
            seat.calls.send(call);
        }
        alone.append(&mut self.excluded);
        for seat in &alone {
            seat.reach(Stage::Queued);
        }
        Trace::group_ended(self.permit.queue.consumer, measured.size, fallback);
        self.permit.ended(&measured, alone);
    }
}
