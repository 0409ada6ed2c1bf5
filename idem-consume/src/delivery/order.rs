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
struct KeyPosition<'a> {
    service: &'a ServiceParts,
    key: Vec<u8>,
    /// The id of the message's row in the inbox, if the message is a copy.
    position: Option<i64>,
}

impl<DB: Backend> Delivery<'_, DB> {
    /// Blocks each call that has to wait for an earlier message of its key in the inbox. If the inbox cannot be read,
    /// blocks all unfinished calls.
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
        // Wait for recent reports from the replicas. Only those say which handlers other versions have, and which are
        // paused.
        self.unless_cancelled(self.until_known(Need::Routes)).await?;
        let turn = KeyPosition { service, key, position };
        // The future is boxed. Otherwise every message's task would have its size.
        if let Err(error) = Box::pin(self.block_by_lanes(turn)).await {
            for call in self.calls.iter_mut().filter(|call| !call.state().has_ended()) {
                call.block(Blocker::LookupFailed, &error);
            }
        }
        Ok(())
    }

    /// Looks up each handler's first copy of the key, and blocks the calls that have to wait for one of those handlers.
    async fn block_by_lanes(&mut self, turn: KeyPosition<'_>) -> Result<(), String> {
        let standings = turn.service.replicas.handlers();
        // If this is a copy and there is no other handler, skip the lookup: the inbox itself keeps one handler's copies
        // in order.
        if turn.position.is_some() && standings.len() == 1 {
            return Ok(());
        }
        let handlers: Vec<String> = standings.keys().cloned().collect();
        let firsts = turn.service.store.first_copies(&turn.key, &handlers).await?;
        let mut lanes = Vec::new();
        for ((handler, &standing), first) in standings.iter().zip(firsts) {
            if let Some(first) = first {
                lanes.push(Lane {
                    handler,
                    standing,
                    first,
                });
            }
        }
        let mut watched = lanes.iter().find(|lane| Some(lane.first.position) == turn.position);
        if turn.position.is_some() && watched.is_none() {
            // This copy has given up its place in the key's order, as one does that waits for an earlier version.
            // Nothing blocks it.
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
        // Have a lane checked again once this copy is settled, to wake the copies that wait for that lane. A blocked
        // copy watches the lane that blocks it. Any other copy watches its own lane, for which other handlers may be
        // waiting.
        if let Some(position) = turn.position
            && let Some(lane) = watched
        {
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

impl KeyPosition<'_> {
    /// Finds a lane with a copy that has to be handled before the call of the handler `caller`.
    async fn lane_ahead<'l>(
        &self,
        caller: &'static str,
        lanes: &'l [Lane<'l>],
    ) -> Result<Option<&'l Lane<'l>>, String> {
        // Check the caller's own lane first, because that needs no further query.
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
