//! Every interleaving of the worlds with dead letters, crashes, effects, groups and the outbox.
#![allow(clippy::panic, reason = "a test that cannot go on fails")]

mod chain;
mod crashes;
mod effects;
mod followers;
mod groups;
mod inbox;
mod lanes;
mod letters;
mod outbox;
mod replicas;

use std::collections::{HashSet, VecDeque};
use std::fmt::Debug;
use std::hash::Hash;

use stateright::{Checker, HasDiscoveries, Model};

/// More than any world needs. A broken protocol may have infinitely many.
const MOST_STATES: usize = 2_000_000;

/// Checks that every promise holds, and that every interesting state is reached.
fn holds<M>(name: &str, world: M)
where
    M: Model<State: Debug + Hash + Clone + PartialEq + Send + Sync, Action: Debug + Clone + PartialEq>
        + Send
        + Sync
        + 'static,
{
    let checker = world
        .checker()
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    checker.assert_properties();
    println!("{name}: {} states", checker.unique_state_count());
}

/// Checks that a promise breaks.
fn breaks<M: Model<State: Hash + Clone + Eq, Action: Debug + Copy> + Copy>(
    name: &str,
    world: M,
    promise: &'static str,
) {
    let path = shortest(&world, promise).unwrap_or_else(|| panic!("{name}: nothing breaks `{promise}`"));
    println!("{name} breaks `{promise}` in {} steps: {path:?}", path.len());
}

/// The checker keeps the last path that it finds, and these are too long to search one step deeper at a time.
fn shortest<M: Model<State: Hash + Clone + Eq, Action: Copy>>(
    world: &M,
    promise: &'static str,
) -> Option<Vec<M::Action>> {
    let is_kept = world.property(promise).condition;
    let mut queue: VecDeque<_> = world
        .init_states()
        .into_iter()
        .map(|state| (state, Vec::new()))
        .collect();
    let mut seen = HashSet::new();
    while seen.len() < MOST_STATES {
        let (state, path) = queue.pop_front()?;
        if !is_kept(world, &state) {
            return Some(path);
        }
        for (action, next) in world.next_steps(&state) {
            if seen.insert(next.clone()) {
                queue.push_back((next, [path.as_slice(), &[action]].concat()));
            }
        }
    }
    None
}
