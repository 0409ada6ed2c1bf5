//! What changes the tables apart from the relays: the transactions that publish, and the operator.

use super::state::{Block, Event, Row};
use super::{Action, Mutation, State, World, Writers};

pub(super) fn possible(world: World, state: &State, actions: &mut Vec<Action>) {
    for (index, event) in state.events.iter().enumerate() {
        if event.row == Row::Uncommitted && !waits(world, state, index) {
            actions.push(Action::Write(index));
        }
        let Some(block) = event.block else { continue };
        if event.row != Row::Visible {
            if block.is_dead {
                actions.push(Action::Tidy(index));
            }
        } else if state.budget.commands > 0 {
            if block.is_dead {
                actions.push(Action::Retry(index));
            }
            actions.push(Action::Discard(index));
        }
    }
}

fn waits(world: World, state: &State, index: usize) -> bool {
    let event = &state.events[index];
    // The transactions of one key are alike, so only one order of their starts is tried.
    let mut earlier = state.events[..index].iter();
    earlier.any(|other| other.key == event.key && other.position == 0 && !other.has_lock)
        || locks_next(world, event) && state.those(|other| other.key == event.key && other.has_lock) != 0
}

fn locks_next(world: World, event: &Event) -> bool {
    world.writers == Writers::SerialPerKey
        && !event.has_lock
        && (event.position > 0 || !world.has(Mutation::PositionBeforeLock))
}

/// Locks, inserts or commits.
pub(super) fn write(world: World, state: &mut State, index: usize) {
    let event = state.events[index];
    if locks_next(world, &event) {
        state.events[index].has_lock = true;
        return;
    }
    if event.position == 0 {
        state.events[index].position = next_position(world, state, index);
        if world.writers != Writers::OneAtATime {
            return;
        }
    }
    if world.writers != Writers::Unlocked {
        for other in &mut state.events {
            other.later |= u8::from(other.key == event.key && other.row != Row::Uncommitted) << index;
        }
    }
    state.events[index].has_lock = false;
    state.events[index].row = Row::Visible;
}

fn next_position(world: World, state: &State, index: usize) -> u8 {
    if world.has(Mutation::CachedPositions) {
        // Each transaction has its own session, and the later ones have filled their caches earlier.
        return state.events[index..].iter().map(|_| 1).sum();
    }
    state.events.iter().map(|event| event.position).max().unwrap_or(0) + 1
}

/// Nobody but the owner removes a block, so each of these actions leaves it due.
pub(super) fn make_due(world: World, state: &mut State, index: usize, action: Action) {
    state.budget.commands -= u8::from(action != Action::Tidy(index));
    let event = &mut state.events[index];
    event.block = event.block.map(|block| Block {
        attempts: 0,
        is_dead: false,
        ..block
    });
    if action == Action::Discard(index) {
        (event.row, event.is_skipped) = (Row::Discarded, true);
        if world.has(Mutation::DiscardRemovesBlock) {
            event.block = None;
        }
    }
}
