//! The broker's answers, and how a relay writes them down.

use super::state::{Block, Fate, Queued, Relay, Row, Stage};
use super::{Answer, Mutation, State, World};

pub(super) fn answer(world: World, state: &mut State, number: usize, event: usize, answer: Answer) {
    match answer {
        Answer::Refused => state.budget.refusals -= 1,
        Answer::Confirmed | Answer::Lost => state.arrive(event),
    }
    if answer == Answer::Lost {
        return;
    }
    let key = state.events[event].key;
    let Some(relay) = state.relays[number].as_mut() else {
        return;
    };
    let queued = match relay.blocked.iter().position(|queued| queued.event == event) {
        Some(at) => relay.blocked.remove(at),
        None => relay.lanes[key].remove(0),
    };
    if answer == Answer::Confirmed {
        return relay.ended.push((queued, Fate::Confirmed));
    }
    let attempts = queued.block.map_or(0, |block| block.attempts) + 1;
    let is_dead = attempts >= world.attempts;
    let block = Block {
        holds: has_held(queued) && !(is_dead && world.goes_on),
        follows: queued.floor,
        attempts,
        is_dead,
    };
    relay.ended.push((queued, Fate::Failed(block)));
    if queued.block.is_none() {
        let behind = std::mem::take(&mut relay.lanes[key]);
        if world.has(Mutation::PipelinedConfirms)
            && let Some(next) = behind.first()
        {
            state.arrive(next.event);
        }
    }
}

fn has_held(queued: Queued) -> bool {
    queued.block.is_none_or(|block| block.holds)
}

fn changes_block(&(queued, fate): &(Queued, Fate)) -> bool {
    queued.block.is_some() || fate != Fate::Confirmed
}

pub(super) fn delete(world: World, state: &mut State, relay: &mut Relay) {
    for (queued, fate) in &relay.ended {
        let row = &mut state.events[queued.event].row;
        if *row == Row::Visible && (*fate == Fate::Confirmed || world.has(Mutation::DeleteUnconfirmed)) {
            *row = Row::Deleted;
        }
    }
    relay.stage = Stage::Deleted(relay.ended.len());
    if !relay.ended.iter().any(changes_block) {
        forget(world, relay);
    }
}

fn recorded(relay: &Relay) -> usize {
    match relay.stage {
        Stage::Deleted(count) => count,
        Stage::Reading | Stage::Failed => 0,
    }
}

/// `None` if the lease is lost.
pub(super) fn change_blocks(world: World, state: &mut State, relay: &Relay) -> Option<()> {
    if !relay.is_stale || world.has(Mutation::UnfencedBlocks) {
        for (queued, fate) in relay.ended[..recorded(relay)]
            .iter()
            .filter(|ended| changes_block(ended))
        {
            let event = &mut state.events[queued.event];
            event.block = match fate {
                Fate::Failed(block) => Some(*block),
                Fate::Confirmed | Fate::Gone => None,
            };
            event.is_skipped |= event.block.is_some_and(|block| !block.holds);
        }
    }
    if relay.is_stale { None } else { Some(()) }
}

/// Takes the recorded events out of memory, and goes back for those that reads have passed over.
pub(super) fn forget(world: World, relay: &mut Relay) {
    let count = recorded(relay);
    for ended @ (queued, fate) in relay.ended.drain(..count) {
        if matches!(fate, Fate::Failed(Block { holds: true, .. })) {
            relay.lagging[queued.key] = None;
        } else if has_held(queued) && changes_block(&ended) && !world.has(Mutation::NoLag) {
            relay.lagging[queued.key] = Some(queued.floor);
        }
    }
    relay.stage = Stage::Reading;
}
