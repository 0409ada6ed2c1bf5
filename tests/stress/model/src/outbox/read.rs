//! The horizon, the cursors, and the three reads.

use super::state::{Event, Fate, Queued, Relay, Row};
use super::{Mutation, State, World, Writers};

/// How many events a read returns, and how many fill a lane.
const LIMIT: usize = 2;

pub(super) fn see(state: &State, relay: &mut Relay) {
    let visible = state.events.iter().filter(|event| event.row == Row::Visible);
    relay.seen = visible.map(|event| event.position).fold(relay.seen, u8::max);
}

pub(super) fn look(state: &State, relay: &mut Relay) {
    if relay.seen == relay.horizon {
        return;
    }
    let writers = state.those(|event| event.position > 0 && event.row == Row::Uncommitted);
    if let Some((next, awaited)) = &mut relay.next {
        *awaited &= writers;
        if *awaited != 0 {
            return;
        }
        relay.horizon = *next;
    }
    if writers == 0 {
        relay.horizon = relay.seen;
        relay.next = None;
    } else {
        relay.next = Some((relay.seen, writers));
    }
}

/// `None` if the lease is lost: this read then returns nothing for good.
pub(super) fn front(world: World, state: &State, relay: &mut Relay) -> Option<()> {
    if relay.is_stale && !world.has(Mutation::UnfencedRead) {
        return None;
    }
    let keys = [0, 1].map(|key| relay.lagging[key].is_none() && !relay.is_stopped(key));
    let (read, cursor) = read(world, state, relay, relay.front, keys);
    relay.front = cursor;
    for key in read.into_iter().map(|event| state.events[event].key) {
        if relay.lanes[key].len() >= LIMIT {
            relay.lagging[key] = Some(cursor);
        }
    }
    Some(())
}

pub(super) fn lagging(world: World, state: &State, relay: &mut Relay, key: usize) {
    if let Some(cursor) = relay.lagging[key]
        && !relay.is_stopped(key)
    {
        let (read, cursor) = read(world, state, relay, cursor, [key == 0, key == 1]);
        relay.lagging[key] = if read.len() == LIMIT { Some(cursor) } else { None };
    }
}

/// Puts the next events of these keys into their lanes. Returns them, and the new cursor.
fn read(world: World, state: &State, relay: &mut Relay, cursor: u8, keys: [bool; 2]) -> (Vec<usize>, u8) {
    if world.writers == Writers::OneAtATime {
        see(state, relay);
        look(state, relay);
    }
    let is_wanted = |event: &Event| keys[event.key] && event.position > cursor && state.is_in_turn(event);
    let mut read: Vec<usize> = (0..state.events.len()).collect();
    read.retain(|&event| is_wanted(&state.events[event]) && !relay.knows(event));
    read.sort_by_key(|&event| state.events[event].position);
    read.truncate(LIMIT);
    let mut last = 0;
    for &event in &read {
        let Event { key, position, .. } = state.events[event];
        let floor = if world.has(Mutation::LagFromPosition) {
            position - 1
        } else {
            relay.horizon.min(position - 1)
        };
        let block = None;
        relay.lanes[key].push(Queued {
            event,
            key,
            block,
            floor,
        });
        (relay.seen, last) = (relay.seen.max(position), position);
    }
    let reached = if world.has(Mutation::NoHorizon) || world.has(Mutation::FloorAndSweep) {
        last
    } else if read.len() == LIMIT {
        relay.horizon.min(last)
    } else {
        relay.horizon
    };
    (read, cursor.max(reached))
}

pub(super) fn due(state: &State, relay: &mut Relay) {
    for (event, &Event { key, block, row, .. }) in state.events.iter().enumerate() {
        if let Some(due) = block.filter(|block| !block.is_dead && !relay.knows(event)) {
            let queued = Queued {
                event,
                key,
                block,
                floor: due.follows,
            };
            match row {
                Row::Visible => relay.blocked.push(queued),
                _ => relay.ended.push((queued, Fate::Gone)),
            }
        }
    }
}
