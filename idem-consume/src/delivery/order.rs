//! Blocks the calls that have to wait for an earlier message of their key, which is in the inbox.

use idem::inbox::held_up_by;
use idem::{Backend, Received};

use crate::delivery::context::{Delivery, Interruption};
use crate::delivery::decide::{Lane, Precedence, precedence};
use crate::delivery::replicas::Need;
use crate::delivery::shared::ServiceParts;
use crate::delivery::state::Blocker;
use crate::delivery::store::{Search, Watch};

/// A message's place in its key's order.
struct Turn<'a> {
    service: &'a ServiceParts,
    key: Vec<u8>,
    /// The message's row, if it is a copy.
    position: Option<i64>,
}

impl<DB: Backend> Delivery<'_, DB> {
    pub(super) async fn block_by_order(&mut self) -> Result<(), Interruption> {
        let Some(service) = self.shared.service.get().filter(|service| service.inbox.is_some()) else {
            return Ok(());
        };
        let (key, position) = match (&*self.key_permit, &self.copy_place) {
            (Some(permit), _) => (permit.key.clone(), None),
            (None, Some(place)) => (place.key.clone(), Some(place.position)),
            (None, None) => return Ok(()),
        };
        if self.calls.iter().all(|call| call.state().has_ended()) {
            return Ok(());
        }
        // Only the replicas' reports say which handlers other versions have, and which are paused.
        self.unless_cancelled(self.until_known(Need::Routes)).await?;
        let turn = Turn { service, key, position };
        // The future is boxed. Otherwise every message's task would have its size.
        if let Err(error) = Box::pin(self.block_by_lanes(turn)).await {
            for call in self.calls.iter_mut().filter(|call| !call.state().has_ended()) {
                call.block(Blocker::LookupFailed, &error);
            }
        }
        Ok(())
    }

    async fn block_by_lanes(&mut self, turn: Turn<'_>) -> Result<(), String> {
        let standings = turn.service.replicas.handlers();
        // A copy only has to ask about other handlers, because the inbox keeps the order of its own lane.
        if turn.position.is_some() && standings.len() == 1 {
            return Ok(());
        }
        let handlers: Vec<String> = standings.keys().cloned().collect();
        let firsts = turn.service.store.first_copies(&turn.key, &handlers).await?;
        let mut lanes = Vec::new();
        for ((handler, &standing), first) in standings.iter().zip(firsts) {
            lanes.extend(first.map(|first| Lane {
                handler,
                standing,
                first,
            }));
        }
        let mut watched = lanes.iter().find(|lane| Some(lane.first.position) == turn.position);
        if turn.position.is_some() && watched.is_none() {
            // The copy has left its lane, as an early version does.
            return Ok(());
        }
        for call in self.calls.iter_mut().filter(|call| !call.state().has_ended()) {
            let Some(caller) = call.target.consumer() else { continue };
            match turn.lane_ahead(caller, &lanes).await? {
                Some(lane) if lane.handler == caller => {
                    call.block(Blocker::EarlierCopy, "an earlier message of its key waits in the inbox");
                }
                Some(lane) => {
                    call.block(Blocker::OtherHandler, held_up_by(lane.handler));
                    watched = Some(lane);
                }
                None => {}
            }
        }
        // A copy that is held up watches the lane that it waits for. One that is called watches its own, for which other
        // handlers may be waiting.
        if let (Some(position), Some(lane)) = (turn.position, watched) {
            let watch = Watch {
                key: turn.key,
                lane_of: lane.handler.to_owned(),
                first: lane.first,
                handlers,
            };
            turn.service.store.watch(position, watch);
        }
        Ok(())
    }
}

impl Turn<'_> {
    /// A lane with a copy that has to go before this handler's call.
    async fn lane_ahead<'l>(
        &self,
        caller: &'static str,
        lanes: &'l [Lane<'l>],
    ) -> Result<Option<&'l Lane<'l>>, String> {
        // This needs no further query, so it is tried first.
        for lane in lanes {
            if precedence(caller, self.position, lane) == Precedence::Always {
                return Ok(Some(lane));
            }
        }
        let is_in_the_way = |copy: &Received| !self.service.replicas.is_routed_to(copy, caller);
        for lane in lanes {
            if precedence(caller, self.position, lane) != Precedence::UnlessRoutedToBoth {
                continue;
            }
            let search = Search {
                key: &self.key,
                lane_of: lane.handler,
                first: lane.first.position,
                before: self.position,
                caller,
                is_in_the_way: &is_in_the_way,
            };
            if self.service.store.finds(search).await? {
                return Ok(Some(lane));
            }
        }
        Ok(None)
    }
}
